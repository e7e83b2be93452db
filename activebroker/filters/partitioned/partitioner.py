"""Cuts a supplier's stream into rounds, and each round into one parcel for each key group.

It has no state: a parcel tells the newest event time within its round, and each key group knows
that of the rounds before.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby, zip_longest

from activebroker.events import Batch
from activebroker.events.batch import concat
from activebroker.filters.partitioned.parcels import (
    as_batch,
)
from activebroker.filters.partitioned.part import Items, Offsets
from activebroker.filters.partitioned.splitter import PARCEL_EVENTS, Splitter
from activebroker.filters.runners.results import NO_CONTEXT, RunContext, RunResult


class Partitioner(Splitter):
    def run(self, items: Items, context: RunContext = NO_CONTEXT) -> RunResult:
        result = RunResult()
        most = PARCEL_EVENTS * self.part.groups
        for whole, offset in _joined(items, context.offsets):
            for first in range(0, len(whole), most):
                some = whole if len(whole) <= most else whole.slice(first, most)
                assigned = self.assign(some, result)
                if len(assigned.batch):
                    round = None if offset is None else (*offset, first)
                    result.forward(as_batch(whole.supplier, self.parcels(assigned, round)))
        return result


def _joined(items: Items, offsets: Offsets) -> Iterator[tuple[Batch, tuple[int, int] | None]]:
    """Consecutive batches as one, each with the offset after it: a round has a fixed cost."""
    given = zip_longest(items, offsets)
    batches = ((item, offset) for item, offset in given if isinstance(item, Batch))
    for _, run in groupby(batches, lambda each: (each[0].supplier, each[0].type)):
        some, ends = zip(*run, strict=True)
        yield concat(some), ends[-1]
