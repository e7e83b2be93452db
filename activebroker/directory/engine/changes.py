"""The steps of which changes of the fabric are made.

A change is a generator, so it reads in the order in which things happen. It yields a step, and
`request_queue.py` resumes it when the step is done. A change that needs the answers names their
type: `sent = yield from Attempt[Offsets](calls)`. Answers come untyped from other nodes, and get
their type only here.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Generic, TypeVar, cast

from activebroker.core.timeouts import ORDER_TIMEOUT
from activebroker.directory.engine.context import Done
from activebroker.directory.engine.move_plan import PlannedMove
from activebroker.protocol.messages import CallBody
from derivation.protocol import Finish

T = TypeVar("T")
# Calls or changes that begin at once. Nodes send heartbeats and events between two such groups.
AT_ONCE = 200
Calls = list[tuple[str, CallBody]]  # as a step: the first call that fails raises its error


@dataclass(slots=True)
class Ask(Generic[T]):
    """Calls that must all be answered."""

    calls: Calls

    def __iter__(self) -> Change[list[T]]:
        return cast("list[T]", (yield self.calls))


@dataclass(slots=True)
class Attempt(Generic[T]):
    """Calls to nodes that may be gone. The answer is None for a node that is gone, or does not
    answer within `patience` seconds."""

    calls: Calls
    patience: float = ORDER_TIMEOUT

    def __iter__(self) -> Change[list[T | None]]:
        return cast("list[T | None]", (yield Attempt(self.calls, self.patience)))


@dataclass(frozen=True, slots=True)
class Together:
    """Changes that do not depend on each other, and move nothing: they wait at the same time."""

    changes: list[Change[object]]


@dataclass(frozen=True, slots=True)
class AwaitStored:
    """Wait until the records are stored, unless they cannot be now."""


@dataclass(frozen=True, slots=True)
class Until:
    """Wait until the callback that `notify` is given has been called."""

    notify: Callable[[Done], None]


def in_groups(items: Iterable[T]) -> Iterator[list[T]]:
    """The items as they are now, `AT_ONCE` at a time; one empty group if there are none."""
    rest = iter(list(items))
    yield list(islice(rest, AT_ONCE))
    while group := list(islice(rest, AT_ONCE)):
        yield group


def outcome_of(planned: PlannedMove) -> Change[Finish]:
    """Carry out a move, until it has ended or is overdue."""
    return cast("Finish", (yield planned))


Change = Generator[
    Calls | Attempt[object] | Together | AwaitStored | Until | PlannedMove, object, T
]
