"""Where a step runs, and what becomes of it when that process dies."""

from __future__ import annotations

from collections.abc import MutableMapping
from typing import Protocol

from activebroker.directory.topology.derivation import (
    DeviceStay,
    Staged,
)
from activebroker.directory.topology.parts import (
    CONSUMER,
    SPARK,
    SUPPLIER,
    PlacedOutlet,
)
from activebroker.directory.topology.recovery_records import NoCheckpoint
from activebroker.directory.topology.step_streams import StepStreams
from activebroker.protocol.specs import (
    Offsets,
)


class _Parent(Protocol):
    @property
    def recovers(self) -> bool: ...


class StepPlacement(Staged, StepStreams):
    """The part of a `Derived` that follows from its place, and from that of its parent."""

    __slots__ = ()
    name: str
    closed: bool
    parent: _Parent
    left: MutableMapping[int, PlacedOutlet]
    subscribers: dict[str, Offsets]
    stay: DeviceStay

    @property
    def node(self) -> str:
        """The node where the step was last placed, if its place is a single process."""
        return self.owner if self.at in (CONSUMER, SPARK) else self.at

    @property
    def pinned(self) -> str:
        """The only node where the step can run, if it needs that node's disk or process; else
        empty."""
        return ""

    @property
    def awaited_broker(self) -> str:
        """The broker for which the step waits without a time limit; empty if there is none."""
        return self.pinned

    @property
    def can_move(self) -> bool:
        """Whether the fabric may move the step off a broker that is stopping."""
        return not (self.closed or self.stopped or self.pinned)

    def describe_wait(self) -> str:
        """Say for what the step waits while it has no place."""
        return f"The filter of channel {self.name!r} waits for a place to restart"

    @property
    def places(self) -> list[tuple[str, int]]:
        """The (node, stage id) pairs of the filter: present stages, and earlier ones that may
        retain events."""
        now = [(stage.node, stage.id) for stage in self.stages.values()]
        return [
            *now,
            *((outlet.node, outlet.id) for outlet in self.left.values()),
            *self.recovery.fence.lost,
        ]

    @property
    def beside(self) -> bool:
        """Whether the filter runs in the process of its parent's filter, and that filter
        `recovers`."""
        return self.at == SUPPLIER and self.parent.recovers

    @property
    def recovers(self) -> bool:
        """Whether the filter restarts elsewhere if its node dies. A filter at its suppliers does
        not, because the suppliers die with it."""
        return self.placement.returning or self.recovers_at(self.at)

    def recovers_at(self, place: str) -> bool:
        """Whether the filter `recovers` once it has settled at a place."""
        return place != SUPPLIER or self.parent.recovers

    @property
    def repeats_output(self) -> bool:
        """Whether a recovery of this very step may make the channel's events again. A junction
        `recovers` too, but has no filter of its own."""
        return self.recovers

    @property
    def has_recovery_point(self) -> bool:
        """Whether the filter recovers, and has a checkpoint or all its input to restart from."""
        return self.recovers and self.recovery.start is not NoCheckpoint.MISSING

    @property
    def is_lasting(self) -> bool:
        """Whether the filter is open, and outlives the processes of its suppliers."""
        return self.recovers and not self.closed
