"""Begins a new epoch of a stage's output: see `directory/recovery/epochs.py`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from activebroker.matching import Chunk
from activebroker.node.dataplane.flow.outlet import Outlet
from activebroker.node.dataplane.stage.inbox import Item
from activebroker.protocol.specs import Offsets


def across_epochs(
    epochs: Offsets, outlet: Outlet, taken: Iterable[Item], made: Iterable[Item]
) -> Iterator[Item]:
    """Yield the output of a run, which the caller emits item by item. Raise the outlet's count
    where an epoch begins, and remove that epoch."""
    for item in made:
        if isinstance(item, Chunk) and (row := _first_new(epochs, outlet, item)) is not None:
            batch = item.batch
            if row:
                yield Chunk(batch.slice(0, row), upto=item.upto)
            outlet.begin_epoch(batch.supplier, epochs.pop(batch.supplier)[0])
            yield Chunk(batch.slice(row, len(batch) - row), upto=item.upto) if row else item
        else:
            yield item
    for item in taken:  # a checkpoint may come before the next output
        if isinstance(item, Chunk) and _first_new(epochs, outlet, item) is not None:
            outlet.begin_epoch(item.batch.supplier, epochs.pop(item.batch.supplier)[0])


def _first_new(epochs: Offsets, outlet: Outlet, chunk: Chunk) -> int | None:
    at = epochs.get(chunk.batch.supplier)
    if at is None or at[0] != chunk.upto[0] or not outlet.counts(chunk.upto):
        return None
    is_new = chunk.batch.seqs >= at[1]
    return int(is_new.argmax()) if is_new.any() else None
