"""How the files of filters get to the directory; places fetch their blocks from there."""

from collections.abc import Iterable

from activebroker.pickling.file_cache import Content
from activebroker.protocol.specs import Request

FILE = "file"  # the kind of the records, which belong to no channel
SLOWEST = 4 << 20  # bytes a second at which a place is expected to get a file


class KeepBlocks(Request, frozen=True):
    """Keep a portion of a file's blocks, and answer with the digests of those that have yet to be
    sent as `Block`. Portion 0 is the manifest, which is sent last."""

    file: str
    number: int
    digests: tuple[str, ...]

    answer = tuple[str, ...]


def block_name(digest: str) -> str:
    return f"file.{digest}"


def time_for(files: Iterable[Content]) -> float:
    """The seconds that a place gets to fetch these files."""
    return sum(each.size for each in set(files)) / SLOWEST
