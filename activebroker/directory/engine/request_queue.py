"""The queue of requests: changes of the fabric, one at a time, in the order of their requests.

A change is a generator of the steps in `changes.py`, which the queue carries out.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from functools import partial

from activebroker.core.errors import ActiveBrokerError, Cause, DeadlineExceeded, Unreachable
from activebroker.core.timeouts import ORDER_TIMEOUT
from activebroker.directory.engine.changes import Attempt, AwaitStored, Calls, Change, Together
from activebroker.directory.engine.context import Context, Done
from activebroker.directory.engine.move_plan import Input, PlannedMove
from derivation.initiator import Begun, DeadlinePassed, GivenUp
from derivation.protocol import Finish, Outcome, PartyLost, Prepared, Refused, Started

log = logging.getLogger(__name__)

Answered = tuple[object, ActiveBrokerError | None]


Obstacle = Callable[[], str | None]


@dataclass(slots=True, eq=False)
class Waiting:
    """A change in the queue. `held_since`: since when its obstacle has held it up."""

    change: Change[object]
    done: Done
    obstacle: Obstacle
    patience: float
    channel: str | None = None
    lane: Hashable = None
    held_since: float | None = None


@dataclass(frozen=True, slots=True)
class ChangeEnded:
    """The topology of the fabric may be another."""

    channel: str | None = None  # the only one that it was about; None: it may concern any


@dataclass(frozen=True, slots=True)
class MoveEnded:
    """A move or an offload has ended."""

    planned: PlannedMove
    finish: Finish
    late: bool  # it was overdue, and its change has ended before


Fact = ChangeEnded | MoveEnded


class RequestQueue:
    """The changes that wait, the one that is carried out, and the moves under way."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.facts: deque[Fact] = deque()  # for the directory, which takes them and calls `go_on`
        self._happened: deque[Change[object]] = deque()
        self._queue: deque[Waiting] = deque()
        self._busy = False
        self._channel: str | None = None  # of the current change
        self.planned: dict[int, PlannedMove] = {}  # by their numbers, with those that are overdue
        self._awaited: tuple[PlannedMove, Done] | None = None  # by the current change

    def submit(
        self,
        change: Change[object],
        done: Done,
        obstacle: Obstacle = lambda: None,
        patience: float = ORDER_TIMEOUT,
        channel: str | None = None,
        lane: Hashable = None,
    ) -> None:
        """Queue a change; `done` gets its result or its error.

        `obstacle` returns what the change has to wait for, if anything; others may overtake it
        meanwhile. It is refused once its obstacle has held it up for `patience` seconds.
        `channel`: see `ChangeEnded`. Changes of one `lane` do not overtake each other.
        """
        self._queue.append(Waiting(change, done, obstacle, patience, channel, lane))
        self.go_on()

    def submit_first(self, change: Change[object]) -> None:
        """Queue a change for what has happened already, before all requests."""
        self._happened.appendleft(change)
        self.go_on()

    def run_beside(self, inquiry: Change[object], done: Done) -> None:
        """Take the steps of something that changes nothing, whatever else is under way."""
        self._resume(inquiry, done, None, None)

    def catch_up(self) -> Change[bool]:
        """Within a change, carry out the changes for what has happened since it began. Returns
        whether there were any."""
        more = bool(self._happened)
        while self._happened:
            self._channel = None
            yield from self._happened.popleft()
        return more

    def lost(self, node: str) -> None:
        """A member fell silent: tell the moves that it takes part in."""
        for planned in list(self.planned.values()):
            if node in planned.plan.involved:
                self._handle(planned, PartyLost(node))

    def move_on(self, move: int, input: Prepared | Refused | Started | DeadlinePassed) -> None:
        """Give a move a message, or its timer."""
        if (planned := self.planned.get(move)) is not None:
            self._handle(planned, input)

    def give_up(self, planned: PlannedMove, reason: str) -> None:
        """Let a move fail: the filter that it moves has to be recovered."""
        self._handle(planned, GivenUp(reason))

    def move_of(self, name: str) -> PlannedMove | None:
        """The move of a channel or a relay that is under way, if there is one."""
        mine = (each for each in self.planned.values() if each.channel.name == name)
        return next(mine, None)

    def under_way(self) -> list[PlannedMove]:
        """The moves that have not ended."""
        return list(self.planned.values())

    def overdue(self) -> list[PlannedMove]:
        """The moves under way whose change has ended."""
        awaited = None if self._awaited is None else self._awaited[0]
        return [each for each in self.planned.values() if each is not awaited]

    def go_on(self) -> None:
        """Carry out the next change without an obstacle, unless the directory has facts to handle
        first."""
        if self._busy or self.facts:
            return
        if self._happened:
            self._begin(self._happened.popleft(), lambda result, error: None)
            return
        held: set[Hashable] = set()
        for index, waiting in enumerate(self._queue):
            if waiting.lane in held:
                continue
            if waiting.obstacle() is None:
                del self._queue[index]
                self._begin(waiting.change, waiting.done, waiting.channel)
                return
            if waiting.held_since is None:
                waiting.held_since = self._context.now
            if waiting.lane is not None:
                held.add(waiting.lane)

    def _begin(self, change: Change[object], done: Done, channel: str | None = None) -> None:
        self._busy, self._channel = True, channel
        self._resume(change, partial(self._end, done), None, None)

    def expire(self) -> None:
        """Refuse the changes that their obstacles have held up for too long."""
        for waiting in list(self._queue):
            if (since := waiting.held_since) is None:
                continue
            if (obstacle := waiting.obstacle()) is None:
                waiting.held_since = None
            # The refusal of another change may have let it run.
            elif since + waiting.patience < self._context.now and waiting in self._queue:
                self._queue.remove(waiting)
                waiting.change.close()
                waiting.done(
                    None,
                    DeadlineExceeded(
                        f"{obstacle}, for more than {ORDER_TIMEOUT:g} s.", cause=Cause.HELD_UP
                    ),
                )
                if waiting.lane is not None:
                    self.go_on()

    def _resume(
        self, change: Change[object], done: Done, value: object, error: ActiveBrokerError | None
    ) -> None:
        """Continue a change until it has to wait. In a loop: with thousands of filters it may
        have thousands of steps that wait for nobody."""
        answered: Answered | None = value, error
        while answered is not None:
            answered = self._step(change, done, *answered)

    def _step(
        self, change: Change[object], done: Done, value: object, error: ActiveBrokerError | None
    ) -> Answered | None:
        """Take the next step of a change. Returns its answers if they are there at once."""
        try:
            step = change.throw(error) if error is not None else change.send(value)
        except StopIteration as stop:
            done(stop.value, None)
        except ActiveBrokerError as failure:
            done(None, failure)
        except Exception as failure:
            # A fault of ours: the request gets an error, and others are still served.
            log.exception("a change of the fabric failed")
            done(None, ActiveBrokerError(f"The directory failed: {failure!r}"))
        else:
            then = partial(self._resume, change, done)
            match step:
                case PlannedMove():
                    self.planned[step.plan.move] = step
                    self._awaited = step, then
                    self._handle(step, Begun())
                case Attempt(calls, patience):
                    return self._ask(calls, patience, (Unreachable, DeadlineExceeded), then)
                case Together(changes):
                    begins = [
                        partial(self._resume, each, value=None, error=None) for each in changes
                    ]
                    return gather(begins, (), then)
                case AwaitStored():
                    stored = partial(self._context.records.when_stored, insists=False)
                    return gather([stored], (), then)
                case calls:
                    return self._ask(calls, ORDER_TIMEOUT, (), then)
        return None

    def _end(self, done: Done, result: object, error: ActiveBrokerError | None) -> None:
        self._busy = False
        self.facts.append(ChangeEnded(self._channel))
        done(result, error)
        self.go_on()

    def _ask(
        self, calls: Calls, patience: float, minor: tuple[type[Exception], ...], then: Done
    ) -> Answered | None:
        call = self._context.call
        return gather([partial(call, node, body, patience) for node, body in calls], minor, then)

    def _handle(self, planned: PlannedMove, input: Input) -> None:
        finish = planned.handle(input, self._context)
        if finish is None:
            return
        over = finish.outcome is not Outcome.OVERDUE
        late = self._awaited is None or self._awaited[0] is not planned
        if over:
            del self.planned[planned.plan.move]
            self.facts.append(MoveEnded(planned, finish, late))
        if self._awaited is not None and not late:
            (_, then), self._awaited = self._awaited, None
            then(finish, None)
        self.go_on()


def gather(
    tasks: Sequence[Callable[[Done], None]], minor: tuple[type[Exception], ...], then: Done
) -> Answered | None:
    """Begin tasks. Returns their answers, and the first error that is not `minor`, if all are there
    at once; otherwise `then` gets them."""
    answers: list[object] = [None] * len(tasks)
    missing = len(tasks) + 1  # one more, until all have begun
    failure: ActiveBrokerError | None = None

    def answered(index: int, result: object, error: ActiveBrokerError | None) -> None:
        nonlocal missing, failure
        answers[index] = result
        if not isinstance(error, minor):
            failure = failure or error
        missing -= 1
        if not missing:
            then(answers, failure)

    for index, begin in enumerate(tasks):
        begin(partial(answered, index))
    missing -= 1
    return None if missing else (answers, failure)
