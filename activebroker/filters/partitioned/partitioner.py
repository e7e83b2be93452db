"""Cuts a supplier's stream into rounds, and each round into one parcel for each key group.

It has no state: a parcel tells the newest event time within its round, and each key group knows
that of the rounds before.
"""

from __future__ import annotations

import pickle
from collections.abc import Iterator
from functools import cached_property
from itertools import accumulate, groupby, pairwise, zip_longest
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa

from activebroker.core.errors import InvalidFilter
from activebroker.events import Batch, sketch
from activebroker.events.batch import concat
from activebroker.events.slices import take_each
from activebroker.events.small_batch import Ints, SmallBatch
from activebroker.filters.event_time.unit_check import UnitCheck
from activebroker.filters.key_selector import Keys, key_fields
from activebroker.filters.keyed import KeyedFilter, watermark_of
from activebroker.filters.partitioned.key_hash import group_of
from activebroker.filters.partitioned.parcels import (
    Parcel,
    Round,
    Ticks,
    as_batch,
    packed_places,
    pieces_of,
)
from activebroker.filters.partitioned.part import Items, Offsets, PartRunner
from activebroker.filters.runners.results import NO_CONTEXT, RunContext, RunResult
from activebroker.filters.shipping.partitioning import needs_ticks
from activebroker.filters.shipping.payload import Payload
from activebroker.filters.shipping.signed_envelope import Envelope

PARCEL_EVENTS = 512  # on average at most: a key group takes a parcel whole
REMEMBERED_KEYS = 100_000
# A parcel is padded to this fraction of an equal share. Else a stalled group with few events would
# hardly use its credit, while the merger holds the output of all others.
SKEW = 4


class Assigned(NamedTuple):
    """Events with their key groups, and their times if the filter has a watermark."""

    batch: Batch
    groups: Ints
    times: list[Any]


class Groups(dict[Any, int]):
    """The groups of recent keys."""

    def __init__(self, count: int) -> None:
        self._count = count

    def __missing__(self, key: Any) -> int:
        group = self[key] = group_of(key, self._count)
        return group


