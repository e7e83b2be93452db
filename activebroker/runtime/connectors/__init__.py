"""Runs sources and sinks in threads."""
