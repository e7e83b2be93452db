"""The partitioner of an aligned filter.

The partitioner merges the suppliers' streams, and so decides what is late. A round is a piece of
the merged stream with the watermark after it. The merger orders a round's results by their ranks.
"""

from __future__ import annotations

import msgspec
import numpy as np

from activebroker.core.errors import InvalidFilter
from activebroker.events import Batch
from activebroker.events.columns.generic import kind_of
from activebroker.events.small_batch import Ints
from activebroker.filters.aligned.aligner import Released
from activebroker.filters.aligned.evaluator import inputs_of, operator_of
from activebroker.filters.aligned.operator_runner import (
    OperatorRunner,
    check_successor,
)
from activebroker.filters.aligned.runner import Consumer
from activebroker.filters.event_time.ordered import Ordered
from activebroker.filters.event_time.timescale import Time, values_of
from activebroker.filters.partitioned.parcels import (
    Parcel,
    as_batch,
    packed_places,
    pieces_of,
)
from activebroker.filters.partitioned.part import Part
from activebroker.filters.partitioned.partitioner import REMEMBERED_KEYS, SKEW, Groups
from activebroker.filters.runners.migration import Migration
from activebroker.filters.runners.results import RunResult
from activebroker.filters.runners.runner import SHARED


class Timed(msgspec.Struct, array_like=True):
    """The `newest` of an operator's parcel."""

    first: int  # the number of the event with place 0
    times: bytes  # of the parcel's events, by row
    watermark: Time


class OperatorPartitioner(OperatorRunner):
    part: Part

    def consumer(self, lane: str) -> Consumer:
        return RoundCutter(self, self._name)

    def stream(self) -> int:
        return self._lanes[SHARED].stream


class RoundCutter:
    """The consumer that makes rounds."""

    def __init__(self, runner: OperatorPartitioner, supplier: str) -> None:
        self._runner, self._supplier = runner, supplier
        self._fields = operator_of(runner.payload).key_fields("")
        self._groups = Groups(runner.part.groups)
        self._rounds = self._published = 0
        self._watermark: Time | None = None
        self._newest: Time | None = None  # of the events that were sent
        self._due: tuple[object, Time | None] = None, None  # cached, by those two
        self._events: Ordered | None = None  # until the `advance` that follows

    def take(self, released: Released, result: RunResult) -> None:
        self._events = self._runner.ordered(released, result)

    def advance(self, watermark: Time, result: RunResult) -> None:
        events, self._events, count = self._events, None, self._runner.part.groups
        shares: list[list[tuple[Batch, Ints]]] = [[] for _ in range(count)]  # with their indices
        first = least = start = 0
        if events is not None:
            first, newest = int(events.numbers[0]), events.times[-1].item()
            self._newest = newest if self._newest is None else max(newest, self._newest)
            least = sum(each.nbytes for each in events.batches) // (SKEW * count)
            indices = np.arange(len(events)) if events.order is None else np.argsort(events.order)
            for batch in events.batches:
                self._published = max(self._published, int(batch.times[-1]))
                groups = self._groups_of(batch)
                for group in np.unique(groups[groups >= 0]).tolist():
                    rows = np.flatnonzero(groups == group)
                    shares[group].append((batch.take(rows), indices[start + rows]))
                start += len(batch)
        self._rounds, self._watermark = self._rounds + 1, watermark
        head = self._supplier, (self._runner.stream(), self._rounds, 0)
        parcels = []
        for group, share in enumerate(shares):
            pieces, places, times = pieces_of(batch for batch, _ in share), b"", b""
            if events is not None and share:
                own = np.concatenate([indices for _, indices in share])
                places = packed_places(events.numbers[own] - first)
                times = events.times[own].tobytes()
            timed = msgspec.msgpack.encode(Timed(first, times, watermark))
            padding = bytes(max(0, least - sum(len(each.data) for each in pieces)))
            last = 0, self._published
            parcels.append((group, Parcel(*head, pieces, places, last, 0, timed, b"", padding)))
        result.forward(as_batch(self._supplier, parcels))
        self._runner.report_absent(result, has_results=False)

    def _groups_of(self, batch: Batch) -> Ints:
        """-1 for an event whose key has none, which is lost."""
        if len(self._groups) > REMEMBERED_KEYS:
            self._groups.clear()
        columns = [
            batch.columns.column(name).to_pylist()
            if name in batch.type.field_names
            and not (batch.type.untyped or kind_of(batch.type.schema.field(name)) == "json")
            else values_of(batch, name)
            for name in self._fields
        ]
        found = []
        for row, key in enumerate(zip(*columns, strict=True)):
            try:
                found.append(self._groups[key])
            except (InvalidFilter, TypeError) as error:
                self._runner.fail(error, batch.supplier, int(batch.seqs[row]), repr(key)[:200])
                found.append(-1)
        return np.array(found, np.int64)

    def finish(self, result: RunResult) -> None:
        """The key groups finish when their input has ended."""
        self._runner.report_absent(result, has_results=True, ended=True)

    def replay(self, batch: Batch, result: RunResult) -> None:
        self._runner.refuse(batch, result)

    def due(self) -> tuple[Time, Time] | None:
        """Only the key groups know: so they are sent the time while they may need it, once a second
        at most."""
        if self._watermark is None or self._newest is None:
            return None
        payload = self._runner.payload
        if self._due[0] != (now := (self._watermark, self._newest)):
            self._due = now, operator_of(payload).due(inputs_of(payload), *now)
        if (time := self._due[1]) is None:
            return None
        time = max(time, self._watermark + self._runner.timing.scale.elapsed(1))
        return time, time

    def keys(self) -> int:
        return 0

    def snapshot(self) -> bytes:
        return msgspec.msgpack.encode(
            (self._rounds, self._published, self._watermark, self._newest)
        )

    def restore(self, state: bytes) -> None:
        self._rounds, self._published, self._watermark, *newest = msgspec.msgpack.decode(state)
        self._newest = newest[0] if newest else self._watermark

    def succeed(self, old: RoundCutter, migration: Migration) -> None:
        check_successor(old._runner.payload, self._runner.payload)
        self.restore(old.snapshot())
