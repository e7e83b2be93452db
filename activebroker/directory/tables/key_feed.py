"""The key set of a table, which follows the blocks of its keeper's checkpoints.

Keys are only added, so that outlets can be sent the difference. The set is built again when it is
full, or when many of its keys were deleted before the oldest version that a reader may use.
"""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from activebroker.core.limits import MAX_PUSHED_ROWS
from activebroker.filters.tables.keys import as_number, sorts_of
from activebroker.filters.tables.segment import Segment
from activebroker.filters.tables.store import TableHead, segments_in
from activebroker.matching.key_set import KeySet, Prints, fingerprints


@dataclass(slots=True)
class KeyFeed:
    text: bool  # see `TableSpec`
    keys: KeySet | None = None  # None before the first build, and if the table is too large
    version: int = -1  # `keys` is a superset up to this one
    builds: int = 0
    count: int = 0  # of keys
    added: bytearray = field(default_factory=bytearray)  # fingerprints, since the last build
    blocks: dict[str, bytes] = field(default_factory=dict)  # read for the next update
    is_reading: bool = False
    _generation: int = -1
    _deletions: list[int] = field(default_factory=list)  # their versions

    @property
    def is_refused(self) -> bool:
        return self.keys is None and self.builds > 0

    def needs(self, head: TableHead, floor: int) -> list[str] | None:
        """The blocks for `update`; None if it is up to date."""
        if self._is_spent(head, floor):
            return [name for name, _ in head.blocks]
        if self.keys is None or head.version <= self.version:
            return None
        return [name for name, last in head.blocks if last > self.version]

    def update(self, head: TableHead, floor: int) -> None:
        names = self.needs(head, floor) or ()
        segments = [each for name in names for each in segments_in(self.blocks[name])]
        is_build = self._is_spent(head, floor)
        if not is_build:
            segments = [each for each in segments if each.last > self.version]
        if sum(len(each.versions()) for each in segments) > MAX_PUSHED_ROWS:
            return self.refuse(head)
        if is_build or self.keys is None:
            self.refuse(head)
            prints = self._fingerprints(segments, floor)
            sorts = sorts_of(segments[0].keys()[0]) if segments else ()
            self.keys, self.count = KeySet.of(prints, sorts, self.text), len(prints)
        else:
            prints = self._fingerprints(segments, 0)
            prints = prints[~self.keys.has(prints)]
            self.count += len(prints)
            if self.count > self.keys.capacity:
                return None  # it is spent
            self.keys = self.keys.plus(prints)
            self.added += prints.astype("<u8").tobytes()
        self.version, self.blocks = head.version, {}

    def refuse(self, head: TableHead) -> None:
        """Have no keys until the table's next generation."""
        self.keys, self._generation, self.builds = None, head.generation, self.builds + 1
        self.added, self._deletions, self.blocks = bytearray(), [], {}

    def _is_spent(self, head: TableHead, floor: int) -> bool:
        if head.generation != self._generation or self.keys is None:
            return head.generation != self._generation
        is_stale = 8 * bisect_right(self._deletions, floor) > self.count
        has_first_rows = not self.keys.sorts and head.version > self.version
        return is_stale or has_first_rows or self.count > self.keys.capacity

    def _fingerprints(self, segments: list[Segment], floor: int) -> Prints:
        """Of the keys that some version from `floor` on has, once each."""
        found = [np.empty(0, np.uint64)]
        gone: dict[Any, int] = {}  # with the version of the last deletion up to the floor
        for segment in reversed(segments):
            keys, versions = segment.keys(), segment.versions().tolist()
            for row in reversed(segment.deleted):
                if versions[row] <= floor:
                    gone.setdefault(keys[row], versions[row])
                else:
                    self._deletions.append(versions[row])
            if gone:
                keys = [
                    key for key, at in zip(keys, versions, strict=True) if at > gone.get(key, 0)
                ]
            found.append(fingerprints(keys + _respelt(keys) if self.text else keys))
        self._deletions.sort()
        prints = np.sort(np.concatenate(found))
        return np.append(prints[:1], prints[1:][prints[1:] != prints[:-1]])


def _respelt(keys: list[Any]) -> list[str]:
    """The number 42 finds "0042" and "42.0" in a table, and looks for "42" in a key set."""
    odd = (key for key in keys if isinstance(key, str) and (key[:1] in "0+-" or "." in key))
    return [str(int(each)) for each in map(as_number, odd) if not isinstance(each, str)]
