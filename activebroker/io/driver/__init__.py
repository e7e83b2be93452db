"""Reads a source into a fabric, without a thread or a clock: the runtime runs it, and so does the
simulator. Start with `reader.py`."""
