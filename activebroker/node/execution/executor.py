"""Runs a stage's filter: a piece of work in, the inputs that answer it out.

The executor has no thread and no clock. The runtime calls it in a strand of its pool, the
simulation when the time of a piece of work is over. User code can raise anything; no exception
leaves the executor.
"""

import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from activebroker.core.combinations import Feature, check
from activebroker.core.encoding import encoded
from activebroker.core.errors import (
    ActiveBrokerError,
    LogUnavailable,
    PayloadRefused,
    error_line,
    flatten,
)
from activebroker.events import Batch
from activebroker.events.small_batch import Ints
from activebroker.filters.event_time.operator import Operator
from activebroker.filters.shared import News, Replicas
from activebroker.filters.tables.binding import TableLookups
from activebroker.matching.interest import for_version, interest_in
from activebroker.matching.selection import rows_for
from activebroker.node.effects import (
    AppendLog,
    ChangeFilter,
    MigrateKeys,
    OpenLog,
    ReadLog,
    RestoreStage,
    RunStage,
    SnapshotStage,
    ViewState,
)
from activebroker.node.execution.block_store import StageBlocks
from activebroker.node.execution.log_writer import LogWriter
from activebroker.node.execution.proof import prove
from activebroker.node.execution.ray_guard import guard_ray
from activebroker.node.execution.sink_writer import SinkWriter
from activebroker.node.inputs import (
    KeysMigrated,
    LogAppended,
    LogOpened,
    LogRead,
    LogState,
    StageChanged,
    StageLoaded,
    StateFailed,
    StateRestored,
    StateSnapshotted,
    StateViewed,
    WorkDone,
)
from activebroker.pickling.libraries import users_line
from activebroker.protocol.migrations import MigrationProgress
from activebroker.protocol.roles import (
    LogRole,
    PartRole,
)
from activebroker.protocol.stage_spec import StageSpec
from activebroker.runners import state_views as views
from activebroker.runners.choice import make_runner
from activebroker.runners.failures.failed_events import failed_rows
from activebroker.runners.loans import lend, try_state
from activebroker.runners.migration import Migration
from activebroker.runners.results import Failure, RunContext, RunResult
from activebroker.runners.runner import FilterRunner, Runner
from activebroker.runners.watch import WATCH
from activebroker.shipping.envelopes.signed_envelope import Envelope
from activebroker.shipping.payload import Payload
from activebroker.state.blocks import Ahead, States, Taken
from activebroker.state.scratch import SCRATCH, StateUnreadable
from derivation.protocol import State

if TYPE_CHECKING:
    from activebroker.matching.set_index import SetIndex
    from activebroker.runners.aligned.runner import AlignedRunner
    from activebroker.runners.keyed.migration_ahead import MigrationAhead
    from activebroker.runners.keyed.runner import KeyedRunner

log = logging.getLogger(__name__)

MakeRunner = Callable[[Payload, Envelope, StageSpec], Runner | LogWriter | SinkWriter]
Unpack = Callable[[Envelope], Payload]
Work = (
    RunStage
    | RestoreStage
    | SnapshotStage
    | ChangeFilter
    | ViewState
    | MigrateKeys
    | OpenLog
    | AppendLog
    | ReadLog
)
Answer = (
    StageLoaded
    | WorkDone
    | StateFailed
    | StateSnapshotted
    | StateRestored
    | StateViewed
    | KeysMigrated
    | StageChanged
    | LogOpened
    | LogAppended
    | LogRead
)


def python_runner(payload: Payload, envelope: Envelope, stage: StageSpec) -> FilterRunner:
    """Choose and create the runner that runs a stage's filter in this process."""
    if isinstance(stage.role, PartRole):
        from activebroker.runners.partitioned.runners import part_runner

        return part_runner(payload, envelope, stage.role.part)
    if envelope.table is not None:
        from activebroker.runners.keeper.runner import KeeperRunner

        return KeeperRunner.of(payload, envelope, stage.channel)
    if envelope.several and envelope.alignment is not None:
        from activebroker.matching.each.aligned import AlignedEachRunner

        return AlignedEachRunner(payload, envelope, stage.channel)
    if envelope.several:
        from activebroker.matching.each.runner import EachRunner

        return EachRunner(payload, stage.channel)
    if envelope.alignment is not None:
        from activebroker.runners.aligned.keyed_consumer import AlignedKeyedRunner
        from activebroker.runners.aligned.operator_runner import OperatorRunner

        kind = OperatorRunner if issubclass(payload.cls, Operator) else AlignedKeyedRunner
        return kind(payload, envelope, stage.channel)
    return make_runner(payload, envelope, stage.channel)


