"""Shards: the parallel instances of a step, which exchange nothing with each other.

A shard is an ordinary filter or sink that gets only the events of its own keys. The outlets above
it select those, so there is no partitioner, and each shard aligns its own inputs.
"""

from __future__ import annotations

import zlib
from typing import Annotated

import msgspec
import numpy as np

from activebroker.core.limits import MAX_KEY_GROUPS
from activebroker.core.names import fitted
from activebroker.core.streams import supplier_in
from activebroker.events import Batch
from activebroker.events.small_batch import Ints
from activebroker.filters.partitioned.column_hash import hashes_of

Key = tuple[str, ...]  # fields; without any, the supplier


class Shard(msgspec.Struct, frozen=True):
    """Which part of a divided step a channel is. It is stored."""

    whole: str  # the name by which users know the step
    number: Annotated[int, msgspec.Meta(ge=0, lt=MAX_KEY_GROUPS)]
    count: Annotated[int, msgspec.Meta(ge=1, le=MAX_KEY_GROUPS)]
    # By the prefix of a parent's streams. Empty if its parent is a shard, of which it takes all.
    keys: tuple[tuple[str, Key], ...] = ()

    @property
    def name(self) -> str:
        return fitted(f"{self.whole}/{self.number + 1}of{self.count}")

    def sibling(self, number: int) -> Shard:
        return msgspec.structs.replace(self, number=number)

    def key_of(self, stream: str) -> Key:
        return next((key for prefix, key in self.keys if stream.startswith(prefix)), ())

    def owners(self, batch: Batch) -> Ints:
        """The number of the shard of each row."""
        if key := self.key_of(batch.supplier):
            return (hashes_of(batch, key) % np.uint64(self.count)).astype(np.int64)
        return np.full(len(batch), owner_of(supplier_in(batch.supplier), self.count))

    def rows(self, batch: Batch) -> Ints | None:
        """Its own rows; None if these are all."""
        if not self.keys:
            return None
        rows = np.flatnonzero(self.owners(batch) == self.number)
        return None if len(rows) == len(batch) else rows


def owner_of(name: str, count: int) -> int:
    """Which of `count` owners has a partition or a file. It must never change. Names that differ
    only in a last number go to the owners in turn."""
    stem = name.rstrip("0123456789")
    number = int(name[len(stem) :][-18:] or 0)
    return (zlib.crc32(stem.encode(errors="surrogatepass")) + number) % count
