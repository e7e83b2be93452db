"""Commits a source's positions: when what it has published is acknowledged, the directory stores
them, with the bad records before them. It never waits, so the source is read meanwhile."""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any, Protocol

from activebroker.core.errors import DataUnavailable, DeadlineExceeded
from activebroker.events import TypeRegistry
from activebroker.io import Position
from activebroker.node.dataplane.posting import BYTES_A_SECOND, LETTERS_A_SECOND, Bucket
from activebroker.node.inputs import Input
from activebroker.protocol.letters import MOST_BYTES, MOST_LETTERS, Letter
from activebroker.protocol.messages import CallBody
from activebroker.protocol.sources import CommitSource, Cursor, StartSource
from activebroker.protocol.status import Activity
from activebroker.runtime.connectors.partition import Partition
from activebroker.runtime.publishing import PublishBuffer

EVERY = 1.0  # seconds between commits
PATIENCE = 60.0  # seconds for the directory to answer


class Host(Protocol):
    """What a source needs of its `Runtime`."""

    name: str
    registry: TypeRegistry

    @property
    def orphaned(self) -> str: ...
    def post(self, input: Input) -> None: ...
    def ask(self, body: CallBody, patience: float) -> Future[Any]: ...
    def ask_sync(self, buffer: PublishBuffer) -> Future[Any]: ...
    def publish_to(self, outlet: int, buffer: PublishBuffer) -> None: ...


@dataclass(slots=True)
class _Round:
    partitions: dict[str, Partition] = field(default_factory=dict)
    cursors: dict[str, Cursor | None] = field(default_factory=dict)
    positions: dict[str, Position] = field(default_factory=dict)  # for the source's server
    failed: int = 0
    letters: list[Letter] = field(default_factory=list)
    outcome: Activity | None = None
    urgent: bool = False
    waits: list[Future[Any]] = field(default_factory=list)
    request: CommitSource | None = None  # once all is acknowledged


class Committer:
    """`cursors` are those that the directory has."""

    def __init__(self, order: StartSource, host: Host, wake: Callable[[], None]) -> None:
        self.cursors = dict(order.cursors)
        self.stream = 0  # that the last commit has begun
        self._order = order
        self._host = host
        self._wake = wake
        self._next = _Round()
        self._current: _Round | None = None
        self._number = 0
        self._due = 0.0
        self._buckets = Bucket(MOST_LETTERS, LETTERS_A_SECOND), Bucket(MOST_BYTES, BYTES_A_SECOND)

    @property
    def rests(self) -> bool:
        return self._current is None and not (self._next.urgent or self._next.cursors)

    def published(self, name: str, partition: Partition, position: Position, urgent: bool) -> None:
        self._next.partitions[name], self._next.cursors[name] = partition, partition.cursor
        self._next.positions[name] = position
        self._next.urgent |= urgent

    def bad(self, count: int, letters: Callable[[int], Letter]) -> None:
        """Count bad records, and keep as many as a filter may."""
        self._next.failed += count
        number, nbytes = self._buckets
        for bucket in self._buckets:
            bucket.refill(time.monotonic())
        for index in range(min(count, MOST_LETTERS - len(self._next.letters))):
            if number.left < 1 or nbytes.left <= 0:
                break
            self._next.letters.append(letter := letters(index))
            number.left, nbytes.left = number.left - 1, nbytes.left - letter.nbytes

    def store(self, cursors: dict[str, Cursor | None], outcome: Activity | None = None) -> None:
        """Commit at once, with these."""
        self._next.cursors |= cursors
        self._next.outcome, self._next.urgent = outcome, True

    def reopened(self) -> None:
        """The source does not know the positions from before any more."""
        for each in filter(None, (self._current, self._next)):
            each.positions.clear()

    def abandon(self) -> CommitSource | None:
        """Forget what is not acknowledged. Returns the commit whose outcome is unknown, if any."""
        current, self._current, self._next = self._current, None, _Round()
        return None if current is None else current.request

    def resend(self, request: CommitSource) -> None:
        self._current = _Round(cursors=request.cursors, request=request)
        self._await(self._current, [self._host.ask(request, PATIENCE)])

    def step(self) -> dict[str, Position]:
        """Go on as far as possible. Returns the positions that have just been stored. Raises what
        keeps events from being acknowledged, and Closed if the source is not to run here."""
        if (current := self._current) is None:
            if self.rests or not (self._next.urgent or time.monotonic() >= self._due):
                return {}
            current, self._next = self._next, _Round()
            self._current, self._due = current, time.monotonic() + EVERY
            self._await(current, list(map(self._host.ask_sync, current.partitions.values())))
        if not all(each.done() for each in current.waits):
            return {}
        if current.request is None:
            self._send(current)
            return {}
        try:
            self.stream = current.waits[0].result()
        except (DataUnavailable, DeadlineExceeded):  # it may be in force, and stored later
            self._await(current, [self._host.ask(current.request, PATIENCE)])
            return {}
        for name, cursor in current.cursors.items():
            if cursor is None:
                self.cursors.pop(name, None)
            else:
                self.cursors[name] = cursor.begun(self.stream)
        self._current = None
        self._wake()  # the next one may be due
        return current.positions

    def _send(self, current: _Round) -> None:
        for acknowledged in current.waits:
            acknowledged.result()
        self._number += 1
        names = self._order.spec.name, self._order.run, self._number
        bad = current.failed, tuple(current.letters)
        current.request = CommitSource(*names, current.cursors, *bad, current.outcome)
        self._await(current, [self._host.ask(current.request, PATIENCE)])

    def _await(self, current: _Round, futures: list[Future[Any]]) -> None:
        current.waits = futures
        for each in futures:
            each.add_done_callback(lambda _: self._wake())