class Partitioner(PartRunner):
    def run(self, items: Items, context: RunContext = NO_CONTEXT) -> RunResult:
        result = RunResult()
        most = PARCEL_EVENTS * self.part.groups
        for whole, offset in _joined(items, context.offsets):
            for first in range(0, len(whole), most):
                some = whole if len(whole) <= most else whole.slice(first, most)
                assigned = self._assign(some, result)
                if len(assigned.batch):
                    round = None if offset is None else (*offset, first)
                    parcels = list(self._parcels(assigned, round))
                    result.forward(as_batch(whole.supplier, parcels))
        return result

    def _assign(self, batch: Batch, result: RunResult) -> Assigned:
        """Events without a key or a time are lost here."""
        if not issubclass(self._payload.cls, KeyedFilter):
            runs = min(self.part.groups, rows := len(batch))
            turn = batch.first_seq * 0x9E3779B1 >> 16 & 0xFFFF  # small batches go to all groups
            return Assigned(batch, (np.arange(rows) * runs // rows + turn) % self.part.groups, [])
        if len(self._groups) > REMEMBERED_KEYS:
            self._groups.clear()
        batch, misfits = self._payload.held(batch)
        for each in misfits:
            self._fail(result, each.error, batch.supplier, each.seq, each.content)
        batch = self._payload.own(batch)
        if (keys := self._column_keys(batch)) is not None:
            return Assigned(batch, np.fromiter(map(self._groups.__getitem__, keys), np.int64), [])
        batch, events = self._read(batch, result)
        good, keys, times, lost = self._keys.read(events)
        self._units.see(times, self._payload.cls.time)
        failed = [(event, error) for _, event, error in lost]
        known, refusals = self._groups, {}
        for key in set(keys).difference(known):
            try:
                known[key] = group_of(key, self.part.groups)
            except InvalidFilter as error:
                refusals[key] = error
        if refusals:
            failed += [(e, refusals[k]) for e, k in zip(good, keys, strict=True) if k in refusals]
            times = [time for time, key in zip(times, keys, strict=False) if key not in refusals]
            keys = [key for key in keys if key not in refusals]
        if failed:
            for event, why in failed:
                self._fail(result, why, event.supplier, event.seq, sketch(event.content))
            gone = {id(event) for event, _ in failed}
            batch = batch.take([row for row, event in enumerate(events) if id(event) not in gone])
        return Assigned(batch, np.fromiter(map(known.__getitem__, keys), np.int64), times)

    def _column_keys(self, batch: Batch) -> list[Any] | None:
        """The keys, if columns are certain to hold them: building the events costs far more.
        With a watermark they are built, since one that cannot be must not advance it."""
        cls: Any = self._payload.cls  # a KeyedFilter
        fields, record = key_fields(cls), batch.type.listed
        if not fields or record is None or cls.moves_clock() or isinstance(batch, SmallBatch):
            return None
        if not all(name in batch.type.raw_fields for name in fields):
            return None
        try:
            columns = [record.fields[name].decode(batch.columns.column(name)) for name in fields]
        except (ValueError, pa.ArrowException):  # invalid UTF-8, which costs only its event
            return None
        return columns[0] if isinstance(cls.key, str) else list(zip(*columns, strict=True))

    def _parcels(self, assigned: Assigned, round: Round | None) -> Iterator[tuple[int, Parcel]]:
        batch, groups, times = assigned
        newest = list(accumulate(times, max))
        ticks = _ticks(batch, newest).packed() if needs_ticks(self._payload.cls) else b""
        order = np.argsort(groups.astype(np.uint16), kind="stable")  # a radix sort
        cuts = pairwise([0, *np.bincount(groups).cumsum().tolist()])
        rows = {g: order[first:end] for g, (first, end) in enumerate(cuts) if first < end}
        parts = dict(zip(rows, take_each(batch, list(rows.values())), strict=True))
        last = batch.last_seq, int(batch.times[-1])
        least = batch.nbytes // (SKEW * self.part.groups)
        for group in range(self.part.groups):
            own, seen = rows.get(group, order[:0]), b""
            if newest:
                seen = pickle.dumps([*map(newest.__getitem__, own.tolist()), newest[-1]], 5)
            pieces = pieces_of([parts[group]] if len(own) else ())
            padding = bytes(max(0, least - sum(len(each.data) for each in pieces)))
            events = batch.supplier, round, pieces, packed_places(own), last
            yield group, Parcel(*events, len(batch), seen, ticks, padding)

    @cached_property
    def _keys(self) -> Keys:
        payload: Any = self._payload  # of a KeyedFilter
        return Keys(payload.cls, payload.input, payload.make)

    @cached_property
    def _units(self) -> UnitCheck:
        return UnitCheck(self._channel, self._name, watermark_of(self._payload.cls))

    @cached_property
    def _groups(self) -> Groups:
        return Groups(self.part.groups)

    def reconfigure(self, payload: Payload, envelope: Envelope) -> None:
        super().reconfigure(payload, envelope)
        vars(self).pop("_keys", None)  # a method `key` may read the parameters


def _joined(items: Items, offsets: Offsets) -> Iterator[tuple[Batch, tuple[int, int] | None]]:
    """Consecutive batches as one, each with the offset after it: a round has a fixed cost."""
    given = zip_longest(items, offsets)
    batches = ((item, offset) for item, offset in given if isinstance(item, Batch))
    for _, run in groupby(batches, lambda each: (each[0].supplier, each[0].type)):
        some, ends = zip(*run, strict=True)
        yield concat(some), ends[-1]


def _ticks(batch: Batch, newest: list[Any]) -> Ticks:
    rows = [0, *(row for row in range(1, len(newest)) if newest[row] is not newest[row - 1])]
    seqs, times = batch.seqs[rows].tolist(), batch.times[rows].tolist()
    return Ticks(rows, seqs, times, [newest[row] for row in rows])
