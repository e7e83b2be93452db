"""The sink of `delta://` and `delta+s3://`."""

from importlib.util import find_spec

from activebroker.core.errors import MissingExtra, with_extra

if find_spec("deltalake") is None:
    raise MissingExtra(f"Delta Lake needs the package deltalake. {with_extra('delta')}")

from activebroker.io.delta.sink import DeltaSink

__all__ = ["DeltaSink"]
