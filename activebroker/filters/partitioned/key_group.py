"""Runs the filter on one key group's parcels, and notes where its output belongs in each round."""

from __future__ import annotations

import pickle

from activebroker.events import Batch, Event
from activebroker.filters.partitioned.group_stream import GroupStream
from activebroker.filters.partitioned.parcels import (
    LAST,
    Parcel,
    Round,
    as_batch,
    batches_of,
    packed_places,
    parcels_in,
    pieces_of,
    places_of,
)
from activebroker.filters.partitioned.part import Items, PartRunner
from activebroker.filters.runners.keyed_runner import KeyedRunner
from activebroker.filters.runners.results import NO_CONTEXT, RunContext, RunResult


class RowGroup(PartRunner):
    """Runs a stateless filter. A parcel has consecutive events, so its output stays together."""

    def run(self, items: Items, context: RunContext = NO_CONTEXT) -> RunResult:
        result, offsets = RunResult(), context.offsets
        made: list[Parcel] = []
        for number, item in enumerate(items):
            if not offsets:
                supplier = item if isinstance(item, str) else item.supplier
                made.append(self._plainly(supplier, [item], None, 0, result))
            elif isinstance(item, str):
                made += self._finish(item, offsets[number][0], result)
            else:
                for _, parcel in parcels_in(item):
                    result.given += (batches := batches_of(parcel, self._payload.types))
                    made.append(self._round(parcel, batches, result))
        return self._with(made, result)

    def _with(self, made: list[Parcel], result: RunResult) -> RunResult:
        by_supplier: dict[str, list[tuple[int, Parcel]]] = {}
        for parcel in made:
            by_supplier.setdefault(parcel.supplier, []).append((self.part.number, parcel))
        result.output = [(as_batch(supplier, each), 0) for supplier, each in by_supplier.items()]
        return result

    def _round(self, parcel: Parcel, batches: list[Batch], result: RunResult) -> Parcel:
        place = int(places_of(parcel)[0]) if batches else 0
        return self._plainly(parcel.supplier, batches, parcel.round, place, result)

    def _plainly(
        self, supplier: str, items: Items, round: Round | None, place: int, result: RunResult
    ) -> Parcel:
        """Run the filter as at one broker; all of its output gets one place."""
        result.extend(own := super().run(items))
        places = packed_places([place] * sum(map(len, own.batches)))
        return Parcel(supplier, round, pieces_of(own.batches), places)

    def _finish(self, supplier: str, stream: int, result: RunResult) -> list[Parcel]:
        self._end(supplier, result)
        return []


class KeyGroup(RowGroup, KeyedRunner):
    """Runs a keyed filter, with the watermark of the whole stream."""

    _kind = GroupStream

    def end_all(self) -> RunResult:
        result = RunResult()
        made = [each for name in list(self._streams) for each in self._finish(name, LAST, result)]
        return self._with(made, result)

    def _with(self, made: list[Parcel], result: RunResult) -> RunResult:
        result.keys = self.count()
        return super()._with(made, result)

    def _round(self, parcel: Parcel, batches: list[Batch], result: RunResult) -> Parcel:
        if parcel.round is None:
            return super()._round(parcel, batches, result)
        self._result, stream = result, self._stream(parcel.supplier)
        assert isinstance(stream, GroupStream)
        places = places_of(parcel).tolist()
        newest = pickle.loads(parcel.newest) if parcel.newest else [None]
        stream.begin(parcel, self._payload.input.name)
        batch, events = None, list[Event]()
        if batches:
            batch, events, rows = self._events(batches[0], result)
            good, keys, times, lost = self._keys.read(events)
            for _, event, error in lost:
                self._lose(stream, error, event)
            if lost:
                row_of = dict(zip(map(id, events), rows, strict=True))
                rows = [row_of[id(event)] for event in good]
            if parcel.newest:
                for row, event, key, time in zip(rows, good, keys, times or rows, strict=True):
                    stream.give(event, key, time, places[row], newest[row])
            else:
                stream.give_all(good, keys, [places[row] for row in rows])
        stream.complete(newest[-1])
        return self._output(parcel.supplier, parcel.round, stream, result, batch, events)

    def _events(self, batch: Batch, result: RunResult) -> tuple[Batch, list[Event], list[int]]:
        """The events that can be decoded here, and their rows."""
        rows = list(range(len(batch)))
        batch, misfits = self._payload.held(batch)
        batch, events, unreadable = self._payload.own(batch).read()
        for lost in (misfits, unreadable):
            for each in lost:
                self._fail(result, each.error, batch.supplier, each.seq, each.content)
            for each in reversed(lost):
                del rows[each.row]
        return batch, events, rows

    def _finish(self, supplier: str, stream: int, result: RunResult) -> list[Parcel]:
        self._result = result
        if (ended := self._streams.pop(supplier, None)) is None:
            return []
        assert isinstance(ended, GroupStream)
        ended.end()
        return [self._output(supplier, (stream, LAST, 0), ended, result)]

    def _output(
        self,
        supplier: str,
        round: Round,
        stream: GroupStream,
        result: RunResult,
        batch: Batch | None = None,
        events: list[Event] | None = None,
    ) -> Parcel:
        """The parcel with what a stream has forwarded, of a batch with these events."""
        forwarded, ranks = stream.take_ranked()
        made = RunResult()
        if batch is not None and events:
            self._collect(forwarded, batch, events, made)
        elif forwarded:
            self._append(forwarded, made)
        if made.failures:  # find out which were refused
            made, ranked, ranks = RunResult(), ranks, []
            for event, rank in zip(forwarded, ranked, strict=True):
                before = len(made.output)
                self._append([event], made)
                ranks += [rank] * (len(made.output) - before)
            result.failures += made.failures
        places, ties = [place for place, _ in ranks], tuple(tie for _, tie in ranks)
        last = (0, 0) if stream.event is None else (stream.event.seq, stream.event.time)
        pieces = pieces_of(made.batches)
        return Parcel(
            supplier, round, pieces, packed_places(places), last, ties=ties if any(ties) else ()
        )
