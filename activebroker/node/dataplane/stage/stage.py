"""A stage: an input order, an operator and an output policy, between an inlet and an outlet.

The role and the envelope choose these three. All else that happens at a stage is an *activity*, and
the scheduler says what may proceed. A stage takes nothing while its outlet is not ready.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from msgspec import structs

from activebroker.core.errors import Cause, FilterStopped, flatten
from activebroker.core.limits import FIRST_CREDIT_BYTES
from activebroker.core.streams import supplier_in
from activebroker.filters import Envelope, RunResult
from activebroker.filters.event_time.progress import events_in
from activebroker.matching import Chunk
from activebroker.node.dataplane.flow.inlet import InFlow, Inlet, supplier_of
from activebroker.node.dataplane.flow.outlet import Outlet
from activebroker.node.dataplane.flow.window import STEPS
from activebroker.node.dataplane.stage.activity import Task
from activebroker.node.dataplane.stage.batcher import Batcher
from activebroker.node.dataplane.stage.call_window import CallWindow
from activebroker.node.dataplane.stage.checkpointer import Checkpointer
from activebroker.node.dataplane.stage.counters import StageCounters
from activebroker.node.dataplane.stage.cut_commit import CutCommit
from activebroker.node.dataplane.stage.dead_letter_outbox import LetterOutbox, lost_in
from activebroker.node.dataplane.stage.dead_letter_replay import LetterReplay, as_published
from activebroker.node.dataplane.stage.filter_change import FilterChanger
from activebroker.node.dataplane.stage.handover import Handover
from activebroker.node.dataplane.stage.hooks import InterceptHooks
from activebroker.node.dataplane.stage.inbox import Inbox, Item, size_of
from activebroker.node.dataplane.stage.input_order import InputOrder
from activebroker.node.dataplane.stage.operators import operator_for
from activebroker.node.dataplane.stage.output_commit import OutputCommit
from activebroker.node.dataplane.stage.output_policy import OutputPolicy
from activebroker.node.dataplane.stage.pace import WORK_BYTES, WORK_SECONDS, Pace
from activebroker.node.dataplane.stage.piece import Piece
from activebroker.node.dataplane.stage.scheduler import Scheduler
from activebroker.node.dataplane.stage.shared_replica import Replica
from activebroker.node.dataplane.stage.states import BUSY, StageState
from activebroker.node.dataplane.stage.switch_marks import SwitchMarks
from activebroker.node.dataplane.stage.termination import Termination, Then
from activebroker.node.dataplane.stage.watermarks import RecordedOrder, TimeOrder
from activebroker.node.effects import Effect, RunStage, SnapshotStage
from activebroker.protocol.flows import FlowEnded, Mark, StreamEnded
from activebroker.protocol.roles import RelayRole
from activebroker.protocol.specs import NOWHERE, Offset, Offsets
from activebroker.protocol.stage_spec import StageSpec
from activebroker.protocol.totals import Counts
from derivation.protocol import Error, State


class Stage:
    def __init__(self, spec: StageSpec, inlet: Inlet, outlet: Outlet) -> None:
        self.spec, self.inlet, self.outlet = spec, inlet, outlet
        self.inbox = inbox = Inbox(spec.input.sequenced)
        self.scheduler = Scheduler(outlet)
        self.checkpointer = checkpointer = Checkpointer(spec, inlet, outlet)
        self.order = InputOrder()
        self.operator = operator_for(spec)
        self.output = OutputPolicy(checkpointer, outlet)
        if self.operator.cuts is not None:
            self.output = CutCommit(checkpointer, outlet, self.operator.cuts)
        self.handover = Handover(inlet, inbox, outlet, checkpointer)
        self.changer = FilterChanger(inlet, inbox, outlet, checkpointer, self.scheduler)
        self.replay = LetterReplay(spec, checkpointer, outlet)
        self.outbox = LetterOutbox(spec)
        self.marks = SwitchMarks(spec.id, spec.input.gated)
        self.termination = Termination()
        self.calls = CallWindow(inbox)
        self.hooks: InterceptHooks | None = None
        self.batcher: Batcher | None = None
        self.replica: Replica | None = None
        is_relay = isinstance(spec.role, RelayRole)  # and so not among the channel's filters
        self.counters = StageCounters(Counts() if is_relay else outlet.totals)
        self._pace = Pace(self.operator.has_fixed_time, self.operator.growth)
        self._piece = Piece()  # the work in hand
        if spec.envelope is not None:
            self._equip(spec.envelope)
        self._register()
        if spec.checkpoint is not None:
            self.handover.take_over(spec.checkpoint.inputs, spec.checkpoint.outputs)

    def _equip(self, envelope: Envelope) -> None:
        """Add what its filter needs. A later version needs no less, but may have other hooks."""
        spec, outlet, operator = self.spec, self.outlet, self.operator
        outlet.in_step, outlet.left_step = spec.sequenced, spec.sequenced and not envelope.in_step
        hooks, checkpointer = envelope.intercepts, self.checkpointer
        if self.hooks is None or self.hooks.names != hooks:
            horizon = spec.horizon if self.hooks is None else self.hooks.horizon
            self.hooks = InterceptHooks(hooks, horizon, outlet, checkpointer) if hooks else None
        if envelope.shares and self.replica is None:
            self.replica = Replica(spec.id, envelope.shares == "by lease")
        self.batcher = Batcher(operator.batches, self.inbox) if operator.batches else None
        self._pace.has_fixed_time = operator.has_fixed_time
        self.order.changed(envelope)
        if (operator.aligns or operator.merges) and not isinstance(self.order, TimeOrder):
            kind = TimeOrder if operator.aligns else RecordedOrder
            self.order = kind(spec, checkpointer, self.inbox, is_upgrade=self.state in BUSY)
        # No flush could tell when a recovered filter has read a log as far as it had before.
        if operator.commits or (operator.aligns and spec.input.logged and operator.cuts is None):
            commit = self.replay.commit or OutputCommit(checkpointer, outlet, None)
            self.output = self.replay.commit = commit
            commit.replica = self.replica

    def _register(self) -> None:
        self.scheduler.register(
            *(self.inbox, self.checkpointer, self.order, self.output, self.handover, self.changer),
            *(self.hooks, self.replay, self.outbox, self.marks, self.termination, self.batcher),
            self.calls,
        )

    # --- how it stands ------------------------------------------------------------------------

    @property
    def state(self) -> StageState:
        return self.scheduler.state

    @property
    def busy(self) -> bool:
        """Whether something that has arrived has not gone through the filter yet."""
        waits = not (self.outlet.ended or self.scheduler.allows(Task.DRAIN))
        return self.state in BUSY or bool(self.inbox) or waits

    @property
    def rests(self) -> bool:
        """Whether it has nothing to do until something comes."""
        return self.scheduler.allows(Task.REST)

    @property
    def is_transparent(self) -> bool:
        """Whether a batch that the predicate has decided would go straight to the outlet, and have
        no other consequence."""
        passes = self.operator.exact and not self.operator.prefix and self.outlet.only_passes_on
        return passes and self.rests and self.scheduler.allows(Task.BYPASS)

    def works_on(self, supplier: str, upto: Offset) -> bool:
        """Whether events of a supplier up to an offset are here, or their output has not left."""
        items = (item for _, item in self.inbox.items if not isinstance(item, Mark))
        first = next((item for item in items if supplier_of(item) == supplier), None)
        begun = supplier in self._piece.upto or (first is not None and first.upto <= upto)
        behind = begun and self.checkpointer.inputs.get(supplier, NOWHERE) < upto
        return not self.outlet.ended and (behind or not self.scheduler.allows(Task.SETTLE))

    def waiting(self) -> list[Chunk]:
        """The batches that have arrived and wait: for the filter, or for flows that come first."""
        held = (item for flow in self.inlet.flows.values() for item in flow.held)
        return [*self.inbox.chunks(), *(item for item in held if isinstance(item, Chunk))]

    @property
    def window(self) -> float:
        """The bytes that an elastic flow should hold for it: its share of a few pieces of work."""
        if self.calls.nbytes:
            return self.calls.nbytes
        if not (self.operator.exact or self._pace.is_known):
            return FIRST_CREDIT_BYTES
        piece = self.outlet.room if self.operator.exact else self._pace.limit(self.outlet.room)
        return STEPS * piece / max(1, min(len(self.inlet.flows), len(self.inbox)))

    def validate(self) -> None:
        """Raise AssertionError if the stage's data do not fit its state."""
        state, change = self.scheduler.state, self.changer.change
        assert not self._piece.items or state is StageState.WORKING
        assert state is not StageState.ENDED or self.outlet.ended
        if state in (StageState.CHANGING, StageState.HOLDING):
            assert change is not None and change.outcome is None

    # --- input --------------------------------------------------------------------------------

    def put(self, free: list[tuple[InFlow, Item | Mark | FlowEnded]]) -> None:
        """Take what the inlet lets through."""
        self.inbox.is_quiet = False
        for flow, item in free:
            if isinstance(item, Mark):
                if item.supplier is not None:
                    self.marks.arrived(item, self.checkpointer.inputs)
                    self.inbox.items.append((flow, item))
            elif not isinstance(item, FlowEnded):
                flow.unpaid += size_of(item)
                if self.marks.drops(supplier := supplier_of(item)):
                    self.inbox.give_back(flow, item)
                    self.checkpointer.covered({supplier: item.upto}, size_of(item))
                    self.checkpointer.urge()
                else:
                    self.inbox.items.append((flow, item))
                    self.order.heard((supplier,))

    def bypassed(self, upto: Offsets, events: int, nbytes: int) -> None:
        """Batches have gone past it to the subscribers: see `is_transparent`."""
        self.inbox.is_quiet = False
        self.counters.took(events)
        self.inlet.received.update(upto)
        self.checkpointer.covered(upto, nbytes)
        self.outlet.advance(upto, events, nbytes)

    def passed_over(self, suppliers: Iterable[str]) -> None:
        """The inlet has dropped events that these suppliers publish again. They retain them until a
        checkpoint covers them, and may send nothing more before that."""
        busy, since = self._piece.upto | self.inbox.upto, self.inlet.since
        self.checkpointer.go_past({n: since[n] for n in suppliers if n in since and n not in busy})
        self.checkpointer.urge()

    def hurry(self, held: Offsets) -> None:
        """Take a checkpoint as soon as the filter has had what is here, and what is `held`."""
        self.checkpointer.hurry(self._piece.upto | self.inbox.upto | held)
        if self.batcher is not None:
            self.batcher.hurry()

    # --- work ---------------------------------------------------------------------------------

    def start(self) -> None:
        """The filter is loaded, and may begin."""
        if self.state is StageState.LOADING:
            self.scheduler.enter(StageState.IDLE)
            if self.replica is not None:
                self.replica.start()

    def pump(self, beside: Collection[str] = ()) -> Effect | None:
        """Continue as far as possible; return what the driver has to do, if anything.

        `beside` are the suppliers at this node, the only ones that feed a filter at its suppliers.
        Only a change of the filter needs them.
        """
        scheduler, state = self.scheduler, self.scheduler.state
        if (last := self.marks.take_last(self.inlet)) is not None:
            self.inbox.items.append((None, last))
        if state in BUSY or state is StageState.LOADING:
            return None
        if self.outlet.ended:
            return self._after_end()
        if state is StageState.PREPARED:
            return self.changer.complete()
        if work := self._release() or scheduler.start(self.handover):
            return work
        if state is StageState.HOLDING:
            return None
        self.order.save()
        return scheduler.start() or self._checkpoint() or self._take(beside)

    def idle(self) -> Effect | None:
        """It is time for the idle hook, unless something has arrived since the timer was set."""
        is_due, self.inbox.is_quiet = self.inbox.is_quiet and self.spec.successor is None, True
        if not (is_due and self.scheduler.allows(Task.IDLE_HOOK) and self._may_run()):
            return None
        self.scheduler.enter(StageState.IDLING)
        return RunStage(self.spec.id, idle=True)

    def _release(self) -> Effect | None:
        """Emit the output that may leave; then have news of shared objects merged."""
        output = self.output
        if not output.commits and (replay := self.scheduler.start(self.replay)):
            return replay  # one checkpoint does for all runs
        if self.replay.has_output:
            output.emit(self.replay.release())
        if not (output.commits or output.unsent) or self.state is StageState.HOLDING:
            return None
        output.emit(output.release())
        if self.replica is None or (news := self.replica.take_news()) is None:
            return None
        self.scheduler.enter(StageState.MERGING)
        return RunStage(self.spec.id, news=news)

    def _checkpoint(self) -> SnapshotStage | None:
        """Take a checkpoint, if one is due."""
        # Subscribers have waited during a hand-over: one piece of work goes before a snapshot.
        resumes, self.handover.resumes = self.handover.resumes, False
        is_due = self.checkpointer.due and self.scheduler.allows(Task.CHECKPOINT)
        if is_due and not (resumes and self.inbox) and not self._ends_next():
            self.checkpointer.begin()
            if not self.operator.stateless and not self.checkpointer.fails:
                self.scheduler.enter(StageState.SNAPSHOTTING)
                return SnapshotStage(self.spec.id, self.checkpointer.blocks)
            self._save({})
        return None

    def _ends_next(self) -> bool:
        """Whether the end of a stream can be taken now. Each asks for a checkpoint of all other
        streams, so one has to do for thousands of partitions that end together."""
        is_next = self.scheduler.allows(Task.DEFER) and self._next()
        return is_next and isinstance(self.inbox.items[0][1], StreamEnded)

    def _save(self, state: dict[str, State], change: int = 0) -> None:
        held, checkpointer = self.replay.commit or self.replay.output, self.checkpointer
        checkpointer.taken(state, change, None if held is None else held.to_save)
        checkpointer.replayed, self.outbox.urgent = self.replay.outcome, True
        checkpointer.updates = () if self.replica is None else tuple(self.replica.unconfirmed)

    def _take(self, beside: Collection[str]) -> Effect | None:
        """Pass on what needs no run, until the filter has to run or to change."""
        inbox, outlet, operator = self.inbox, self.outlet, self.operator
        if not self.scheduler.allows(Task.EVENTS):
            return None
        if self.order.due:
            return self._work(takes=False) if outlet.ready and self._may_run() else None
        while (change := self.changer.start(beside)) is None and self._next():
            if not (outlet.ready or self.calls.is_under_way):
                break
            _, item = inbox.items[0]
            if isinstance(item, Mark):
                if self.order.flush():  # its subscribers take nothing after the mark
                    return self._take(beside) if self.order.due else None
                inbox.items.popleft()
                outlet.mark(item)
            elif not operator.passes(item):
                return self._work() if self._may_run() else None
            elif operator.exact and self.output.commits and self.checkpointer.in_use:
                self._commit_passing()
                return self.pump(beside)  # which takes the checkpoint, and then waits for it
            else:
                self.output.emit(operator.passed(self._pass(outlet.room)))
        if inbox.skipped and not inbox and change is None:
            self.checkpointer.go_past(inbox.skipped)
            inbox.skipped = {}
        return change or self._finish()

    def _next(self) -> bool:
        return self.inbox.has_new()

    def _may_run(self) -> bool:
        """Called last of all tests, since it asks for the lease of shared objects."""
        return self.replica is None or self.replica.may_run()

    def _pass(self, nbytes: float) -> Item:
        """Take the next item, or about so much of it, as done without a run."""
        flow, item = self.inbox.take(nbytes)
        assert not isinstance(item, Mark)
        if isinstance(item, Chunk):
            self.counters.took(events_in(item.batch))
            self.inbox.give_back(flow, item)
        self.checkpointer.covered({supplier_of(item): item.upto}, size_of(item))
        return item

    def _commit_passing(self) -> None:
        """Take the next items that need no run, up to a bound, as the output of one checkpoint."""
        room = min(WORK_BYTES, max(1, self.outlet.room))
        while room > 0 and self._next():
            if isinstance(item := self.inbox.items[0][1], Mark) or not self.operator.passes(item):
                break
            self.output.made(self.operator.passed(taken := self._pass(room)), None)
            room -= size_of(taken)

    def _work(self, takes: bool = True) -> Effect:
        """The next items that need a run, up to a bound; none, unless it `takes` any."""
        self.scheduler.enter(StageState.WORKING)  # first, so that the stage is `busy` throughout
        piece, limit = self._piece, max(1, self.calls.nbytes or self._pace.limit(self.outlet.room))
        limit = min(limit, self.operator.most_bytes)
        events = 0 if self.batcher is None else self.batcher.events_for(limit)
        owed = piece.fill(self.inbox, limit, self.operator.passes, events) if takes else []
        offer = None
        if self.operator.calls and piece.items:
            waits = self.scheduler.has_due_job or self.changer.is_under_way or not self.outlet.ready
            offer = self.calls.offer(piece, waits)
        else:
            self._count(piece)
            self.inbox.give_back_over(owed, seconds := self._pace.seconds_for(piece.nbytes))
            if seconds < 2 * WORK_SECONDS:
                self.inbox.pay_all()
        items = (
            as_published(each.batch) if isinstance(each, Chunk) else supplier_in(each.supplier)
            for each in piece.items
        )
        return RunStage(
            self.spec.id,
            tuple(items),
            large=bool(self.checkpointer.blocks),
            spans=self.operator.spans(piece),
            facts=self.order.facts(piece),
            cuts=self.output.cuts_to_repeat(),
            counts=self.operator.counts(piece),
            offer=offer,
        )

    def _count(self, piece: Piece) -> None:
        for chunk in (each for each in piece.items if isinstance(each, Chunk)):
            self.counters.took(events_in(chunk.batch), in_python=True)
            if self.hooks is not None:
                self.hooks.saw(chunk)

    # --- the driver's answers -----------------------------------------------------------------

    def done(self, result: RunResult, cpu_seconds: float = 0.0, seconds: float = 0.0) -> None:
        """The driver has run the work, in so many `seconds`: emit the result."""
        if self.calls.offered is not None:
            self._piece = self.calls.take(result.uptake)
            self._count(self._piece)
        piece, state, checkpointer = self._piece, self.scheduler.state, self.checkpointer
        self.counters.ran(result, cpu_seconds)
        result = self._note_failures(result)
        made = self.operator.made(result, piece, checkpointer.inputs)
        if state is StageState.ENDING and not self.operator.reorders:
            made = [item for item in made if not self._is_outdated(item)]
        self.inbox.pay_all()
        if piece.nbytes and result.uptake is None:
            self._pace.measure(piece.events, piece.nbytes, sum(map(size_of, made)), seconds)
        for name, at in self.operator.begins(piece).items():
            self.outlet.offsets[name] = max(at, self.outlet.offsets.get(name, NOWHERE))
        self.output.note_cuts(made, result.cuts)
        self.output.made(made, result.update)
        checkpointer.covered(piece.upto, piece.nbytes)
        self._piece = Piece()
        if state is StageState.IDLING:
            checkpointer.urge()  # what an idle hook does is no function of the input
        if result.changed:
            checkpointer.commit()
        if self.replica is not None and state is StageState.MERGING:
            self.replica.merged(result.base)
        if result.stopped:
            why, channel = result.failures[-1].error, self.spec.channel
            stopped = FilterStopped(why, cause=Cause.FILTER_FAILED, channel=channel, error=why)
            self._end(finished=True, error=flatten(stopped))
        elif state is StageState.ENDING and self.scheduler.allows(Task.SETTLE):
            self._end(finished=True, error=self.inlet.failure)
        else:
            if state is StageState.ENDING:
                self.termination.then = Then.END
            self.scheduler.enter(StageState.IDLE)

    def _note_failures(self, result: RunResult) -> RunResult:
        """Post and count the failures of a run. Returns its result, without what a replay keeps."""
        lost, unnamed = lost_in(result), result.late - len(result.late_samples)
        if self.replay.in_hand is not None:
            lost = self.replay.done(result, lost)
            result = RunResult(failures=result.failures, stopped=result.stopped)
        before, taken = self.order.done(result) or (self.checkpointer.inputs, self._piece.upto)
        if lost or unnamed:
            self.outbox.add(lost, unnamed, before, taken if self.checkpointer.recovers else {})
            self.counters.lost(len(lost) + unnamed, result.late)
        return result

    def _is_outdated(self, item: Item) -> bool:
        """Whether output of the end hook is lost; then it is counted."""
        if not (isinstance(item, Chunk) and self.termination.lags(self.outlet, supplier_of(item))):
            return False
        self.counters.lost(item.batch.num_rows)
        return True

    def snapshot_taken(self, state: dict[str, State]) -> None:
        """The driver has taken a snapshot for a checkpoint."""
        self.scheduler.enter(StageState.IDLE)
        self._save(state)

    def changed(self, state: dict[str, State], error: str | None) -> bool:
        """The driver has changed the filter, and this is its state; or has prepared that. Returns
        whether the filter is another one now."""
        if (change := self.changer.answered(error)) is None:
            return False
        assert change.envelope is not None
        self.spec = structs.replace(self.spec, envelope=change.envelope)
        self.operator, self.calls = operator_for(self.spec), CallWindow(self.inbox)
        self._equip(change.envelope)
        self._register()
        if self.checkpointer.recovers:
            self.scheduler.enter(StageState.HOLDING)
            self.checkpointer.begin()
            self._save(state, change.id)
        else:
            self.scheduler.enter(StageState.IDLE)
            change.outcome = True
        return True

    # --- the end ------------------------------------------------------------------------------

    def leave_when_empty(self) -> None:
        """Nothing will feed the stage any more: end it when it is empty, but not its channel."""
        self.termination.then = Then.LEAVE

    def wind_up(self) -> None:
        """End all flows, but not the channel, when all that is on its way has been filtered."""
        if not self.termination.is_planned:
            self.termination.then = Then.WIND_UP
        if self.state in (StageState.PREPARING, StageState.PREPARED):
            self.changer.cancel(0)
        if not self.checkpointer.recovers:
            self.output.give_up_home()

    def _finish(self) -> Effect | None:
        """End the stage, if nothing is left to filter and nothing will come."""
        inlet, then = self.inlet, self.termination.then
        is_complete = inlet.complete or inlet.error
        if (then is Then.CONTINUE and not is_complete) or not self.scheduler.allows(Task.END):
            return None
        if then is Then.END:
            self._end(finished=True, error=inlet.failure)
        elif then is Then.LEAVE:
            # If the supplier was lost, the directory may still count on these flows.
            self._end(finished=True, error=inlet.error, retains=True)
        elif then is Then.WIND_UP and inlet.quiet:
            self._end(retains=True)
        elif is_complete and self.outlet.ready:
            # After a failure no end hook runs: the filter has not seen all events.
            if self.operator.exact or not (inlet.failure is None or self.operator.always_ends):
                self._end(finished=True, error=inlet.failure)
            elif self._may_run():
                if self.order.close():
                    return self._work(takes=False)  # in pieces, before the end
                self.scheduler.enter(StageState.ENDING)
                return RunStage(self.spec.id, end=True)
        return None

    def _end(
        self, finished: bool = False, error: Error | None = None, retains: bool = False
    ) -> None:
        if not self.outlet.ended:  # a filter that was stopped may have output that waits
            self.output.emit([*self.output.unsent, *self.replay.give_up()])
        self.outlet.end(finished=finished, error=error, retains=retains)
        self.scheduler.enter(StageState.ENDED)

    def _after_end(self) -> Effect | None:
        """Nothing blocks a move now, which takes the reason for the end along."""
        if self.handover.is_due:
            self.scheduler.enter(StageState.CAPTURING)
            return self.handover.work()
        self.scheduler.enter(StageState.ENDED)
        self.inbox.discard()
        if self.changer.change is not None:
            self.changer.change.outcome = False
        return None
