"""Exact filters without stages: such a filter is only a predicate of its subscribers.

A *fold* keeps the filter's inlet, outlet, counters and offsets, and these are always current. The
stage comes back when it is looked up, so no other part of the node knows about folds.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from activebroker.matching import COUNTED, EVERYTHING
from activebroker.node.dataplane.flow.subscribers import Subscriber, feeds_stage
from activebroker.node.dataplane.stage.stage import Stage
from activebroker.protocol.specs import Offset

MIN_STAGES = 4  # of a node that folds filters before events come for them
QUIET_SECONDS = 1.0  # without work, after which a stage is dropped


class Fold:
    """What is left of a transparent stage."""

    __slots__ = (
        *("spec", "inlet", "outlet", "counters", "checkpointer"),
        *("_had", "_taken", "_version", "_members"),
    )

    def __init__(self, stage: Stage) -> None:
        self.spec, self.inlet, self.outlet = stage.spec, stage.inlet, stage.outlet
        self.counters, self.checkpointer = stage.counters, stage.checkpointer
        self._had, self._taken = stage.inbox.had, stage.counters.taken_events
        self._version = -1
        self._members: tuple[Subscriber, ...] | None = None

    def members(self, supplier: str = "") -> tuple[Subscriber, ...] | None:
        """Its subscribers, if shared streams can take a supplier's rows to all of them."""
        if self._version != (subscribers := self.outlet.subscribers).version:
            self._version, found = subscribers.version, tuple(subscribers.data.values())
            self._members = found if all(map(_is_plain, found)) else None
        for each in self._members or ():
            if (flow := each.open_flow(supplier)) is None or not flow.shared:
                return None
        return self._members

    def take(
        self, supplier: str, upto: Offset, events: int, nbytes: int
    ) -> tuple[Subscriber, ...] | None:
        """Count rows that the predicate has decided, and return who has to get them. None if they
        need the stage: then nothing has changed."""
        if upto[1] >= COUNTED or supplier in self._had:
            return None
        if (members := self.members(supplier)) is not None:
            self.inlet.received[supplier] = self.checkpointer.inputs[supplier] = upto
            self.counters.took(events)
            self.outlet.advance(supplier, upto, events, nbytes)
            self.outlet.count_sent(events, nbytes, len(members))
        return members

    def unfold(self, stage: Stage | None) -> Stage:
        if stage is None:
            stage = Stage(self.spec, self.inlet, self.outlet, self.checkpointer)
            stage.counters, stage.inbox.had, stage.marks.gated = self.counters, self._had, False
            stage.start()
        if self._taken != self.counters.taken_events:
            stage.inbox.is_quiet = False
            self.checkpointer.repeat()
        return stage


class StageTable(Mapping[int, Stage]):
    """The stages of a node, by id. To get one unfolds it, also in `values` and `items`."""

    def __init__(self) -> None:
        self.built: dict[int, Stage] = {}  # a folded one stays here until it is dropped
        self.folds: dict[int, Fold] = {}
        self.recent: dict[int, float] = {}  # exact filters, and when each last had work
        self._records: dict[int, Stage | Fold] = {}

    def __getitem__(self, id: int) -> Stage:
        if id in self.folds:
            self.add(self.folds.pop(id).unfold(self.built.get(id)))
            self.recent.setdefault(id, 0.0)
        return self.built[id]

    def get(self, id: int) -> Stage | None:  # type: ignore[override]
        return self[id] if id in self.folds else self.built.get(id)

    def __contains__(self, id: object) -> bool:
        return id in self._records

    def __iter__(self) -> Iterator[int]:
        return iter(self._records)

    def __len__(self) -> int:
        return len(self._records)

    def records(self) -> list[Stage | Fold]:
        """All of them, for reports: this unfolds none."""
        return list(self._records.values())

    def add(self, stage: Stage) -> None:
        self.built[stage.spec.id] = self._records[stage.spec.id] = stage

    def pop(self, id: int) -> Stage | None:
        if (stage := self.get(id)) is not None:
            del self.built[id], self._records[id]
            self.recent.pop(id, None)
        return stage

    def fold(self, id: int) -> Fold | None:
        """The fold of a filter; None if it needs its stage now."""
        if id not in self.folds and (stage := self.built.get(id)) and stage.is_transparent:
            self.folds[id] = Fold(stage)
        return self.folds.get(id)

    def drop(self, id: int) -> None:
        """Free the stage of a folded filter, if a new one would be the same."""
        if id in self.built and self.built[id].is_blank:
            del self.built[id]
            self._records[id] = self.folds[id]


def _is_plain(subscriber: Subscriber) -> bool:
    """Whether it is a subscription that wants everything."""
    flow, is_whole = subscriber.flow, subscriber.interest == EVERYTHING
    return flow is not None and is_whole and not (subscriber.retains or feeds_stage(flow.spec))
