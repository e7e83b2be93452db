"""A table of bytes that keeps its newest entries in memory, and the others in a temporary file."""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator, MutableMapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import sqlite3

log = logging.getLogger(__name__)
IN_MEMORY = 32 << 20  # bytes


class Spilling(MutableMapping[str, bytes]):
    """Any thread may use it. If the file cannot be written, entries stay in memory; one that cannot
    be read is missing. Both are logged.

    The file is a temporary database of SQLite, in `SQLITE_TMPDIR`, `TMPDIR` or `/var/tmp`. It has
    no name there, and so it is gone with its process, however that ends.
    """

    def __init__(self, in_memory: int = IN_MEMORY) -> None:
        self._room = in_memory
        self._near: dict[str, bytes] = {}
        self._far: dict[str, int] = {}  # the rows of the others
        self._file: sqlite3.Connection | None = None
        self._complained = False
        self._lock = threading.Lock()

    def __setitem__(self, name: str, data: bytes) -> None:
        with self._lock:
            self._remove(name)
            self._near[name] = data
            self._room -= len(data)
            while self._room < 0 and self._spill(next(iter(self._near))):
                pass

    def __getitem__(self, name: str) -> bytes:
        with self._lock:
            if name in self._near:
                return self._near[name]
            found = self._run("SELECT data FROM blocks WHERE rowid = ?", self._far[name])
        if not found:
            raise KeyError(name)
        data: bytes = found[0][0]
        return data

    def __delitem__(self, name: str) -> None:
        with self._lock:
            self._remove(name)

    def __iter__(self) -> Iterator[str]:
        with self._lock:
            return iter([*self._far, *self._near])

    def __len__(self) -> int:
        return len(self._near) + len(self._far)

    def close(self) -> None:
        """Drop all entries, and the file."""
        with self._lock:
            self._room += sum(map(len, self._near.values()))
            self._near.clear()
            self._far.clear()
            self._close_file()

    def _spill(self, name: str) -> bool:
        row = next(reversed(self._far.values()), 0) + 1
        insert = "INSERT OR REPLACE INTO blocks (rowid, data) VALUES (?, ?)"
        if self._run(insert, row, self._near[name]) is None:
            return False
        self._far[name] = row
        self._room += len(self._near.pop(name))
        return True

    def _remove(self, name: str) -> None:
        self._room += len(self._near.pop(name, b""))
        if (row := self._far.pop(name, None)) is None:
            return
        if self._far:
            self._run("DELETE FROM blocks WHERE rowid = ?", row)
        else:
            self._close_file()  # a database does not shrink

    def _close_file(self) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None

    def _run(self, statement: str, *values: object) -> list[tuple[bytes]] | None:
        """The rows of the result; None if the statement has failed."""
        try:
            if self._file is None:
                self._file = _open()
            return self._file.execute(statement, values).fetchall()
        except Exception as error:  # noqa: BLE001 - whatever a disk does, or a Python without SQLite
            if not self._complained:
                self._complained = True
                log.warning(
                    "the temporary file for large states fails (%s), and they stay in memory: let "
                    "TMPDIR name a directory with room",
                    error,
                )
            return None


def _open() -> sqlite3.Connection:
    import sqlite3

    file = sqlite3.connect("", isolation_level=None, check_same_thread=False)
    file.executescript(
        "PRAGMA page_size = 16384; PRAGMA journal_mode = MEMORY; PRAGMA secure_delete = OFF;"
        "CREATE TABLE blocks (data BLOB);"
    )
    return file
