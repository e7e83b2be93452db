"""The source and the sink of `s3://`, `gs://` and `az://`, on the client `obstore`."""

from importlib.util import find_spec

from activebroker.core.errors import MissingExtra, with_extra

if find_spec("obstore") is None:
    raise MissingExtra(f"Object storage needs the package obstore. {with_extra('s3')}")

from activebroker.io.objects.sink import ObjectSink
from activebroker.io.objects.source import ObjectSource

__all__ = ["ObjectSink", "ObjectSource"]