def _wanted(index: SetIndex, envelope: Envelope, batch: Batch) -> Ints | None:
    if envelope.any_of:  # which events are late must not depend on who has applied the set
        return index.rows(for_version(envelope.any_of, envelope.input), batch)
    return rows_for(batch, interest_in(envelope.predicate, envelope.input))


class _Draft(NamedTuple):
    """New code that is loaded, and migrates keys while the old code still runs."""

    executor: Executor
    migration: Migration
    ahead: MigrationAhead


class Executor:
    """Loads one stage's filter, log or sink, and carries out the node's work for it.

    `unpack` turns an envelope into a payload, one of the `engines` makes a runner for the payload,
    and `store` has the blocks of large states.
    """

    def __init__(
        self,
        spec: StageSpec,
        unpack: Unpack,
        engines: Mapping[str, MakeRunner],
        store: StageBlocks | None = None,
        first_block: int = 0,
    ) -> None:
        self._store = store or StageBlocks()
        # An invited member's filter may move to that member's process, which exchanges no blocks.
        is_invited = spec.envelope is not None and bool(spec.envelope.author)
        self._states = States(spec.stream or spec.id, self._store.size, first_block, is_invited)
        self.spec = spec
        self._unpack = unpack
        self._engines = engines
        self._runner: Runner | LogWriter | SinkWriter | None = None
        self._replicas: Replicas | None = None
        self._late: list[Failure] = []  # rows of tables, not yet reported
        self._lookups = TableLookups()
        self._payload: Payload | None = None
        self._stands_in = False  # the payload is that of its successor
        self._unrestored = ""  # why it lacks some of its state
        self._unreadable: Failure | None = None  # its state store is, so it has to stop
        self._next: tuple[Executor, Taken] | None = None  # the new code, once it is prepared
        self._draft: _Draft | None = None  # and before that

    def load(self) -> StageLoaded:
        envelope = self.spec.envelope
        assert envelope is not None  # a relay has nothing to load
        try:
            make = self._engines.get(self.spec.engine)
            if make is None:
                raise ActiveBrokerError(f"This node cannot run filters on {self.spec.engine!r}.")
            payload = self._payload = self._code(envelope)
            guard_ray(envelope.body)
            self._replicas = Replicas(payload.cls, payload.namespace) if envelope.shares else None
            if envelope.alignment is not None:  # the merged stream is in one process
                make = python_runner
            self._runner = make(payload, envelope, self.spec)
            if envelope.alignment is not None or isinstance(self.spec.role, PartRole):
                self._equip(payload, envelope)
            if isinstance(self._runner, FilterRunner) and self.spec.successor is None:
                prove(self._runner, payload, self.spec)
            log = None
            if isinstance(self._runner, LogWriter) and isinstance(self.spec.role, LogRole):
                self._runner.hold(bool(self.spec.role.held_for))
                # Whoever asks for a log gets an error if it cannot be opened. One that was there
                # waits.
                is_new = self.spec.role.is_new
                log = self._runner.open() if is_new else _opened(self._runner, self.spec)
        except BaseException as error:  # noqa: BLE001 - a payload can raise anything
            return StageLoaded(self.spec.id, error_line(error))
        return StageLoaded(self.spec.id, log=log)

    def _equip(self, payload: Payload, envelope: Envelope) -> None:
        """Give an aligned or partitioned runner the stage's blocks and its selection of rows."""
        from activebroker.matching.set_index import SetIndex
        from activebroker.runners.aligned.runner import AlignedRunner
        from activebroker.runners.partitioned.key_group import RowGroup
        from activebroker.runners.partitioned.partitioner import PartitionerRunner

        if isinstance(self._runner, AlignedRunner):
            self._runner.table = self._store.blocks
            self._runner.select = partial(_wanted, SetIndex())
            if (shard := self.spec.input.shard) is not None:
                self._runner.own_rows = shard.rows
        elif isinstance(self._runner, RowGroup) and envelope.alignment is not None:
            from activebroker.runners.partitioned.selection_check import SelectionCheck

            select = partial(_wanted, SetIndex())
            self._runner.selection = SelectionCheck(payload, envelope, select)
        elif isinstance(self._runner, PartitionerRunner):
            self._runner.table = self._store.blocks

    def _code(self, envelope: Envelope) -> Payload:
        """Unpack the code. If the stage only migrates a state, new code may stand in for the
        old."""
        if self.spec.successor is None:
            return self._unpack(envelope)
        if not self._stands_in:
            with suppress(Exception):
                (payload := self._unpack(envelope)).make()  # what it reads may be gone
                return payload
        self._stands_in = True
        return self._unpack(self.spec.successor)

    def carry_out(self, work: Work) -> list[Answer]:
        """Do a piece of work, and return the answers for the node.

        There are none if the filter failed to load, which the node already knows.
        """
        if isinstance(work, ViewState):
            return [self._during(partial(self._view, work))]
        if isinstance(work, MigrateKeys):
            return [self._lookups.during(self._during, partial(self._migrate, work))]
        prepared, self._next = self._next, None
        if prepared is not None:
            asked = work.envelope if isinstance(work, ChangeFilter) and not work.prepares else None
            if asked == prepared[0].spec.envelope:
                return self._become(*prepared)
            prepared[0].close()
        return self._lookups.during(self._during, lambda: self._carry_out(work))

    def _view(self, work: ViewState) -> StateViewed:
        if self._runner is None or isinstance(self._runner, LogWriter | SinkWriter):
            return StateViewed(work.stage, work.number)
        try:
            runner, payload, envelope = (
                self._in_process(self._runner),
                self._payload,
                self.spec.envelope,
            )
            if work.borrower and payload and envelope:
                loan = (
                    try_state(payload, envelope, work.borrower, work.key)
                    if work.key
                    else lend(runner, payload, envelope, work.borrower)
                )
                return StateViewed(work.stage, work.number, encoded(loan))
            found = runner.view(views.decode_key(work.key))
            return StateViewed(work.stage, work.number, views.encode(found))
        except ActiveBrokerError as error:
            return StateViewed(work.stage, work.number, error=flatten(error))
        except BaseException as error:  # noqa: BLE001 - user code
            failure = ActiveBrokerError(f"The state cannot be read: {error_line(error)}")
            return StateViewed(work.stage, work.number, error=flatten(failure))

    def _migrate(self, work: MigrateKeys) -> KeysMigrated:
        if not work.keys or work.envelope is not None:
            self._keep_draft(work.envelope)
        if self._draft is None and work.envelope is not None and self._next is None:
            self._draft = self._begin_draft(work.envelope)
        if self._draft is None:  # unless it has the envelope, it may be in a new worker
            progress = MigrationProgress(is_ready=work.envelope is not None)
        else:
            progress = MigrationProgress(*self._draft.ahead.advance(work.keys))
        return KeysMigrated(work.stage, work.number, progress)

    def _begin_draft(self, envelope: Envelope) -> _Draft | None:
        """Load the new code to migrate keys ahead of a change.

        Return None if there is nothing to do ahead, or on an error, which the change itself will
        report.
        """
        old = _keyed(self._runner)
        # A replica of shared objects is taken over at the cut, and `on_start` may use it.
        if old is None or not old.has_store or self._replicas is not None or envelope.shares:
            return None
        from activebroker.runners.aligned.runner import AlignedRunner

        new = self._successor(envelope)
        try:
            if new.load().error is None and (keyed := _keyed(runner := new._runner)) is not None:
                assert new._payload is not None and self._payload is not None
                is_upgrade = _number(envelope) != _number(self.spec.envelope)
                is_copied = is_upgrade or new._payload.needs_new_runner(self._payload)
                scale = runner.timing.scale if isinstance(runner, AlignedRunner) else None
                migration = new._migration_from(self)
                if is_copied and (ahead := keyed.migrate_ahead(old, migration, scale)):
                    return _Draft(new, migration, ahead)
        except BaseException as error:  # noqa: BLE001 - user code
            log.info("channel %r is not migrated ahead: %r", self.spec.channel, error)
        new.close()
        return None

    def _keep_draft(self, envelope: Envelope | None) -> None:
        """Drop the draft, unless it is for this envelope."""
        if self._draft is not None and self._draft.executor.spec.envelope != envelope:
            draft, self._draft = self._draft, None
            draft.executor.close()

    def save_shared(self) -> bytes | None:
        """Pickle the replica of the shared objects, which is in no snapshot; None if that fails."""
        if (replicas := self._replicas) is None:
            return None
        return self._during(lambda: self._attempt(replicas.snapshot)[0])

    def restore_shared(self, saved: bytes) -> list[Answer]:
        replicas = self._replicas
        assert replicas is not None
        _, failed = self._during(lambda: self._attempt(lambda: replicas.restore(saved)))
        return self._state_failed(failed)

    @property
    def aligned(self) -> AlignedRunner | None:
        from activebroker.runners.aligned.runner import AlignedRunner

        return self._runner if isinstance(self._runner, AlignedRunner) else None

    def _during[T](self, action: Callable[[], T]) -> T:
        token = SCRATCH.set(self._store.scratch)
        try:
            return action() if self._replicas is None else self._replicas.during(action)
        finally:
            SCRATCH.reset(token)

    def _carry_out(self, work: Work) -> list[Answer]:
        runner, stage = self._runner, self.spec.id
        if runner is None:
            return []
        if isinstance(work, RestoreStage):
            if isinstance(runner, LogWriter | SinkWriter):  # it has no state
                return [StateRestored(stage)]
            return [*self._restore(runner, work.state), StateRestored(stage)]
        if isinstance(runner, LogWriter):
            return self._log(runner, work)
        if isinstance(runner, SinkWriter):
            return self._sink(runner, work)
        match work:
            case RunStage():
                return [WorkDone(stage, self._run(runner, work))]
            case SnapshotStage():
                return self._snapshot(runner, work)
            case ChangeFilter() if self.spec.inherits and work.envelope == self.spec.envelope:
                return [StageChanged(stage, {}) if work.prepares else self._divide(runner, work)]
            case ChangeFilter(target=target) if target:
                return [self._donate(runner, work)]
            case ChangeFilter(prepares=True) if work.envelope == self.spec.envelope:
                return [StageChanged(stage, {})]  # the stage only pauses
            case ChangeFilter(prepares=True):
                return [StageChanged(stage, {}, self._prepare(runner, work))]
            case ChangeFilter():
                return self._reconfigure(runner, work)
        return []  # for a log, and this is none

    def _reconfigure(self, runner: Runner, work: ChangeFilter) -> list[Answer]:
        """Set new parameters in place. Those that need a new runner take the steps of an
        upgrade."""
        stage, envelope = self.spec.id, work.envelope
        assert self._payload is not None
        try:
            if _number(envelope) != _number(self.spec.envelope):
                raise ActiveBrokerError("Its new code was not prepared here.")
            if (payload := self._unpack(envelope)).needs_new_runner(self._payload):
                failed = self._prepare(runner, work)
                prepared, self._next = self._next, None
                return self._become(*prepared) if prepared else [StageChanged(stage, {}, failed)]
            self._keep_draft(None)
            runner.reconfigure(payload, envelope)
            _note_unwanted(runner, self.spec.envelope, work)
        except BaseException as error:  # noqa: BLE001 - a payload can raise anything
            return [StageChanged(stage, {}, error_line(error))]
        self._payload, self.spec = payload, replace(self.spec, envelope=envelope)
        *told, taken = self._snapshot(runner, SnapshotStage(stage, work.known))
        assert isinstance(taken, StateSnapshotted)
        if self._unreadable is not None:
            return [*told, StageChanged(stage, {}, self._unreadable.error)]
        return [*told, StageChanged(stage, taken.state, None, taken.blocks)]

    def _run(self, runner: Runner, work: RunStage) -> RunResult:
        if self._unreadable is not None:
            return RunResult(failures=[self._unreadable], stopped=True)
        items = self.spec.cut(work.items)
        if (shard := self.spec.input.shard) and not (work.replays or work.spans or work.offer):
            items = shard.among(items)

        def run() -> RunResult:
            if work.pins:  # like on_start, indexing a large table may take longer than an event
                missed = WATCH.get().hook("on_start", self._lookups.advance, work.pins)
                self._late += map(self._failure, missed)
            if work.news is not None:
                return RunResult()
            if work.interception is not None:
                return runner.intercept(work.interception)
            if work.idle:
                return runner.idle()
            if work.end:
                return runner.end_all()
            told = work.spans, work.facts, work.only, work.cuts, work.counts, work.offer, work.floor
            context = RunContext(*told, fields=self.spec.fields, resend=work.resend)
            return runner.run(items, context)

        result, failed = self._attempt(lambda: self._lookups.checked(run))
        # What an aligned filter had taken in is no longer known: nothing after that would be right.
        result = result or RunResult(failures=failed, stopped=work.facts is not None)
        result.stopped |= self._unreadable is not None
        if self._replicas is not None:
            self._share(self._replicas, work.news, result)
        if self._late and not work.replays:
            result.failures += self._late
            self._late = []
        given, result.given = result.given or items, []
        if lost := [*result.failures, *result.late_samples]:
            result.rows = self._attempt(lambda: failed_rows(lost, given))[0] or []
        return result

    def _prepare(self, runner: Runner, work: ChangeFilter) -> str | None:
        """Load new code beside the filter, and give it a migrated copy of the state.

        Return the reason if that fails, else None. The running filter is not changed.
        """
        if self._unrestored and self.spec.successor is not None:
            return f"its state cannot be read: {self._unrestored}"
        self._keep_draft(work.envelope)
        draft, self._draft = self._draft, None
        new = self._successor(work.envelope) if draft is None else draft.executor
        new._states = self._states.fork()
        if draft is None and (failed := new.load().error) is not None:
            return f"its new code cannot be loaded: {failed}"
        try:
            migration = new._migration_from(self) if draft is None else draft.migration
            self._next = new, new._succeed(self, self._in_process(runner), migration, work)
        except BaseException as error:
            log.info("the state of channel %r was not migrated", self.spec.channel, exc_info=True)
            new.close()
            notes = "".join(
                f". {each}".removesuffix(".") for each in getattr(error, "__notes__", ())
            )
            return f"its state cannot be migrated: {error_line(error)}{users_line(error)}{notes}"
        return None

    def _donate(self, runner: Runner, work: ChangeFilter) -> StageChanged:
        """Make the state of the next version, which is to run at another stage."""
        failed = self._prepare(runner, work)
        prepared, self._next = self._next, None
        if prepared is None:
            return StageChanged(work.target, {}, failed)
        new, taken = prepared
        try:
            return StageChanged(work.target, taken.state, None, self._store.deliver(taken.blocks))
        except StateUnreadable as error:
            return StageChanged(work.target, {}, error_line(error))
        finally:
            new.close()

    def _divide(self, runner: Runner, work: ChangeFilter) -> StageChanged:
        """Make a new shard's state by dropping the other shards' keys. Nothing is migrated."""
        stage, shard = self.spec.id, self.spec.inherits
        assert isinstance(runner, FilterRunner) and shard is not None
        if self._unrestored:
            return StageChanged(stage, {}, f"its state cannot be read: {self._unrestored}")
        try:
            runner.keep_keys(shard)
            taken = self._states.take(runner.snapshot, set(work.known))
            return StageChanged(stage, taken.state, None, self._store.deliver(taken.blocks))
        except BaseException as error:
            log.info("the state of channel %r was not divided", self.spec.channel, exc_info=True)
            return StageChanged(stage, {}, f"its state cannot be divided: {error_line(error)}")

    def _successor(self, envelope: Envelope) -> Executor:
        spec = replace(self.spec, envelope=envelope, successor=None, proof="")
        return Executor(spec, self._unpack, self._engines, self._store)

    def _migration_from(self, old: Executor) -> Migration:
        """Return the migration from the code of `old` to this code. Raises what the new code
        raises."""
        before, after = old.spec.envelope, self.spec.envelope
        assert old._payload and before and self._payload and after
        self._payload.make()  # even if no instance is needed yet
        return Migration(old._payload, before, self._payload, after, old._stands_in)

    def _succeed(
        self, old: Executor, running: FilterRunner, migration: Migration, work: ChangeFilter
    ) -> Taken:
        """Take over the previous version's state. Return a snapshot, empty unless `work.saves`."""
        runner, before, after = self._runner, old.spec.envelope, self.spec.envelope
        assert runner is not None and not isinstance(runner, LogWriter | SinkWriter)
        assert before and self._payload and after
        payload = self._payload
        if self._replicas is not None and old._replicas is not None:
            self._replicas.take_over(old._replicas, migration.copied)
        elif old._replicas is not None:
            needs = f"{after.name} needs the shared objects of {before.name}"
            check(needs, Feature.UPGRADE, Feature.OTHER_SHARED_OBJECTS)

        def succeed() -> Taken:
            if not migration.needless:
                local = self._in_process(runner)
                local.succeed(running, migration)
                if migration.reset is not None:
                    local.rewind(migration.reset.to)
                if self.spec.inherits is not None:
                    local.keep_keys(self.spec.inherits)
                if local is not runner:
                    runner.restore(local.snapshot())
            if payload.values and not work.prepares:  # they replace what the state has
                runner.reconfigure(payload, after)
            _note_unwanted(runner, before, work)
            known = set(work.known)
            if not work.saves:
                return Taken({}, {})
            return self._states.take(runner.snapshot, known, is_awaited=True)

        return self._during(succeed)

    def _in_process(self, runner: Runner) -> FilterRunner:
        """Return the runner or, if its instances are elsewhere as on Spark, a local copy."""
        if isinstance(runner, FilterRunner):
            return runner
        assert self._payload is not None and self.spec.envelope is not None
        local = python_runner(self._payload, self.spec.envelope, self.spec)
        local.restore(runner.snapshot())
        return local

    def _become(self, new: Executor, taken: Taken) -> list[Answer]:
        """Continue with the code that was prepared."""
        try:
            blocks = self._store.deliver(taken.blocks)
        except StateUnreadable as error:
            new.close()
            return [StageChanged(self.spec.id, {}, error_line(error))]
        self.close()
        self.spec, self._payload, self._runner = new.spec, new._payload, new._runner
        self._replicas, self._states = new._replicas, new._states
        return [StageChanged(self.spec.id, taken.state, None, blocks)]

    def _share(self, replicas: Replicas, news: News | None, result: RunResult) -> None:
        """Apply `news` to the shared objects or, without news, add their updates to `result`.

        If that fails, the filter is stopped, since this replica no longer agrees with the others.
        """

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

    def _snapshot(self, runner: Runner, work: SnapshotStage) -> list[Answer]:
        """Take a snapshot. If that fails, answer with `StateFailed` and an empty snapshot."""

        def take() -> StateSnapshotted:
            taken = self._states.take(runner.snapshot, set(work.known), work.last)
            blocks = self._store.deliver(taken.blocks)
            about = taken.state, blocks, taken.divisible
            return StateSnapshotted(work.stage, *about, usage=taken.usage)

        answer, failed = (None, [self._unreadable]) if self._unreadable else self._attempt(take)
        return [*self._state_failed(failed), answer or StateSnapshotted(work.stage, {})]

    def _restore(self, runner: Runner, state: dict[str, State]) -> list[Answer]:
        store = self._store
        ahead = store.ahead.pop(self.spec.channel, Ahead())

        def give() -> Failure | None:
            try:
                self._states.give(runner.restore, state, store.get, ahead)
            except PayloadRefused as error:
                if self.spec.checkpoint is None:  # a move, which fails by this
                    raise
                return self._failure(error)
            return None

        refusal, failed = self._attempt(give)
        if self.spec.successor is not None and (why := refusal or next(iter(failed), None)):
            self._unrestored = why.error
            return [] if self._stands_in else self._restore_by_successor(state)
        if refusal is not None:  # to begin afresh would overwrite the checkpoint
            self.close()
            self._runner = None
            return [StateFailed(self.spec.id, (refusal,), refused=True)]
        return self._state_failed(failed)

    def _restore_by_successor(self, state: dict[str, State]) -> list[Answer]:
        """Restore a state with the new code, after the old code has failed to read it."""
        self._stands_in = True
        if self.load().error is not None or isinstance(self._runner, LogWriter | SinkWriter | None):
            return []
        self._unrestored = ""
        return self._restore(self._runner, state)

    def _log(self, log: LogWriter, work: Work) -> list[Answer]:
        """Append to a log, or read from it."""
        match work:
            case OpenLog(stage):
                return [LogOpened(stage, _opened(log, self.spec))]
            case AppendLog(stage, items, held):
                log.hold(held)
                try:
                    return [LogAppended(stage, log.append(items), nbytes=log.nbytes)]
                except BaseException as error:  # noqa: BLE001 - whatever a disk does
                    return [LogAppended(stage, 0, flatten(_of_the_log(error)))]
            case ReadLog(stage, flow):
                try:
                    return [log.read(work)]
                except BaseException as error:  # noqa: BLE001 - as above
                    return [LogRead(stage, flow, 0, error=flatten(_of_the_log(error)))]
        return []  # it has no state

    def _sink(self, sink: SinkWriter, work: Work) -> list[Answer]:
        """Write to a sink, or commit."""
        match work:
            case RunStage(stage, items):
                told = work.spans, work.offer, work.counts
                result = sink.finish() if work.end else sink.write(items, *told)
                result.written = sink.take_written()
                if result.failures and not result.rows:
                    result.rows = failed_rows(result.failures, items)
                return [WorkDone(stage, result)]
            case SnapshotStage(stage):
                sink.commit()
                if work.completes:
                    sink.complete()
                elif work.last:
                    sink.leave()
                return [StateSnapshotted(stage, {})]
        return []  # it has no state

    @property
    def sink(self) -> SinkWriter | None:
        return self._runner if isinstance(self._runner, SinkWriter) else None

    def close(self) -> None:
        self._keep_draft(None)
        if self._next is not None:
            self._next[0].close()
        if self._runner is not None:
            self._runner.close()
        self._store.scratch.sweep()

    def _attempt[T](self, action: Callable[[], T]) -> tuple[T | None, list[Failure]]:
        """Call `action`; return its result and no failures, or None and the failure that it raised.

        A runner handles the filter's own errors, so these are all other errors.
        """
        try:
            return action(), []
        except BaseException as error:  # even SystemExit must not end the thread
            log.exception("stage of channel %r failed", self.spec.channel)
            failure = self._failure(error)
            if isinstance(error, StateUnreadable):
                self._unreadable = failure
            return None, [failure]

    def _state_failed(self, failed: list[Failure]) -> list[Answer]:
        stops = self._unreadable is not None
        return [StateFailed(self.spec.id, tuple(failed), stops=stops)] if failed else []


