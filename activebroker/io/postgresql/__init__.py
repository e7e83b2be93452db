"""The source and the sink of `postgresql://user@host/database`, on the client psycopg 3."""

from importlib.util import find_spec

from activebroker.core.errors import MissingExtra, with_extra

if find_spec("psycopg") is None:
    raise MissingExtra(f"postgresql:// needs the package psycopg. {with_extra('postgresql')}")

from activebroker.io.postgresql.sink import PostgresSink
from activebroker.io.postgresql.source import PostgresSource

__all__ = ["PostgresSink", "PostgresSource"]
