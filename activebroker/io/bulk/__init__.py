"""Writes a finite input from many processes, any of which may fail or run twice."""
