"""Ordinary jobs over JSON, beside a plain loop, Bytewax and DuckDB."""