def _keyed(runner: object) -> KeyedRunner | None:
    from activebroker.runners.aligned.keyed_consumer import AlignedKeyedRunner
    from activebroker.runners.keyed.runner import KeyedRunner

    found = runner.keyed if isinstance(runner, AlignedKeyedRunner) else runner
    return found if isinstance(found, KeyedRunner) else None


def _note_unwanted(runner: Runner, before: Envelope | None, work: ChangeFilter) -> None:
    from activebroker.runners.aligned.runner import AlignedRunner
    from activebroker.runners.partitioned.key_group import RowGroup

    if isinstance(runner, AlignedRunner) and before is not None:
        runner.note_unwanted(work.branches or {"": (before, work.envelope)})
    elif isinstance(runner, RowGroup) and runner.selection is not None:
        runner.selection.change(work.envelope, work.branches)


def _number(envelope: Envelope | None) -> int:
    return 0 if envelope is None else envelope.lineage.number


def _opened(log: LogWriter, spec: StageSpec) -> LogState:
    try:
        return log.open()
    except BaseException as error:  # noqa: BLE001 - whatever a disk does
        failure = flatten(_of_the_log(error))
    if spec.role.in_store:  # its readers wait
        return LogState(0, 0, {}, failure=failure)
    return log.readable(failure)


def _of_the_log(error: BaseException) -> ActiveBrokerError:
    return error if isinstance(error, ActiveBrokerError) else LogUnavailable(error_line(error))
