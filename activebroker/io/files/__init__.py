"""Files and pipes as sources and sinks."""

from typing import TYPE_CHECKING

from activebroker.core.imports import lazy_exports

if TYPE_CHECKING:
    from activebroker.io.files.sink import FileSink
    from activebroker.io.files.source import FileSource
else:
    __getattr__, __dir__ = lazy_exports(__name__, {"sink": "FileSink", "source": "FileSource"})

__all__ = ["FileSink", "FileSource"]
