"""Files and pipes as sources and sinks."""

from activebroker.io.files.sink import FileSink
from activebroker.io.files.source import FileSource

__all__ = ["FileSink", "FileSource"]
