"""Tells a source which fields of `Json` the steps in its process go on to parse.

A step that may raise is sent whole events, so its demand names no fields.
"""

from __future__ import annotations

from collections.abc import Iterable

from predicate_extract.algebra.projection import Path

MOST_PATHS = 16
LEAST_SHARE = 0.25  # of the records; for fewer, a second pass costs less than a column of all
MANY_ROWS = 1024  # in one pass; at first the source is too far ahead for a share to tell


class LaterReads:
    """Only a hint, so threads may lose each other's counts."""

    def __init__(self) -> None:
        self.records = 0  # that the source has read
        self.paths: tuple[Path, ...] = ()  # worth reading in the source's own pass
        self._rows: dict[Path, int] = {}

    def note(self, paths: Iterable[Path], rows: int) -> None:
        """These fields of so many rows have needed another pass."""
        for path in filter(None, paths):
            if path not in self.paths and (path in self._rows or len(self._rows) < MOST_PATHS):
                self._rows[path] = total = self._rows.get(path, 0) + rows
                if rows >= MANY_ROWS or total >= LEAST_SHARE * self.records:
                    self.paths += (path,)
