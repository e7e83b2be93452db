"""Drives sources and sinks: their threads, their retries, and the commits of a source."""
