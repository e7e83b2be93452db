"""Pipelines: a function is recorded, compared with the fabric, and applied as one request."""
