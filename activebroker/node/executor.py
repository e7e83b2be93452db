"""Runs a stage's filter: a piece of work in, the inputs that answer it out.

The executor has no thread and no clock. The runtime calls it in a strand of its pool, the
simulation when the time of a piece of work is over. User code can raise anything; no exception
leaves the executor.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import TypeVar

from activebroker.core.errors import ActiveBrokerError, LogUnavailable, error_line, flatten
from activebroker.filters import Envelope, Failure, Payload, Runner, RunResult, make_runner
from activebroker.filters.blocks import Ahead, States, Taken
from activebroker.filters.shared import News, Replicas
from activebroker.matching.running import EachRunner
from activebroker.node.effects import (
    AppendLog,
    ChangeFilter,
    OpenLog,
    ReadLog,
    RestoreStage,
    RunStage,
    SnapshotStage,
)
from activebroker.node.inputs import (
    LogAppended,
    LogOpened,
    LogRead,
    LogState,
    StageChanged,
    StageLoaded,
    StateFailed,
    StateRestored,
    StateSnapshotted,
    WorkDone,
)
from activebroker.node.logwriter import LogWriter
from activebroker.node.store import Store
from activebroker.protocol.blocks import blocks_of
from activebroker.protocol.specs import StageSpec
from derivation.protocol import State

log = logging.getLogger(__name__)
T = TypeVar("T")

MakeRunner = Callable[[Payload, Envelope, StageSpec], Runner | LogWriter]
Unpack = Callable[[Envelope], Payload]
Work = RunStage | RestoreStage | SnapshotStage | ChangeFilter | OpenLog | AppendLog | ReadLog
Answer = (
    StageLoaded
    | WorkDone
    | StateFailed
    | StateSnapshotted
    | StateRestored
    | StageChanged
    | LogOpened
    | LogAppended
    | LogRead
)


def python_runner(payload: Payload, envelope: Envelope, stage: StageSpec) -> Runner:
    """Runs the filter in this process."""
    if envelope.several:
        return EachRunner(payload, stage.channel)
    return make_runner(payload, envelope, stage.channel)


class Executor:
    """Runs one stage's filter. `unpack` makes a payload of an envelope; an engine makes a runner of
    the payload; `store` has the blocks of large states."""

    def __init__(
        self,
        spec: StageSpec,
        unpack: Unpack,
        engines: Mapping[str, MakeRunner],
        store: Store | None = None,
    ) -> None:
        self._store = store or Store()
        self._states = States(spec.id, self._store.size)
        self.spec = spec
        self._unpack = unpack
        self._engines = engines
        self._runner: Runner | LogWriter | None = None
        self._replicas: Replicas | None = None

    def load(self) -> StageLoaded:
        envelope = self.spec.envelope
        assert envelope is not None  # a relay has nothing to load
        try:
            make = self._engines.get(self.spec.engine)
            if make is None:
                raise ActiveBrokerError(f"This node cannot run filters on {self.spec.engine!r}.")
            payload = self._unpack(envelope)
            self._replicas = Replicas(payload.cls, payload.namespace) if envelope.shares else None
            self._runner = make(payload, envelope, self.spec)
            log = None
            if isinstance(self._runner, LogWriter):
                # Whoever asks for a log is told if it cannot be opened. One that was there waits.
                log = _opened(self._runner) if self.spec.again else self._runner.open()
        except BaseException as error:  # noqa: BLE001 - a payload can raise anything
            return StageLoaded(self.spec.id, error_line(error))
        return StageLoaded(self.spec.id, log=log)

    def carry_out(self, work: Work) -> list[Answer]:
        """Do a piece of work. The answer is empty if the filter was not loaded: the node knows."""
        if self._replicas is not None:
            return self._replicas.during(lambda: self._carry_out(work))
        return self._carry_out(work)

    def _carry_out(self, work: Work) -> list[Answer]:
        runner, stage = self._runner, self.spec.id
        if runner is None:
            return []
        if isinstance(runner, LogWriter):
            return self._log(runner, work)
        match work:
            case RunStage(_, items, idle, end, interception, news):
                if news is not None:
                    result, failed = self._attempt(RunResult)
                elif interception is not None:
                    result, failed = self._attempt(lambda: runner.intercept(interception))
                elif idle:
                    result, failed = self._attempt(runner.idle)
                elif end:
                    result, failed = self._attempt(runner.end_all)
                else:
                    result, failed = self._attempt(lambda: runner.run(items))
                result = result or RunResult(failures=failed)
                if self._replicas is not None:
                    self._share(self._replicas, news, result)
                if work.large:
                    self._states.write_early()
                return [WorkDone(stage, result)]
            case RestoreStage(_, state):
                return self._restore(runner, state)
            case SnapshotStage(_, known, last):
                taken, told = self._snapshot(runner, known, last)
                return [*told, StateSnapshotted(stage, *taken)]
            case ChangeFilter(_, envelope, known):
                try:
                    runner.reconfigure(self._unpack(envelope), envelope)
                except BaseException as error:  # noqa: BLE001 - a payload can raise anything
                    return [StageChanged(stage, {}, error_line(error))]
                taken, told = self._snapshot(runner, known)
                return [*told, StageChanged(stage, taken.state, None, taken.blocks)]
        return []  # for a log, and this is none

    def _share(self, replicas: Replicas, news: News | None, result: RunResult) -> None:
        """Merge news into shared objects, or take what the work has updated. If that fails the
        filter is stopped: this replica no longer agrees with the others."""

        def share() -> None:
            if news is None:
                result.update = replicas.take()
                return
            errors = replicas.hear(news)
            result.failures += map(self._failure, errors)
            result.base = replicas.base() if news.asks else None

        _, failed = self._attempt(share)
        result.failures += failed
        result.stopped |= bool(failed) or (bool(result.failures) and self._stops)

    @property
    def _stops(self) -> bool:
        return self.spec.envelope is not None and self.spec.envelope.on_error == "stop"

    def _failure(self, error: BaseException) -> Failure:
        name = "" if self.spec.envelope is None else self.spec.envelope.name
        return Failure.of(error, self.spec.channel, name)

    def _snapshot(
        self, runner: Runner, known: tuple[str, ...], last: bool = False
    ) -> tuple[Taken, list[Answer]]:
        """A snapshot; or an empty one, and why."""
        taken, failed = self._attempt(lambda: self._states.take(runner.snapshot, set(known), last))
        return taken or Taken({}, {}), self._state_failed(failed)

    def _restore(self, runner: Runner, state: dict[str, State]) -> list[Answer]:
        store = self._store
        ahead = store.ahead.pop(self.spec.channel, Ahead())
        _, failed = self._attempt(
            lambda: self._states.give(runner.restore, state, store.get, ahead)
        )
        read = [StateRestored(self.spec.id)] if blocks_of(state) else []
        return [*self._state_failed(failed), *read]

    def _log(self, log: LogWriter, work: Work) -> list[Answer]:
        """Append to a log, or read from it."""
        match work:
            case OpenLog(stage):
                return [LogOpened(stage, _opened(log))]
            case AppendLog(stage, items):
                try:
                    return [LogAppended(stage, log.append(items))]
                except BaseException as error:  # noqa: BLE001 - whatever a disk does
                    return [LogAppended(stage, 0, flatten(_of_the_log(error)))]
            case ReadLog(stage, flow):
                try:
                    return [log.read(work)]
                except BaseException as error:  # noqa: BLE001 - as above
                    return [LogRead(stage, flow, 0, error=flatten(_of_the_log(error)))]
        return []  # it has no state

    def close(self) -> None:
        if self._runner is not None:
            self._runner.close()
        self._states.close()

    def _attempt(self, action: Callable[[], T]) -> tuple[T | None, list[Failure]]:
        """Call the runner, which handles itself what a filter raises; catch everything else."""
        try:
            return action(), []
        except BaseException as error:  # even SystemExit must not end the thread
            log.exception("stage of channel %r failed", self.spec.channel)
            return None, [self._failure(error)]

    def _state_failed(self, failed: list[Failure]) -> list[Answer]:
        return [StateFailed(self.spec.id, tuple(failed))] if failed else []


def _opened(log: LogWriter) -> LogState:
    try:
        return log.open()
    except BaseException as error:  # noqa: BLE001 - whatever a disk does
        return log.readable(flatten(_of_the_log(error)))


def _of_the_log(error: BaseException) -> ActiveBrokerError:
    return error if isinstance(error, ActiveBrokerError) else LogUnavailable(error_line(error))
