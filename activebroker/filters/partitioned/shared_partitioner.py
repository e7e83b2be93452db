"""The partitioner of a shared keyed filter without a time field.

It makes one stream of rounds, in the order in which the suppliers' events arrive.
"""

from __future__ import annotations

from itertools import groupby

import msgspec
from msgspec.structs import replace

from activebroker.core.streams import ROUNDS, suffix_of
from activebroker.events import Batch
from activebroker.events.batch import concat
from activebroker.filters.partitioned.parcels import Parcel, Suppliers, as_batch
from activebroker.filters.partitioned.part import Items
from activebroker.filters.partitioned.splitter import PARCEL_EVENTS, Splitter
from activebroker.filters.runners.migration import Migration
from activebroker.filters.runners.results import NO_CONTEXT, RunContext, RunResult
from activebroker.filters.runners.runner import SHARED, FilterRunner

STREAM = 1  # the number of its stream, which never ends


class SharedPartitioner(Splitter):
    _rounds = 0

    def run(self, items: Items, context: RunContext = NO_CONTEXT) -> RunResult:
        result, most = RunResult(), PARCEL_EVENTS * self.part.groups
        if not context.spans:
            for item in items:
                if isinstance(item, Batch):
                    self.replay(item, result)
            return result
        given = zip(items, context.spans, strict=True)
        for (name, stream, type), run in groupby(given, _kind):
            if type is None:
                self._round(name, stream, None, result)
                continue
            whole = concat([item for item, _ in run if isinstance(item, Batch)])
            for first in range(0, len(whole), most):
                some = whole if len(whole) <= most else whole.slice(first, most)
                self._round(name, stream, some, result)
        return result

    def _round(self, name: str, stream: int, batch: Batch | None, result: RunResult) -> None:
        """Make one round of a stream's events; without a batch, of its end."""
        supplier = name.removesuffix(suffix := suffix_of(name))
        suppliers = Suppliers({supplier: stream}, suffix=suffix)
        parcels = list(enumerate([Parcel("", None)] * self.part.groups))
        if batch is None:
            suppliers = replace(suppliers, ends=((0, supplier),))
        elif len((assigned := self.assign(batch, result)).batch):
            parcels, suppliers = self.parcels(assigned, None), replace(suppliers, last=supplier)
        self._rounds += 1
        common = {"supplier": ROUNDS, "round": (STREAM, self._rounds, 0), "suppliers": suppliers}
        parcels = [(group, replace(parcel, **common)) for group, parcel in parcels]
        result.forward(as_batch(ROUNDS, parcels), stream=STREAM)

    def snapshot(self) -> dict[str, bytes]:
        return {SHARED: msgspec.msgpack.encode(self._rounds)}

    def restore(self, states: dict[str, bytes]) -> None:
        self._rounds = msgspec.msgpack.decode(states[SHARED]) if states else 0

    def succeed(self, old: FilterRunner, migration: Migration) -> None:
        self.restore(old.snapshot())


def _kind(given: tuple[Batch | str, tuple[str, tuple[int, int]]]) -> tuple[str, int, object]:
    """Consecutive items of one kind make one round, since a round has a fixed cost."""
    item, (name, (stream, _)) = given
    return name, stream, item.type if isinstance(item, Batch) else None
