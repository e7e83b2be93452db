"""Puts the output of the key groups back into each supplier's order.

It takes every parcel at once, so it cannot deadlock with the credit of its flows. The partitioner
pauses when the slowest key group has used up its credit; until then the others' output waits here.
"""

from __future__ import annotations

import logging
from collections import deque
from functools import cached_property
from itertools import chain

import msgspec
import numpy as np

from activebroker.core import decoding
from activebroker.events import Batch
from activebroker.events.batch import concat, int_column
from activebroker.events.small_batch import FEW, Ints, SmallBatch
from activebroker.events.types import SEQ
from activebroker.filters.event_time.operator import Operator
from activebroker.filters.partitioned.parcels import (
    LAST,
    Parcel,
    batches_of,
    group_and_supplier,
    parcels_in,
    places_of,
)
from activebroker.filters.partitioned.part import Items, PartRunner
from activebroker.filters.runners.migration import Migration
from activebroker.filters.runners.results import NO_CONTEXT, RunContext, RunResult
from activebroker.filters.runners.runner import SHARED, FilterRunner

Queues = list[deque[Parcel]]  # by key group
COUNT = "count"  # the name of a state

log = logging.getLogger(__name__)


class Merger(PartRunner):
    count = 0  # of an operator's results, which are numbered here

    @cached_property
    def held(self) -> dict[str, Queues]:
        """By supplier, the parcels of rounds that are not complete."""
        return {}

    def run(self, items: Items, context: RunContext = NO_CONTEXT) -> RunResult:
        result = RunResult()
        for item, (stream, _) in zip(items, context.offsets, strict=True):
            if isinstance(item, Batch):
                for group, parcel in parcels_in(item):
                    if parcel.round is None:
                        self._forward([parcel], stream, result)
                    else:
                        self._take(group, parcel, result)
                continue
            number, supplier = group_and_supplier(item)
            if number is None:  # of replayed dead letters
                result.output.append((supplier, stream))
            else:
                self._take(number, Parcel(supplier, (stream, LAST, 1), ends=True), result)
        return result

    def end_all(self) -> RunResult:
        for supplier, queues in self.held.items():
            self._drop(supplier, list(chain.from_iterable(queues)))
        self.held.clear()
        return RunResult()

    def snapshot(self) -> dict[str, bytes]:
        held = {supplier: list(map(list, queues)) for supplier, queues in self.held.items()}
        states = {SHARED: held, COUNT: self.count}
        return {name: msgspec.msgpack.encode(each) for name, each in states.items() if each}

    def restore(self, states: dict[str, bytes]) -> None:
        self.count = msgspec.msgpack.decode(states[COUNT]) if COUNT in states else 0
        if (state := states.get(SHARED)) is not None:
            held = decoding.decode(state, type=dict[str, list[list[Parcel]]])
            self.held.update({name: list(map(deque, queues)) for name, queues in held.items()})

    def succeed(self, old: FilterRunner, migration: Migration) -> None:
        self.restore(old.snapshot())

    def _take(self, group: int, parcel: Parcel, result: RunResult) -> None:
        supplier = parcel.supplier
        if (queues := self.held.get(supplier)) is None:
            queues = self.held[supplier] = [deque() for _ in range(self.part.groups)]
        queues[group].append(parcel)
        while self._release_unordered(queues, result) or self._release(supplier, queues, result):
            pass
        if not any(queues):
            del self.held[supplier]

    def _release(self, supplier: str, queues: Queues, result: RunResult) -> bool:
        """Forward the next round, if every group has answered it, or a later one."""
        if not all(queues):
            return False
        round = min(queue[0].round or () for queue in queues)
        parcels = [queue.popleft() for queue in queues if queue[0].round == round]
        if len(parcels) < len(queues) or len({each.last for each in parcels}) > 1:
            self._drop(supplier, parcels)
        elif parcels[0].ends:
            result.output.append((supplier, _stream_of(parcels[0])))
        else:
            self._forward(parcels, _stream_of(parcels[0]), result)
        return True

    def _release_unordered(self, queues: Queues, result: RunResult) -> bool:
        """Without order, only a supplier's next stream waits: for the end of the one before."""
        if self.part.ordered:
            return False
        heads = [(queue, queue[0].round or ()) for queue in queues if queue]
        end = min((round for queue, round in heads if queue[0].ends), default=(LAST, LAST, LAST))
        free = [queue.popleft() for queue, round in heads if round < end]
        for parcel in free:
            self._forward([parcel], _stream_of(parcel), result)
        return bool(free)

    def _drop(self, supplier: str, parcels: list[Parcel]) -> None:
        """Consumers of a lost supplier may miss its last events, but must see no gap."""
        if count := sum(len(places_of(each)) for each in parcels):
            log.warning(
                "channel %r drops %d events: supplier %r was lost before all key groups had its "
                "last events",
                *(self.part.whole, count, supplier),
            )

    def _forward(self, parcels: list[Parcel], stream: int, result: RunResult) -> None:
        parcels = [each for each in parcels if each.pieces]
        batches = [batch for each in parcels for batch in batches_of(each, self._payload.types)]
        if len(parcels) > 1:
            batches = _arranged(batches, _order(parcels))
        if issubclass(self._payload.cls, Operator):
            batches = list(map(self._numbered, batches))
        result.forward(*batches, stream=stream)

    def _numbered(self, batch: Batch) -> Batch:
        seqs = int_column(np.arange(self.count, self.count + len(batch)))
        self.count += len(batch)
        return Batch(batch.supplier, batch.type, batch.columns.set_column(0, SEQ, seqs))


def _stream_of(parcel: Parcel) -> int:
    """0 continues whichever stream the supplier has."""
    return 0 if parcel.round is None or parcel.round[0] == LAST else parcel.round[0]


def _order(parcels: list[Parcel]) -> Ints:
    """The events of parcels, counted through all of them, in the order of their places."""
    places = [places_of(each) for each in parcels]
    if not any(each.ties for each in parcels):
        return np.argsort(np.concatenate(places), kind="stable")
    ties = (each.ties or [()] * len(own) for each, own in zip(parcels, places, strict=True))
    ranks = list(zip(np.concatenate(places).tolist(), chain.from_iterable(ties), strict=True))
    return np.array(sorted(range(len(ranks)), key=ranks.__getitem__))


def _arranged(batches: list[Batch], order: Ints) -> list[Batch]:
    """The rows of batches in this order."""
    supplier, type = batches[0].supplier, batches[0].type
    if any(each.supplier != supplier or each.type != type for each in batches):
        owners = np.repeat(np.arange(len(batches)), list(map(len, batches)))[order]
        rows = np.concatenate([np.arange(len(each)) for each in batches])[order]
        cuts = np.flatnonzero((np.diff(owners) != 0) | (np.diff(rows) != 1)) + 1
        runs = zip(np.split(owners, cuts), np.split(rows, cuts), strict=True)
        return [batches[owner[0]].slice(int(run[0]), len(run)) for owner, run in runs]
    small = [each.lists for each in batches if isinstance(each, SmallBatch)]
    if len(small) < len(batches):
        return [concat(batches).copy_of(order)]
    columns, at = (list(chain(*each)) for each in zip(*small, strict=True)), order.tolist()
    merged = SmallBatch(supplier, type, [[values[row] for row in at] for values in columns])
    return [merged if len(merged) < FEW else Batch(supplier, type, merged.columns)]
