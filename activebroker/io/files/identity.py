"""Recognises the file of a cursor, and opens it with the reader for its format."""

from __future__ import annotations

import os
from io import FileIO
from pathlib import Path

from msgspec.structs import replace

from activebroker.core.errors import ConnectorFailed
from activebroker.io.files import formats
from activebroker.io.files.positions import TAIL, Cursor, digest
from activebroker.io.files.reader import Options, Reader, Replaced
from activebroker.io.files.text_reader import TextReader, head_of, read_at

_FOOTER = 1 << 16  # bytes at the end of a Parquet file, whose statistics tell it from others


def reader_of(path: Path, shown: str, cursor: Cursor, options: Options) -> Reader:
    """Raises Replaced, ConnectorFailed and OSError."""
    file = open_file(path, shown)
    try:
        if not _matches(file, cursor):
            raise Replaced
        if not _is_parquet(file, shown, options):
            return TextReader(file, shown, cursor, options)
        from activebroker.io.files.parquet_reader import ParquetReader  # slow to import

        return ParquetReader(file, shown, replace(cursor, known=0, head=_footer(file)))
    except BaseException:
        file.close()
        raise


def open_file(path: Path, shown: str) -> FileIO:
    try:
        return path.open("rb", buffering=0)
    except PermissionError:
        raise ConnectorFailed(
            f"{shown} cannot be read: give this process the permission.",
            cause="permission",
            path=shown,
        ) from None


def first_cursor(path: Path, shown: str, name: str, options: Options) -> Cursor | None:
    """At the beginning of a file; None until enough is written to recognise it later."""
    with open_file(path, shown) as file:
        seen = os.fstat(file.fileno())
        cursor = Cursor(name, inode=str(seen.st_ino), mtime=seen.st_mtime_ns)
        if formats.is_undecided(read_at(file, 0, formats.MAGIC)):
            return None
        if _is_parquet(file, shown, options):
            is_whole = read_at(file, max(4, seen.st_size - 4), 4) == b"PAR1"
            return replace(cursor, head=_footer(file)) if is_whole else None
        head = head_of(file)
        return replace(cursor, known=len(head), head=digest(head)) if head else None


def is_file_of(path: Path, cursor: Cursor, *, by_head: bool = False) -> bool:
    """Whether a file has what was read. `by_head`: or a part of that."""
    try:
        with path.open("rb", buffering=0) as file:
            return _matches(file, replace(cursor, offset=0) if by_head else cursor)
    except (FileNotFoundError, PermissionError):
        return False


def _matches(file: FileIO, cursor: Cursor) -> bool:
    if not cursor.known:
        return not cursor.head or cursor.head == _footer(file)
    if digest(head_of(file)[: cursor.known]) != cursor.head:
        return False
    if not cursor.offset or formats.compression_of(read_at(file, 0, formats.MAGIC)) != "none":
        return True  # the reader of an archive checks the tail when it gets there
    size = min(cursor.offset, TAIL)
    return digest(read_at(file, cursor.offset - size, size)) == cursor.tail


def _is_parquet(file: FileIO, shown: str, options: Options) -> bool:
    head = read_at(file, 0, formats.MAGIC)
    if formats.compression_of(head) != "none":
        return False
    format = options.format or formats.by_name(shown)[1]
    return format == "parquet" or head.startswith(formats.PARQUET)


def _footer(file: FileIO) -> str:
    size = os.fstat(file.fileno()).st_size
    return digest(b"%d" % size + read_at(file, max(0, size - _FOOTER), _FOOTER))
