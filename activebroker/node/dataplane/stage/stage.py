"""A stage: a filter at a place, between an inlet and an outlet.

It takes what the inlet lets through, runs the filter, and emits the result to its outlet. If the
predicate alone decides, it passes batches on untouched. It takes nothing while its outlet is not
ready.

A stage is a machine. Its state says what the driver does for it at the moment, which is one thing
at a time, and what the stage does next.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from msgspec import structs

from activebroker.core.errors import Cause, FilterStopped, flatten
from activebroker.core.limits import FIRST_CREDIT_BYTES
from activebroker.core.streams import MERGED, suffix_of, supplier_in
from activebroker.events import Batch
from activebroker.filters import Envelope, RunResult
from activebroker.filters.event_time.progress import events_in, is_progress
from activebroker.filters.partitioned.parcels import group_prefix
from activebroker.filters.partitioned.part import MERGER, PARTITIONER
from activebroker.filters.shared import Update
from activebroker.matching import COUNTED, Chunk
from activebroker.node.dataplane.flow.inlet import InFlow, Inlet, offsets_after, supplier_of
from activebroker.node.dataplane.flow.outlet import Outlet
from activebroker.node.dataplane.flow.window import STEPS
from activebroker.node.dataplane.stage.checkpointer import Checkpointer
from activebroker.node.dataplane.stage.dead_letter_outbox import LetterOutbox, lost_in
from activebroker.node.dataplane.stage.dead_letter_replay import LetterReplay, as_published
from activebroker.node.dataplane.stage.hooks import InterceptHooks
from activebroker.node.dataplane.stage.inbox import Inbox, Item, size_of
from activebroker.node.dataplane.stage.output_commit import OutputCommit
from activebroker.node.dataplane.stage.pace import WORK_BYTES, WORK_SECONDS, Pace
from activebroker.node.dataplane.stage.parameter_change import FilterChange
from activebroker.node.dataplane.stage.shared_replica import Replica
from activebroker.node.dataplane.stage.states import BUSY, NEXT, StageState, Then
from activebroker.node.dataplane.stage.switch_marks import SwitchMarks
from activebroker.node.dataplane.stage.watermarks import WatermarkMonitor
from activebroker.node.effects import (
    ChangeFilter,
    Effect,
    RunStage,
    SnapshotStage,
)
from activebroker.protocol.flows import FlowEnded, Mark, StreamEnded
from activebroker.protocol.letters import Replayed
from activebroker.protocol.roles import (
    BranchRole,
    LogRole,
    PartRole,
    SinkRole,
)
from activebroker.protocol.specs import NOWHERE, Offset, Offsets, later
from activebroker.protocol.stage_spec import StageSpec
from activebroker.protocol.status import Usage
from activebroker.protocol.totals import Counts
from derivation.protocol import Error, State


class Stage:
    def __init__(self, spec: StageSpec, inlet: Inlet, outlet: Outlet) -> None:
        self.spec = spec
        self._part = spec.role.part if isinstance(spec.role, PartRole) else None
        self._is_sink = isinstance(spec.role, SinkRole)
        self.prefix = spec.role.prefix if isinstance(spec.role, BranchRole) else ""
        if self._part is not None and self._part.role not in (MERGER, PARTITIONER):
            self.prefix = group_prefix(self._part.number)
        self.inlet = inlet
        self.outlet = outlet
        self.inbox = Inbox(spec.input.sequenced)
        self.state = StageState.LOADING
        self.moving = False  # a move of it is under way: it stays until that has ended
        self.lost_events = 0
        self.late_events = 0  # of these, those that came later than the filter allows
        self.keys = 0  # that the filter has instances for
        self.taken_events = 0
        self.python_events = 0
        self.cpu_seconds = self.cpu_in_hand = 0.0
        self.totals = Counts() if spec.envelope is None else outlet.totals  # a relay is no filter
        self.unsaved_since: float | None = None  # when its last checkpoint began to be behind
        self.usage: Usage | None = None
        self.reached: Offsets = {}  # by its output at an earlier place; told when it is closed
        self.skipped: Offsets = {}  # by a log, after what is in the inbox
        self._captures = False  # a move waits for its state
        self._resumes = False  # it was handed over, and has not gone on yet
        self._then = Then.GO_ON
        self._quiet = False  # nothing has arrived since the idle timer was set
        self._stream_ended: StreamEnded | None = None  # at the end of the work in hand
        self._in_hand: Offsets = {}  # how far the filter has come after the work in hand
        self._bytes_in_hand = self._events_in_hand = 0
        self._pace = Pace(has_fixed_time=spec.engine == "spark" or self._is_sink)
        self.changing: FilterChange | None = None
        self._begun_change: FilterChange | None = None  # on which the driver works
        self._last_change = 0
        self.marking = SwitchMarks(spec.id, spec.input.gated)
        self.checkpointer = Checkpointer(spec, inlet, outlet)
        self.intercepting: InterceptHooks | None = None
        self.aligning: WatermarkMonitor | None = None
        self.replica: Replica | None = None
        self.committing: OutputCommit | None = None
        self.replaying = LetterReplay(spec, self.checkpointer, outlet)
        if spec.envelope is not None:
            self._equip(spec.envelope)
        self.updates: tuple[Update, ...] = ()  # that go with the checkpoint under way
        self.replayed: Replayed | None = None  # as does this
        self.posting = LetterOutbox(spec)
        if spec.checkpoint is not None:
            self.take_over(spec.checkpoint.inputs, spec.checkpoint.outputs)

    def _equip(self, envelope: Envelope) -> None:
        """Add what its filter needs. A later version needs no less, but may have other hooks."""
        spec, outlet, hooks = self.spec, self.outlet, envelope.intercepts
        outlet.in_step, outlet.left_step = spec.sequenced, spec.sequenced and not envelope.in_step
        if self.intercepting is None or self.intercepting.hooks != hooks:
            horizon = spec.horizon if self.intercepting is None else self.intercepting.horizon
            self.intercepting = InterceptHooks(hooks, horizon, outlet) if hooks else None
        if envelope.shares and self.replica is None:
            self.replica = Replica(spec.id, envelope.shares == "by lease")
            if self.committing is not None:
                self.committing.replica = self.replica
        commits = envelope.commits if self._part is None else self._part.commits(envelope.commits)
        aligns = envelope.alignment is not None and (
            not self._part or self._part.role == PARTITIONER
        )
        # No flush could tell when a recovered filter has read a log as far as it had before.
        commits |= aligns and spec.input.logged
        if self.aligning is not None:
            self.aligning.changed()
        elif aligns:
            # One that is upgraded to be aligned learns its suppliers as a recovered one does.
            replays = (spec.input.repeats and not spec.input.logged) or self.state in BUSY
            self.aligning = WatermarkMonitor(spec, self.checkpointer, replays and envelope.shared)
        if commits and self.committing is None:
            self.committing = OutputCommit(self.checkpointer, outlet, self.replica)
            self.replaying.committing = self.committing

    def take_over(self, inputs: Offsets, outputs: Offsets) -> None:
        """Continue from where another place has come to."""
        self.inbox.had.update(inputs)
        self.checkpointer.inputs.update(inputs)
        self.outlet.offsets.update(outputs)
        self.inlet.received.update(inputs)
        self.checkpointer.repeat()

    @property
    def busy(self) -> bool:
        """Whether something that has arrived has not gone through the filter yet."""
        waits = not self.settled or (self.aligning is not None and self.aligning.busy)
        return self.state in BUSY or bool(self.inbox) or (waits and not self.outlet.ended)

    @property
    def rests(self) -> bool:
        """Whether it has nothing to do until something comes."""
        return (
            self.state is StageState.IDLE
            and self._then is Then.GO_ON
            and self.checkpointer.rests
            and not (self.inbox or self.changing or self.outlet.ended)
            and not (self.intercepting or self.committing or self.posting or self.replaying.waits)
        )

    @property
    def settled(self) -> bool:
        """Whether nothing that the filter has made is held back."""
        return self.replaying.settled and (self.committing is None or self.committing.settled)

    @property
    def intercepted(self) -> bool:
        """Whether intercept hooks run, or what they did is being saved."""
        return self.state is StageState.INTERCEPTING or self.checkpointer.holds

    def works_on(self, supplier: str, upto: Offset) -> bool:
        """Whether events of a supplier up to an offset are here, or their output has not left."""
        items = (item for _, item in self.inbox.items if not isinstance(item, Mark))
        first = next((item for item in items if supplier_of(item) == supplier), None)
        begun = supplier in self._in_hand or (first is not None and first.upto <= upto)
        behind = self.checkpointer.inputs.get(supplier, NOWHERE) < upto
        return not self.outlet.ended and ((begun and behind) or not self.settled)

    def waiting(self) -> list[Chunk]:
        """The batches that have arrived and wait: for the filter, or for flows that come first."""
        held = (item for flow in self.inlet.flows.values() for item in flow.held)
        return [*self.inbox.chunks(), *(item for item in held if isinstance(item, Chunk))]

    def held(self) -> tuple[int, int]:
        """How many events and bytes are `waiting`."""
        chunks = self.waiting()
        return sum(each.batch.num_rows for each in chunks), sum(each.nbytes for each in chunks)

    @property
    def queue_length(self) -> int:
        """Events that wait for the filter."""
        return sum(chunk.batch.num_rows for chunk in self.inbox.chunks())

    @property
    def window(self) -> float:
        """The bytes that an elastic flow should hold for it: its share of a few pieces of work."""
        if not (self.exact or self._pace.is_known):
            return FIRST_CREDIT_BYTES
        piece = self.outlet.room if self.exact else self._pace.limit(self.outlet.room)
        return STEPS * piece / max(1, min(len(self.inlet.flows), len(self.inbox)))

    @property
    def exact(self) -> bool:
        """Whether the predicate alone decides, so that the filter need not run."""
        return self.spec.envelope is None or (self.spec.envelope.exact and not self._is_sink)

    @property
    def stateless(self) -> bool:
        """Whether it has no state: its filter is exact, and keeps none of an earlier version."""
        return self.exact and not (self.spec.envelope and self.spec.envelope.lineage.carries)

    @property
    def sequences(self) -> bool:
        """Whether it is a sequencer: it runs no filter, and saves all before it passes it on."""
        return self.committing is not None and self.exact

    def put(self, free: list[tuple[InFlow, Item | Mark | FlowEnded]]) -> None:
        """Take what the inlet lets through."""
        self._quiet = False
        for flow, item in free:
            if isinstance(item, Mark):
                if item.supplier is not None:
                    self.marking.arrived(item, self.checkpointer.inputs)
                    self.inbox.items.append((flow, item))
            elif isinstance(item, FlowEnded):
                continue
            elif self.marking.gated and self.marking.drops(supplier_of(item)):
                flow.unpaid += size_of(item)
                self.inbox.give_back(flow, item)
                self.checkpointer.covered(offsets_after([item]), size_of(item))
                self.checkpointer.urge()
            else:
                flow.unpaid += size_of(item)
                self.inbox.items.append((flow, item))
                if self.aligning is not None:
                    self.aligning.heard([supplier_of(item)])

    @property
    def is_transparent(self) -> bool:
        """Whether a batch that the predicate has decided would go straight to the outlet, and have
        no other consequence."""
        if not (self.exact and self.rests) or self.prefix or self.checkpointer.recovers:
            return False
        if self.moving or self._captures or self.marking.gated or self.inbox.had:
            return False
        return self.outlet.only_passes_on

    def bypassed(self, upto: Offsets, events: int, nbytes: int) -> None:
        """Such batches have gone to the subscribers."""
        self._quiet = False
        self._count_taken(events)
        self.inlet.received.update(upto)
        self.checkpointer.covered(upto, nbytes)
        self.outlet.advance(upto, events, nbytes)

    def passed_over(self, suppliers: Iterable[str]) -> None:
        """The inlet has dropped events that these suppliers publish again. They retain them until a
        checkpoint covers them, and may send nothing more before that."""
        busy = {*self._in_hand, *offsets_after(item for _, item in self.inbox.items)}
        since = self.inlet.since
        began = {name: since[name] for name in suppliers if name in since and name not in busy}
        if not isinstance(self.spec.role, LogRole):  # a log covers only what it has stored
            self._go_past(began)
        self.checkpointer.urge()

    def put_first(self, items: list[Item]) -> None:
        """Take the buffer of the old place, which comes before all that the new flows brought."""
        self._resumes = True
        upto = offsets_after(items)
        self.inbox.had.update(upto)
        self.inlet.took(upto)
        self.inbox.items.extendleft((None, item) for item in reversed(items))

    def cover_first(self, buffer: Iterable[Item]) -> None:
        """It has moved to its suppliers, where its first checkpoint ends all retention. That has to
        cover the buffer of suppliers that are not here: their names may open again elsewhere."""
        here = {flow.supplier for flow in self.inlet.flows.values()}
        if self.committing is None:  # else all of its output would wait for the last of these items
            self.checkpointer.first(offsets_after(e for e in buffer if supplier_of(e) not in here))

    def begin_to_recover(self, sources: Mapping[int, Outlet]) -> None:
        """Let these sources, by flow, retain its backlog and all later events. Its first checkpoint
        has to cover the events that are only here, such as those from sources that have ended."""
        only_here: Offsets = {}
        retained: set[int] = set()
        for flow_id, outlet in sources.items():
            flow = self.inlet.flows[flow_id]
            is_own = outlet.supplier is not None and outlet.begins is None
            backlog = self.inbox.backlog_of(flow, outlet.stream if is_own else None)
            backlog += (each for each in flow.held if isinstance(each, Chunk | StreamEnded))
            if sent := outlet.retain(self.spec.channel, backlog):
                only_here.update(sent)
            else:
                retained.update(map(id, backlog))
        others = offsets_after(item for _, item in self.inbox.items if id(item) not in retained)
        self.checkpointer.begin_to_recover(later(only_here, others))

    def hurry(self, held: Offsets) -> None:
        """Take a checkpoint as soon as the filter has had what is here, and what is `held`."""
        waiting = offsets_after(item for _, item in self.inbox.items)
        self.checkpointer.hurry(self._in_hand | waiting | held)

    def start(self) -> None:
        """The filter is loaded, and may begin."""
        if self.state is StageState.LOADING:
            self._enter(StageState.IDLE)
            if self.replica is not None:
                self.replica.start()

    def pump(self, beside: Collection[str] = ()) -> Effect | None:
        """Continue as far as possible; return what the driver has to do, if anything.

        `beside` are the suppliers at this node, the only ones that feed a filter at its suppliers.
        Only a change of the filter needs them.
        """
        if (last := self.marking.take_last(self.inlet)) is not None:
            self.inbox.items.append((None, last))
        if self.state is StageState.LOADING or self.state in BUSY:
            return None
        if self.state is StageState.PREPARED and not self.outlet.ended:
            waits = self.changing is None or self.changing.prepares
            return None if waits else self._change_filter()
        if work := self._release_output() or self._capture():
            return work
        if self.outlet.ended:
            self._discard_input()
            return None
        if self.state is StageState.HOLDING:
            return None
        if self.aligning is not None:
            self.aligning.save()
        return self._intercept() or self._replay() or self._checkpoint() or self._take(beside)

    def _release_output(self) -> RunStage | None:
        """Emit the output that may leave; then have news of shared objects merged."""
        if self.committing is None and (replay := self._replay()):
            return replay  # one checkpoint does for all runs
        if not self.replaying.settled and not self.outlet.ended:
            self._emit(self.replaying.release())
        if self.committing is None or self.outlet.ended or self.state is StageState.HOLDING:
            return None
        self._emit(self.committing.release())
        if self.replica is None or (news := self.replica.take_news()) is None:
            return None
        self._enter(StageState.MERGING)
        return RunStage(self.spec.id, news=news)

    def _capture(self) -> SnapshotStage | None:
        """Ask for the state that a move waits for."""
        if self._captures and (self.outlet.ended or (self.settled and not self.checkpointer.holds)):
            self._enter(StageState.CAPTURING)
            return SnapshotStage(self.spec.id, self.checkpointer.blocks, last=True)
        return None

    def _discard_input(self) -> None:
        self._enter(StageState.ENDED)
        self.inbox.discard()
        if self.changing is not None:
            self.changing.outcome = False

    def _checkpoint(self) -> SnapshotStage | None:
        """Take a checkpoint, if one is due."""
        # Subscribers have waited during a hand-over: one piece of work goes before a snapshot.
        resumes, self._resumes = self._resumes, False
        if self.checkpointer.due and not (resumes and self.inbox) and not self._ends_next():
            self.checkpointer.begin()
            if not self.stateless and not self.checkpointer.fails:
                self._enter(StageState.SNAPSHOTTING)
                return SnapshotStage(self.spec.id, self.checkpointer.blocks)
            self._save({})
        return None

    def _take(self, beside: Collection[str]) -> Effect | None:
        """Pass on what the predicate has decided, until the filter has to run or to change."""
        if self.checkpointer.holds or (self.committing is not None and self.committing.holds):
            return None
        aligning = self.aligning
        if aligning is not None and aligning.due:
            return self._work(takes=False) if self.outlet.ready and self._may_run() else None
        while (change := self._change(beside)) is None and self._next() and self.outlet.ready:
            _, item = self.inbox.items[0]
            if isinstance(item, Mark) and aligning is not None and aligning.standing.waiting:
                aligning.flush()  # its subscribers take nothing after the mark
                return self._take(beside) if aligning.due else None
            if self.sequences and self.checkpointer.in_use and not isinstance(item, Mark):
                self._put_in_sequence()
                return self.pump(beside)  # which takes the checkpoint, and then waits for it
            if not self._passes(item):
                return self._work() if self._may_run() else None
            self._pass_on(*self.inbox.take(self.outlet.room))
        if self.skipped and not self.inbox and change is None:
            self._go_past(self.skipped)
            self.skipped = {}
        return change or self._finish()

    def _may_run(self) -> bool:
        return self.replica is None or self.replica.may_run()

    def _ends_next(self) -> bool:
        """Whether the end of a stream can be taken now. Each asks for a checkpoint of all other
        streams, so one has to do for thousands of partitions that end together."""
        if (
            isinstance(self.spec.role, LogRole)
            or self.committing
            or self.changing
            or self.checkpointer.holds
        ):
            return False
        return (
            self.outlet.ready and self._next() and isinstance(self.inbox.items[0][1], StreamEnded)
        )

    def _go_past(self, upto: Offsets) -> None:
        """No event up to these offsets is for the filter."""
        inputs = self.checkpointer.inputs
        self.checkpointer.covered(
            {n: at for n, at in upto.items() if at > inputs.get(n, NOWHERE)}, 0
        )
        self.inlet.took(upto)

    def _replay(self) -> RunStage | None:
        """Give the filter dead letters, if a checkpoint could follow at once."""
        checkpointer, envelope = self.checkpointer, self.spec.envelope
        if not self.replaying.waits:
            return None
        if self.moving or self._captures or self.changing is not None or self._then is Then.END:
            return None
        if self.state is not StageState.IDLE or checkpointer.holds or not checkpointer.covers:
            return None
        if self.outlet.ended or not self.outlet.ready or not self.replaying.may_run():
            return None
        self._enter(StageState.WORKING)
        return self.replaying.work(several=envelope is not None and envelope.several)

    def _emit(self, items: Iterable[Item]) -> None:
        for item in items:
            if isinstance(item, Chunk):
                self.outlet.emit(item)
            else:
                self.outlet.end_stream(item.supplier, item.upto)
                self.checkpointer.urge()  # the supplier's process waits for it

    def _save(self, state: dict[str, State], change: int = 0) -> None:
        held = self.committing or self.replaying.output
        self.checkpointer.taken(state, change, None if held is None else held.to_save)
        self.replayed, self.posting.urgent = self.replaying.outcome, True
        self.updates = () if self.replica is None else tuple(self.replica.unconfirmed)

    def _intercept(self) -> RunStage | None:
        """Call the intercept hooks, if they have news and a checkpoint could follow at once. That
        the outlet is not ready does not matter: the filter may want to know."""
        if (intercepting := self.intercepting) is None:
            return None
        checkpointer = self.checkpointer
        if (
            self.moving
            or self.changing is not None
            or checkpointer.holds
            or not checkpointer.covers
        ):
            return None
        if (
            call := intercepting.take(compares=checkpointer.recovers and not checkpointer.fails)
        ) is None:
            return None
        self._enter(StageState.INTERCEPTING)
        return RunStage(self.spec.id, interception=call)

    def _pass_on(self, flow: InFlow | None, item: Item | Mark) -> None:
        """Emit an item untouched, since the predicate has decided."""
        if isinstance(item, Mark):
            self.outlet.mark(item)
            return
        if self.prefix:
            self._emit([_renamed(item, self.prefix)])
        elif not (isinstance(item, Chunk) and is_progress(item.batch)):
            self._emit([item])
        self._passed(flow, item)

    def _put_in_sequence(self) -> None:
        """Take the next items as output, up to a bound. They leave when they are saved."""
        assert self.committing is not None
        taken, limit = 0, min(WORK_BYTES, max(1, self.outlet.room))
        while taken < limit and self._next() and not isinstance(self.inbox.items[0][1], Mark):
            flow, item = self.inbox.take(limit - taken)
            assert not isinstance(item, Mark)
            self.committing.made([item], None)
            self._passed(flow, item)
            taken += size_of(item)

    def _passed(self, flow: InFlow | None, item: Item) -> None:
        if isinstance(item, Chunk):
            self._count_taken(events_in(item.batch))
            self.inbox.give_back(flow, item)
        self.checkpointer.covered({supplier_of(item): item.upto}, size_of(item))

    def _count_taken(self, events: int) -> None:
        self.taken_events += events
        self.totals.taken_events += events

    def _finish(self) -> Effect | None:
        """End the stage, if nothing is left to filter and nothing will come."""
        if self.inbox or not self.settled:
            return None
        if self._then is Then.END:
            self._end(finished=True, error=self.inlet.failure)
        elif self._then is Then.LEAVE:
            # If the supplier was lost, the directory may still count on these flows.
            self._end(finished=True, error=self.inlet.error, retains=True)
        elif self._then is Then.WIND_UP and self.inlet.quiet:
            self._end(retains=True)
        elif self.outlet.ready and (self.inlet.complete or self.inlet.error):
            # After a failure no end hook runs: the filter has not seen all events.
            if (self.inlet.failure is None or self._is_sink) and not self.exact:
                if not self._may_run():
                    return None
                if self.aligning is not None and self.aligning.close():
                    return self._work(takes=False)  # in pieces, before the end
                self._enter(StageState.ENDING)
                return RunStage(self.spec.id, end=True)
            self._end(finished=True, error=self.inlet.failure)
        return None

    def done(self, result: RunResult, cpu_seconds: float = 0.0, seconds: float = 0.0) -> None:
        """The driver has run the work, in so many `seconds`: emit the result."""
        self.cpu_seconds, self.cpu_in_hand = self.cpu_seconds + cpu_seconds, 0.0
        totals = self.totals
        totals.cpu_seconds += cpu_seconds
        totals.keys += result.keys - self.keys
        self.keys = result.keys
        lost, unnamed = lost_in(result), result.late - len(result.late_samples)
        if self.replaying.in_hand is not None:
            lost = self.replaying.done(result, lost)
            result = RunResult(failures=result.failures, stopped=result.stopped)
        before, taken = self.checkpointer.inputs, self._in_hand
        if self.aligning is not None and (standing := result.standing) is not None:
            self.aligning.done(standing)
            if self.spec.envelope is not None and self.spec.envelope.shared:
                before, taken = {MERGED: (0, standing.before)}, {MERGED: (0, standing.released)}
        self.posting.add(lost, unnamed, before, taken if self.checkpointer.recovers else {})
        self.lost_events += len(lost) + unnamed
        self.late_events += result.late
        totals.lost_events += len(lost) + unnamed
        totals.late_events += result.late
        made: list[Item] = []
        suffix = suffix_of(next(iter(self._in_hand), ""))
        for batch in result.batches:
            if suffix:  # what is made of replayed events stays in their stream
                batch = batch.of_supplier(batch.supplier + suffix)
            if self.state is StageState.ENDING and self._lags(self.prefix + batch.supplier):
                # The supplier died with the events after the checkpoint. What the end hook makes
                # of that older state would contradict what subscribers have got already.
                self.lost_events += batch.num_rows
                totals.lost_events += batch.num_rows
                continue
            had = self.checkpointer.inputs.get(batch.supplier, (0, 0))
            stream, count = self._in_hand.get(batch.supplier, had)
            if count < COUNTED:
                count = batch.last_seq + 1 if self.spec.sequenced else 0  # else the outlet counts
            made.append(Chunk(batch, upto=(stream, count)))
        if self._stream_ended is not None:
            made.append(self._stream_ended)
            self._stream_ended = None
        if self.aligning is not None:
            made = _merged(result, "")
        elif self._part is not None:
            merges = self._part.role == MERGER
            made = _merged(result, suffix) if merges else [_renamed(e, self.prefix) for e in made]
        self.inbox.pay_all()
        if self._bytes_in_hand:
            output = sum(map(size_of, made))
            self._pace.measure(self._events_in_hand, self._bytes_in_hand, output, seconds)
        if self.committing is None:
            self._emit(made)
        else:
            self.committing.made(made, result.update)
        self.checkpointer.covered(self._in_hand, self._bytes_in_hand)
        self._in_hand, self._bytes_in_hand = {}, 0
        if self.state is StageState.IDLING:
            # What an idle hook does is no function of the input: only a checkpoint preserves it.
            self.checkpointer.urge()
        if result.changed:
            self.checkpointer.commit()
        if self.replica is not None and self.state is StageState.MERGING:
            self.replica.merged(result.base)
        if result.stopped:
            totals.stops += 1
            why = result.failures[-1].error
            stopped = FilterStopped(
                why, cause=Cause.FILTER_FAILED, channel=self.spec.channel, error=why
            )
            self._end(finished=True, error=flatten(stopped))
        elif self.state is StageState.ENDING and self.settled:
            self._end(finished=True, error=self.inlet.failure)
        else:
            if self.state is StageState.ENDING:
                self._then = Then.END
            self._enter(StageState.IDLE)

    def _lags(self, supplier: str) -> bool:
        """Whether the filter has not made again all that it had made at an earlier place."""
        made = self.outlet.offsets.get(supplier, NOWHERE)
        return made < self.reached.get(supplier, NOWHERE) or self.outlet.repeats([supplier])

    def leave_when_empty(self) -> None:
        """Nothing will feed the stage any more: end it when it is empty, but not its channel."""
        self._then = Then.LEAVE

    def wind_up(self) -> None:
        """End all flows, but not the channel, when all that is on its way has gone through the
        filter."""
        if self._then is Then.GO_ON:
            self._then = Then.WIND_UP
        if self.state in (StageState.PREPARING, StageState.PREPARED):
            self.keep(0)
        if self.committing is not None and not self.checkpointer.recovers:
            self.committing.give_up_home()

    def idle(self) -> Effect | None:
        """It is time for the idle hook, unless something has arrived since the timer was set."""
        quiet, self._quiet = self._quiet, True
        waits = self.state is not StageState.IDLE or self.outlet.ended or self.checkpointer.holds
        if not quiet or waits or self.inbox or not self.outlet.ready or not self.settled:
            return None
        if self.spec.successor is not None:
            return None
        if self._then is Then.END or not self._may_run():
            return None
        self._enter(StageState.IDLING)
        return RunStage(self.spec.id, idle=True)

    def change(
        self,
        id: int,
        envelope: Envelope | None,
        after: dict[int, Offsets],
        passed: Offsets,
        prepares: bool = False,
    ) -> None:
        """Continue with another envelope after these events; see `ChangeStage`."""
        others = (flow.id for flow in self.inlet.flows.values() if flow.outlet not in after)
        self.changing = FilterChange(
            id, envelope, after, passed, frozenset(others), self.inbox.items, prepares
        )

    def keep(self, change: int) -> bool:
        """Do not carry out a change, after all. Returns whether the filter continues as it was."""
        if self.state is StageState.PREPARED:
            self.changing = None
            self._enter(StageState.IDLE)
        taken = self.state in (StageState.CHANGING, StageState.HOLDING)
        if self.changing is not None and self.changing.outcome is None and not taken:
            self.changing = None
        return self.changing is None and self._last_change != change

    def _change(self, beside: Collection[str]) -> Effect | None:
        """What the driver has to do for a change of the filter, if it is time for that."""
        changing = self.changing
        if changing is None or (self.committing is not None and self.committing.unsent):
            return None
        if changing.envelope is None:
            if changing.due(self.checkpointer.inputs, self.inlet.flows, self.inbox.items):
                changing.outcome = True
            return None
        if self.checkpointer.recovers and not self.checkpointer.possible:
            return None
        if changing.awaits_repeats(self.outlet, None if self.checkpointer.recovers else beside):
            return None
        if not changing.due(self.checkpointer.inputs, self.inlet.flows, self.inbox.items):
            return None
        self._go_past(changing.passed)
        return self._change_filter()

    def _change_filter(self) -> Effect:
        changing = self._begun_change = self.changing
        assert changing is not None and changing.envelope is not None
        self._enter(StageState.PREPARING if changing.prepares else StageState.CHANGING)
        saves = self.checkpointer.recovers and not self.checkpointer.fails
        return ChangeFilter(
            self.spec.id, changing.envelope, self.checkpointer.blocks, changing.prepares, saves
        )

    def changed(self, state: dict[str, State], error: str | None) -> bool:
        """The driver has changed the filter, and this is its state; or has prepared that. Returns
        whether the filter is another one now."""
        begun, self._begun_change = self._begun_change, None
        if self.changing is None or self.changing is not begun:  # called off while it was prepared
            self._enter(StageState.IDLE)
            return False
        if error is not None or self.changing.prepares:
            self._enter(StageState.PREPARED if error is None else StageState.IDLE)
            self.changing.outcome = True if error is None else error
            return False
        assert self.changing.envelope is not None
        self.spec = structs.replace(self.spec, envelope=self.changing.envelope)
        self._equip(self.changing.envelope)
        self._last_change = self.changing.id
        if self.checkpointer.recovers:
            self._enter(StageState.HOLDING)
            self.checkpointer.begin()
            self._save(state, self.changing.id)
        else:
            self._enter(StageState.IDLE)
            self.changing.outcome = True
        return True

    def take_change(self) -> bool | str | None:
        """How the change has ended, once."""
        changing = self.changing
        if changing is None:
            return None
        if self.state is StageState.HOLDING and not self.checkpointer.change:
            self._enter(StageState.IDLE)
            changing.outcome = True
        if changing.outcome is not None:
            self.changing = None
        return changing.outcome

    def capture(self) -> None:
        """Run nothing more; `pump` asks for the state once the work in hand is done."""
        self._captures = True

    def take_buffer(self) -> tuple[tuple[str, Item], ...]:
        """Take what has arrived and was not filtered: (supplier, item) in order."""
        if self.outlet.ended:
            self.inbox.discard()
        return self.inbox.take_all()

    def _passes(self, item: Item | Mark) -> bool:
        """Whether an item passes untouched. At a relay, a branch or a sequencer every item does:
        where a predicate raises, the subscribers' filters report it."""
        if isinstance(item, Mark):
            return True
        if isinstance(item, Chunk) and is_progress(item.batch) and self.spec.envelope is not None:
            # A branch passes it on. To any other filter it is a remnant of the version before.
            return bool(self.prefix) or not (self.spec.envelope.tracking or self.aligning)
        certain = self.stateless if isinstance(item, StreamEnded) else item.certain
        certain = certain or self.sequences
        is_branch = bool(self.prefix) and self._part is None
        return self.spec.envelope is None or is_branch or (self.exact and certain)

    def _work(self, takes: bool = True) -> Effect:
        """The next items that need the filter, up to a bound, as one piece of work; none, unless it
        `takes` any."""
        self._enter(StageState.WORKING)  # first of all, so that the stage is `busy` throughout
        items: list[Batch | str] = []
        spans: list[tuple[str, Offset]] = []
        unpaid: list[tuple[InFlow | None, int]] = []
        taken, events = 0, 0
        limit = max(1, self._pace.limit(self.outlet.room))
        if self.spec.engine != "spark":  # whose jobs take all that credit lets wait
            limit = min(limit, WORK_BYTES)
        while takes and self._next() and taken < limit:
            _, item = self.inbox.items[0]
            if isinstance(item, Mark):
                break
            stream, count = self._in_hand.get(supplier_of(item), item.upto)
            if self._passes(item) or stream != item.upto[0] or count < COUNTED <= item.upto[1]:
                break
            if items and suffix_of(supplier_of(item)) != suffix_of(next(iter(self._in_hand))):
                break
            flow, item = self.inbox.take(limit - taken)
            assert not isinstance(item, Mark)
            if isinstance(item, Chunk):
                taken += item.nbytes
                events += item.batch.num_rows
                self._count_taken(rows := events_in(item.batch))
                self.python_events += rows
                self.totals.python_events += rows
                items.append(as_published(item.batch))
                if self._is_sink:
                    spans.append((supplier_of(item), item.upto))
                if self.intercepting is not None:
                    self.intercepting.saw(item)
                unpaid.append((flow, item.nbytes))
            else:
                # The end of a stream is emitted after what the work forwards, so it ends the work.
                items.append(supplier_in(item.supplier))
                self._stream_ended = item
            if self._part is not None or self.aligning is not None:
                spans.append((supplier_of(item), item.upto))
            self._in_hand[supplier_of(item)] = item.upto
            if self._stream_ended is not None:
                break
        self._bytes_in_hand, self._events_in_hand = taken, events
        self.inbox.give_back_over(unpaid, seconds := self._pace.seconds_for(taken))
        if seconds < 2 * WORK_SECONDS:
            self.inbox.pay_all()
        facts = None
        if self.aligning is not None:
            self.aligning.heard(self._in_hand)
            if self._stream_ended is not None:
                self.aligning.ended(self._stream_ended.supplier)
            facts = self.aligning.facts(
                supplier_of(e) for _, e in self.inbox.items if not isinstance(e, Mark)
            )
        large = bool(self.checkpointer.blocks)
        return RunStage(self.spec.id, tuple(items), large=large, spans=tuple(spans), facts=facts)

    def snapshot_taken(self, state: dict[str, State]) -> None:
        """The driver has taken a snapshot for a checkpoint."""
        self._enter(StageState.IDLE)
        self._save(state)

    def _next(self) -> bool:
        """Whether there is something new in the inbox; then it is the first item."""
        return self.inbox.skip(self.inbox.had.get)

    def _enter(self, state: StageState) -> None:
        if state is not self.state:
            assert state in NEXT[self.state], f"stage {self.spec.id}: {self.state} -> {state}"
            self.state = state
            self.validate()

    def validate(self) -> None:
        """Raise AssertionError if the stage's data do not fit its state."""
        assert self.state is StageState.WORKING or not self._in_hand
        assert self.state is not StageState.ENDED or self.outlet.ended
        if self.state in (StageState.CHANGING, StageState.HOLDING):
            assert self.changing is not None and self.changing.outcome is None

    def _end(
        self, finished: bool = False, error: Error | None = None, retains: bool = False
    ) -> None:
        if self.committing is not None and not self.outlet.ended:  # it was stopped
            self._emit(self.committing.unsent)
        if not self.outlet.ended:
            self._emit(self.replaying.give_up())
        self.outlet.end(finished=finished, error=error, retains=retains)
        self._enter(StageState.ENDED)


def _merged(result: RunResult, suffix: str) -> list[Item]:
    """The output of a merger or an aligned filter, which says itself where its streams end."""
    return [
        StreamEnded(0, 0, each + suffix, (stream, 0))
        if isinstance(each, str)
        else Chunk(each.of_supplier(each.supplier + suffix), upto=(stream, 0))
        for each, stream in result.merged
    ]


def _renamed(item: Item, prefix: str) -> Item:
    if isinstance(item, StreamEnded):
        return structs.replace(item, supplier=prefix + item.supplier)
    return Chunk(item.batch.of_supplier(prefix + item.batch.supplier), upto=item.upto)
