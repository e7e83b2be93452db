"""Fabrics with data directories, which restart as a whole and forget nothing."""
