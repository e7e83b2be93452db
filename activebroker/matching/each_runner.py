"""Runs the filters of `derive_each`: each sees only the events that the index finds for it, and one
whose predicate is exact sees none."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import cached_property
from typing import Any

import numpy as np
import pyarrow as pa

from activebroker.core.errors import InvalidFilter
from activebroker.events import Batch, Event, sketch
from activebroker.events.batch import int_column
from activebroker.events.match import matches_of
from activebroker.filters import Failure, FilterRunner, FunctionFilter, Payload, RunResult
from activebroker.filters.attributes import note_start
from activebroker.filters.filter import refuse_unrun, truth
from activebroker.filters.pickling.definitions import is_live
from activebroker.filters.runners.fast_paths import check_itself
from activebroker.filters.runners.results import NO_CONTEXT, RunContext
from activebroker.filters.runners.watch import WATCH
from activebroker.filters.shipping.each import Each
from activebroker.matching.index import Index, Selected, each_once
from activebroker.matching.runs import Bools, Ints
from predicate_extract import TRUE, Predicate, PredicateFormatError


class EachRunner(FilterRunner):
    """Forwards an event once, as a `Match`, if any filter does. A filter that raises costs the
    others nothing."""

    def __init__(self, payload: Payload, channel: str) -> None:
        each = payload.make()
        assert isinstance(each, Each)
        self._members = members = each.members
        live = all(is_live(m.args[0] if m.cls is FunctionFilter else m.cls) for m in members)
        super().__init__(
            replace(payload, live=live),
            channel=channel,
            name="",
            shared=False,
            stop_on_error=False,
            only_looks=True,
        )
        self._names = pa.array([member.name for member in members], pa.string())
        self._exact = [member.exact for member in members]

    @cached_property
    def _index(self) -> Index[int]:
        """Made for the first batch: loading has a deadline, and this may take seconds."""
        index: Index[int] = Index()
        for number, member in enumerate(self._members):
            try:
                index.add(number, Predicate.from_json(member.predicate))
            except PredicateFormatError:  # it is of another release
                index.add(number, TRUE)
                self._exact[number] = False
        return index

    def _run(self, batch: Batch, result: RunResult) -> None:
        each = self._instance(batch.supplier, result)
        assert isinstance(each, Each)
        batch = self._payload.own(batch)
        if batch.type.untyped:  # what cannot be read is reported once, not for each filter
            batch, _ = self._read(batch, result)
        numbers, rows, asked = [], [], {}
        decided, others = self._select(batch)
        for number, selected in others.items():
            if selected.certain and self._exact[number]:
                numbers.append(number)
                rows.append(selected.rows)
            else:
                asked[number] = selected.rows
        events = self._events(batch, asked.values(), result) if asked else {}
        for number in sorted(asked):
            its = [row for row in map(int, asked[number]) if row in events]
            if its := self._forwarded(each, number, batch, its, events, result):
                numbers.append(number)
                rows.append(its)
        if numbers:
            more = np.concatenate(rows) << 32 | np.repeat(numbers, list(map(len, rows)))
            decided = np.concatenate([decided, more])
        if len(decided):
            result.forward(self._matches(batch, each_once(decided)))

    def run(self, items: Sequence[Batch | str], context: RunContext = NO_CONTEXT) -> RunResult:
        return self._replay(context.only, items) if context.only else super().run(items)

    def _replay(self, name: str, items: Sequence[Batch | str]) -> RunResult:
        """Give batches to the filter of this name alone: the others have had them."""
        result = RunResult()
        number = next((n for n, each in enumerate(self._members) if each.name == name), None)
        for batch in (self._payload.own(item) for item in items if isinstance(item, Batch)):
            if number is None:
                gone = InvalidFilter(f"The channel has no filter {name!r} any more.")
                for seq in batch.seqs.tolist():
                    self._fail(result, gone, batch.supplier, seq)
                continue
            each = self._instance(batch.supplier, result)
            assert isinstance(each, Each)
            events = self._events(batch, [np.arange(len(batch))], result)
            if rows := self._forwarded(each, number, batch, list(events), events, result):
                result.forward(self._matches(batch, np.array(rows, np.int64) << 32 | number))
        return result

    @cached_property
    def _filed(self) -> tuple[Ints, Bools]:
        """By the numbers of the index's table: the member, and whether it is exact."""
        members = np.array(self._index.table.keys, np.int64)
        return members, np.array(self._exact).take(members)

    def _select(self, batch: Batch) -> tuple[Ints, dict[int, Selected]]:
        """The pairs `row << 32 | member` of the filters for which look-ups on columns decide, and
        what the others select."""
        if (found := self._index.matches(batch)) is None:
            return np.empty(0, np.int64), self._index.select(batch, shared=True)
        members, exact = self._filed
        decides = exact.copy()
        decides[found.maybe >> 32] = decides[found.unknown] = False
        sure = decides.take(found.true >> 32)
        pairs, rest = found.true.compress(sure), found._replace(true=found.true.compress(~sure))
        return pairs << 32 | members.take(pairs >> 32), self._index.selected(batch, rest)

    def _events(self, batch: Batch, asked: Iterable[Any], result: RunResult) -> dict[int, Event]:
        """The events of the rows that a filter has to see, as far as they can be built."""
        rows = np.unique(np.concatenate(list(asked))).tolist()
        _, events, unreadable = batch.take(rows).shared()
        for each in reversed(unreadable):
            self._fail(result, each.error, batch.supplier, each.seq, each.content)
            del rows[each.row]
        return dict(zip(rows, events, strict=True))

    def _forwarded(
        self,
        each: Each,
        number: int,
        batch: Batch,
        rows: list[int],
        events: dict[int, Event],
        result: RunResult,
    ) -> list[int]:
        """Those of the rows that a filter forwards."""
        member, forwarded = self._members[number], []
        function = member.args[0] if member.cls is FunctionFilter else None
        own = map(events.__getitem__, rows) if member.only_looks else batch.take(rows).events()
        for row, event, barred in zip(rows, own, WATCH.get().events(), strict=False):
            try:
                if barred is not None:
                    raise barred
                answer = (
                    _enqueue(each, number, event) if function is None else function(event.content)
                )
                if answer is True or (answer is not False and truth(answer)):
                    forwarded.append(row)
            except BaseException as error:  # noqa: BLE001 - even SystemExit must not end a broker
                about = self._channel, member.name, batch.supplier, event.seq
                result.failures.append(Failure.of(error, *about, sketch(event.content)))
        WATCH.get().rest()
        return forwarded

    def _matches(self, batch: Batch, pairs: Ints) -> Batch:
        forwarded, firsts = np.unique(pairs >> 32, return_index=True)
        names = self._names.take(int_column(pairs & 0xFFFFFFFF))
        return matches_of(batch.take(forwarded), names, np.append(firsts, len(pairs)))


def _enqueue(each: Each, number: int, event: Event) -> bool:
    """Whether a filter class forwards an event."""
    if (instance := each.instances.get(number)) is None:
        instance = each.instances[number] = each.members[number].make()
        WATCH.get().hook("on_start", instance.on_start)
        note_start(instance)
    try:
        refuse_unrun(instance.enqueue(event))  # type: ignore[func-returns-value]
    finally:
        forwarded = instance._take()
    if forwarded:
        check_itself(event, forwarded)
    return bool(forwarded)
