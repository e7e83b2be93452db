"""The stages of a node, and their work.

A stage continues only when all other consequences of an input are known: see `go_on`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence

from msgspec.structs import replace

from activebroker.core.errors import ProtocolError
from activebroker.core.timeouts import CLOSE_TIMEOUT
from activebroker.matching import COUNTED, Chunk
from activebroker.node.dataplane import folds
from activebroker.node.dataplane.credit import return_credit
from activebroker.node.dataplane.flow.inlet import Inlet
from activebroker.node.dataplane.flow.log_outlet import LogOutlet
from activebroker.node.dataplane.flow.outlet import Outlet
from activebroker.node.dataplane.inlets import Inlets
from activebroker.node.dataplane.outlets import Outlets, end_of
from activebroker.node.dataplane.plane import FilterChanged, FilterSaved, InputEnded, Plane
from activebroker.node.dataplane.shared_runs import SharedRuns
from activebroker.node.dataplane.spooled_stages import SpooledStages
from activebroker.node.dataplane.stage.activity import (
    Task,
)
from activebroker.node.dataplane.stage.checkpointer import Acknowledgement, CheckpointState
from activebroker.node.dataplane.stage.dead_letter_outbox import Receipts, in_pages
from activebroker.node.dataplane.stage.log_stage import LogStage
from activebroker.node.dataplane.stage.stage import Stage
from activebroker.node.dataplane.stage.states import BUSY, StageState
from activebroker.node.dataplane.stage.store_log_stage import StoreLogStage
from activebroker.node.dataplane.stage.watermarks import TimeOrder
from activebroker.node.dataplane.state_transfer import BlockHolds
from activebroker.node.dataplane.table_readers import TableReaders
from activebroker.node.effects import CancelTimer, Effect, RunStage, SetTimer, UnloadStage
from activebroker.node.inputs import StageMeasured
from activebroker.node.links.link import Link
from activebroker.protocol.flows import Acknowledged, FlowEnded, StreamEnded
from activebroker.protocol.gaps import GapFound
from activebroker.protocol.letters import LettersPosted
from activebroker.protocol.messages import CheckpointTaken, CutsMade, OutletDrained, StateRefused
from activebroker.protocol.roles import LogRole, RelayRole
from activebroker.protocol.sharing import FromHome, JoinHome, ToHome
from activebroker.protocol.specs import NOWHERE, Offsets
from activebroker.protocol.stage_spec import StageSpec
from activebroker.protocol.stops import StageHalted, StopStage
from activebroker.protocol.totals import OTHER
from activebroker.protocol.watermarks import ReportBehind, StallSeen
from derivation.protocol import State, Ties

log = logging.getLogger(__name__)
TAKEN_DOWN = "it was taken down"


class Stages:
    """The stages of a node, each between an inlet and an outlet."""

    def __init__(self, plane: Plane, outlets: Outlets, inlets: Inlets) -> None:
        self._plane = plane
        self._context = plane.context
        self._outlets = outlets
        self._inlets = inlets
        self.holds = BlockHolds(plane)
        self.spooled = SpooledStages(plane, self.holds, self.checkpoint_stored)
        self.readers = TableReaders(plane)
        self.runs = SharedRuns(plane)
        self._ends: dict[int, list[Callable[[str], None]]] = {}  # by stage: who waits for its end
        self.cpu_seconds = 0.0  # used by filters, also by those that are gone
        self.filtered: Mapping[str, Offsets] = {}  # how far filters had come at the node before
        self.made: Mapping[str, Offsets] = {}  # and how far they had counted their output
        self.unfiltered: dict[str, Sequence[Chunk]] = {}  # see `Legacy`
        self.receipts = Receipts()
        self.stopped_at_suppliers: dict[int, str] = {}  # the channels of such stages

    def open(self, spec: StageSpec) -> Stage:
        """Open a stage. Raises ProtocolError if the id is taken."""
        if spec.id in self._plane.inlets:
            raise ProtocolError(f"{self._context.here!r} has an inlet {spec.id} already.")
        inlet = Inlet(spec.id)
        # Even at a later place: a supplier that is back late may have served its predecessor.
        inlet.anew = spec.restored and not spec.spooled
        if spec.spooled:
            self.spooled.add(spec)
        elif spec.checkpoint is None:
            inlet.came = dict(self.filtered.get(spec.channel, {}))
        outlet = self._outlets.open_for(spec)
        self.spooled.await_subscribers(outlet, spec.awaited)
        if not spec.recovers and spec.checkpoint is None:
            # Its subscribers may have stayed, and would take lower counts for repetitions.
            made = self.made.get(spec.channel, {}).items()
            outlet.offsets.update({n: at for n, at in made if outlet.numbers or at[1] >= COUNTED})
        self._plane.inlets[spec.id] = inlet
        if isinstance(outlet, LogOutlet) and isinstance(role := spec.role, LogRole):
            stage: Stage = (StoreLogStage if role.log.in_store else LogStage)(spec, inlet, outlet)
        else:
            stage = Stage(spec, inlet, outlet)
        self._plane.stages.add(stage)
        self.runs.add(stage)
        if len(stages := self._plane.stages) == folds.MIN_STAGES:
            stages.recent.update(
                (n, self._context.now) for n, e in stages.built.items() if e.may_fold
            )
        self._plane.awake[spec.id] = stage
        if (left := self.unfiltered.pop(spec.channel, ())) and not spec.recovers:
            stage.handover.put_first([*left])
        stage.counters.totals.filters += 1
        if isinstance(stage, LogStage) or outlet.totals.channel != OTHER:
            self._plane.watched[spec.id] = None
        if stage.replica is not None:
            self._tell_home(JoinHome(spec.id, spec.channel))
        return stage

    def start(self, stage: Stage) -> None:
        stage.start()
        self._set_idle_timer(stage)
        self._plane.touch(stage.spec.id)

    def changed(self, stage: Stage, state: dict[str, State], error: str | None) -> None:
        """The driver has changed a stage's filter, or has prepared that."""
        shared = stage.replica is not None
        if not stage.changed(state, error):
            return
        self.runs.add(stage)
        self.holds.taken(stage)
        self._set_idle_timer(stage)
        if stage.replica is not None and not shared:
            self._tell_home(JoinHome(stage.spec.id, stage.spec.channel))
            stage.replica.start()

    def measured(self, use: StageMeasured) -> None:
        """A filter that hangs is dropped once its channel is closed and has no consumer left."""
        if (stage := self._plane.stages.record(use.stage)) is None:
            return
        if use.usage is not None:
            before = 0 if stage.counters.usage is None else stage.counters.usage.deaths
            stage.counters.totals.worker_deaths += max(0, use.usage.deaths - before)
        stage.counters.usage, stage.counters.cpu_in_hand = use.usage, use.cpu_seconds
        is_read = any(not each.closed for each in stage.outlet.subscribers.values())
        if use.stuck > CLOSE_TIMEOUT and stage.inlet.closing and not is_read:
            log.warning(
                "channel %r is closed, and its filter hangs: it is ended", stage.spec.channel
            )
            self.remove(use.stage)

    def await_end(self, id: int, ended: Callable[[str], None]) -> None:
        """Call `ended` when a stage has ended, with the reason if it has not taken all events."""
        self._ends.setdefault(id, []).append(ended)
        if id not in self._plane.stages:
            self._tell_end(id, TAKEN_DOWN)
        self._plane.touch(id)

    def _tell_end(self, id: int, failure: str) -> None:
        for ended in self._ends.pop(id, ()):
            ended(failure)

    def stop(self, order: StopStage) -> Offsets | bool:
        """End a halted stage. Returns the offsets of its output; False if there was none."""
        stage = self._plane.stages.get(order.stage)
        if stage is None or stage.outlet.ended or (error := stage.termination.error) is None:
            return False
        if order.resumes:
            for flow in [each for each in stage.outlet.flows.values() if each.feeds_stage]:
                stage.outlet.close(flow.spec.id)
            stage.outlet.lift_credit()
        stage.stop(error)
        self._plane.touch(order.stage)
        if order.resumes:
            self.remove(order.stage, goes_on=True)
        return dict(stage.outlet.offsets)

    def discard(self, id: int) -> None:
        """Drop a stage with all that its outlet still has: another place makes that again."""
        if (outlet := self._plane.outlets.pop(id, None)) is not None:
            outlet.abandon()
            self._plane.accounts.close(outlet.totals, self._context.now)
        self.remove(id, goes_on=True)

    def remove(self, id: int, goes_on: bool = False, unloads: bool = True) -> None:
        """Drop a stage; its outlet still sends what it has for its flows. `goes_on`: the filter
        continues elsewhere. Without `unloads`, the caller has the driver drop the filter."""
        self._plane.stopped.pop(id, None)
        self.stopped_at_suppliers.pop(id, None)
        self.spooled.remove(id)
        if (stage := self._plane.stages.pop(id)) is None:
            return
        self._plane.awake.pop(id, None)
        self._plane.watched.pop(id, None)
        stage.counters.totals.filters -= 1
        stage.counters.totals.keys -= stage.counters.keys
        self._post(stage, gone=True)
        self._tell_end(id, TAKEN_DOWN)
        if stage.replica is not None:
            self._tell_home(stage.replica.farewell(saves=stage.checkpointer.in_use))
        self.holds.forget(id)
        self.holds.restored(id)
        self.readers.forget(stage)
        self.runs.remove(id)
        if stage.changer.is_under_way:
            self._plane.facts.append(FilterChanged(id, False))
        # A filter that was stopped continues elsewhere if this node is lost before the directory
        # knows.
        self._inlets.drop(self._plane.inlets.pop(id), goes_on or stage.outlet.error is not None)
        if not stage.outlet.ended:
            stage.outlet.end()
        self._plane.touch(id)
        if unloads:
            self._context.effects.append(UnloadStage(id))
        self._context.effects.append(CancelTimer(("idle", id)))
        if stage.batcher is not None or isinstance(stage, StoreLogStage):
            self._context.effects.append(CancelTimer(("batch", id)))
        if isinstance(stage.order, TimeOrder):
            self._context.effects.append(CancelTimer(("watermark", id)))
        if isinstance(stage, LogStage):
            self._context.effects.append(CancelTimer(("log", id)))

    def owe(self, stage: Stage, ties: Ties) -> None:
        """A filter has moved here, and still owes acknowledgements to some outlets."""
        stage.inlet.since.update(ties.since)
        stage.checkpointer.repeat()
        for outlet, (node, subscriber) in ties.outlets.items():
            if outlet not in stage.inlet.sources:
                stage.inlet.sources[outlet] = node, subscriber
                stage.inlet.leaving[outlet] = ties.came

    def save(self, stage: Stage) -> None:
        """Let a filter beside its sources continue elsewhere, from now on, if this node is lost."""
        if stage.spec.spooled:
            self.spooled[stage.spec.id].is_moving = True
        sources: dict[int, Outlet] = {}
        for flow in stage.inlet.flows.values():
            if (outlet := self._plane.outlets.get(flow.outlet)) is not None:
                sources[flow.id] = outlet
                stage.inlet.sources[outlet.id] = self._context.here, stage.spec.channel
        stage.handover.begin_to_recover(sources)
        self._plane.touch(stage.spec.id)

    def forget_saved(self, stage: Stage) -> None:
        """Let a filter beside its sources be lost with them again."""
        if stage.spec.spooled:
            self.spooled.stay(stage)
            return
        stage.checkpointer.recover_no_more()
        self.holds.forget(stage.spec.id)
        for outlet, (node, subscriber) in stage.inlet.sources.items():
            if node == self._context.here:
                self._outlets.forget_subscriber(outlet, subscriber)
        stage.inlet.sources.clear()
        stage.inlet.leaving.clear()
        self._plane.touch(stage.spec.id)

    def cuts_stored(self, stage_id: int) -> None:
        if (stage := self._plane.stages.get(stage_id)) is not None:
            stage.output.cuts_stored()
            self._plane.touch(stage_id)

    def checkpoint_stored(self, stage_id: int, floor: int = 0) -> None:
        """The directory has a stage's checkpoint: acknowledge the inputs before it."""
        if (stage := self._plane.stages.get(stage_id)) is not None:
            stage.tables.floor = floor
            waited = stage.checkpointer.wanted
            if stage.checkpointer.state is CheckpointState.SENT:
                if not stage.spec.spooled:
                    self.holds.stored(stage_id)
                stage.counters.totals.checkpoints += 1
                stage.counters.unsaved_since = None
            self._acknowledge(stage.checkpointer.kept())
            if waited and not stage.checkpointer.wanted:
                self._plane.facts.append(FilterSaved(stage_id))
            self._plane.touch(stage.spec.id)

    def merge(
        self,
        stage: Stage,
        items: list[Chunk | StreamEnded],
        ended: Sequence[int],
        lost: Sequence[int],
    ) -> None:
        """Take over from an origin: its buffer first, then the flows that follow its own."""
        free = stage.inlet.ended_elsewhere(ended, lost)
        stage.put(free)
        stage.handover.put_first(items)
        for flow in stage.inlet.take_broken():
            # A source that the old place declared dead may be alive: let its flow begin again,
            # where the old place has come to.
            self._inlets.rewind(flow, stage.inlet.received)
        for flow, item in free:
            if isinstance(item, FlowEnded):
                self._plane.facts.append(InputEnded(stage.spec.id, flow.id, flow.lost))

    def news(self, body: FromHome) -> None:
        """The home of a filter's shared objects has news."""
        if (stage := self._plane.stages.get(body.stage)) is not None and stage.replica is not None:
            stage.replica.arrived(body)
            self._plane.touch(body.stage)

    def idle(self, stage_id: int) -> None:
        """No event has come to a stage for the time that its filter names."""
        if (stage := self._plane.stages.get(stage_id)) is not None:
            if (work := stage.idle()) is not None:
                self._ask_driver(work)
                stage.tables.refresh()
            self._plane.touch(stage_id)  # it may have asked for the lease
            self._set_idle_timer(stage)

    def tend_log(self, stage_id: int) -> None:
        """The timer of a log has run out."""
        if isinstance(stage := self._plane.stages.get(stage_id), LogStage):
            stage.timer_fired()
            self._plane.touch(stage_id)

    @property
    def active(self) -> bool:
        """Whether time brings a checkpoint of any stage nearer, or credit, or news for hooks."""
        return not all(stage.scheduler.allows(Task.SLEEP) for stage in self._plane.awake.values())

    def tick(self, links: Mapping[str, Link]) -> None:
        """Called several times a second."""
        for id, stage in sorted(self._plane.awake.items()):
            stage.checkpointer.tick()
            if not stage.checkpointer.is_behind:
                stage.counters.unsaved_since = None
            elif stage.counters.unsaved_since is None:
                stage.counters.unsaved_since = self._context.now
            # Not while hooks hold the filter up: after them it is the turn of its events.
            waits = stage.state is StageState.INTERCEPTING or stage.checkpointer.holds
            if stage.hooks is not None and not waits:
                used = self.cpu_seconds, stage.counters.cpu_seconds
                stage.hooks.measure(self._context.now, *used, links, stage.inbox.events)
            self._plane.touch(id)

    def go_on(self) -> None:
        """Let the outlets and stages that were touched continue as far as they can; remove those
        that have ended."""
        touched, self._plane.touched = self._plane.touched, {}
        for id in touched:
            if (stage := self._plane.stages.get(id)) is not None:
                self._pump(stage)
            if (outlet := self._plane.outlets.get(id)) is not None:
                self._outlets.go_on(outlet)
                self._sweep(outlet)
        if self._outlets.syncs.following:
            self._outlets.syncs.follow()

    # --- inside -------------------------------------------------------------------------------

    def _pump(self, stage: Stage) -> None:
        if stage.spec.spooled:
            self.spooled.look(stage)
            self._acknowledge(stage.checkpointer.acknowledgements())  # may ask for a checkpoint
        beside = () if stage.changer.change is None else self._suppliers()
        if isinstance(stage.order, TimeOrder):
            self._tend(stage, stage.order)
        elif isinstance(stage, StoreLogStage):
            stage.set_time(self._context.now)
        if stage.batcher is not None:
            ends = stage.inlet.quiet or stage.inlet.closing or stage.termination.is_planned
            is_urgent = ends or stage.handover.is_under_way or stage.changer.is_under_way
            if (after := stage.batcher.tend(self._context.now, is_urgent)) is not None:
                self._context.effects.append(SetTimer(("batch", stage.spec.id), after))
        if stage.tables.refs:
            self.readers.ask(stage)
        if self.runs.groups:
            stage.next_events = self.runs.next_events(stage)
        if (work := stage.pump(beside)) is not None:
            self._ask_driver(work)
            stage.validate()
            if stage.batcher is not None:
                stage.batcher.taken()
        if stage.spec.id in self.readers.barriers:
            self.readers.pass_barriers(stage)
        return_credit(self._plane, stage)
        if stage.checkpointer.take_haste():
            stage.outlet.hurry()
        error = stage.termination.error
        self._post(stage, gone=stage.outlet.ended or error is not None)
        if error is not None and not stage.termination.is_reported:
            stage.termination.is_reported = True
            halted = StageHalted(stage.spec.channel, stage.spec.id, error)
            self._context.send(self._context.directory, halted, ())
        if cuts := stage.output.take_cuts():
            made = CutsMade(stage.spec.channel, stage.spec.id, cuts)
            self._context.send(self._context.directory, made, ())
        if (checkpoint := stage.checkpointer.to_send()) is not None:
            change = stage.checkpointer.change
            taken = CheckpointTaken(
                stage.spec.makes,
                stage.spec.id,
                checkpoint,
                change,
                stage.checkpointer.updates,
                stage.checkpointer.replayed,
                stage.checkpointer.fails,
            )
            if stage.spec.spooled:
                self.spooled.save(stage, taken)
            else:
                self._context.send(self._context.directory, taken, ())
        self._acknowledge(stage.checkpointer.acknowledgements())
        if stage.spec.spooled:
            self.spooled.commit_letters(stage)
        if isinstance(stage, LogStage):
            self._watch_log(stage)
        if (replica := stage.replica) is not None:
            if stage.state not in BUSY:  # it has nothing to do, or cannot continue
                replica.give_way()
            while replica.outgoing:
                self._tell_home(replica.outgoing.pop(0))
        if (outcome := stage.changer.take_outcome()) is not None:
            self._plane.facts.append(FilterChanged(stage.spec.id, outcome))
            self._plane.touch(stage.spec.id)
        if stage.outlet.ended and stage.checkpointer.wanted:  # nothing is left to save
            stage.checkpointer.recover_no_more()
            self._plane.facts.append(FilterSaved(stage.spec.id, stage.outlet.error))
        if self._ends and stage.outlet.ended:
            self._tell_end(stage.spec.id, stage.outlet.error[1] if stage.outlet.error else "")
        if stage.may_fold and len(self._plane.stages) >= folds.MIN_STAGES:
            self._plane.stages.recent[stage.spec.id] = self._context.now
        if stage.rests:
            self._plane.awake.pop(stage.spec.id, None)
            stage.counters.unsaved_since = None
        else:
            self._plane.awake[stage.spec.id] = stage

    def behind(self, order: ReportBehind) -> tuple[str, ...] | None:
        if (stage := self._plane.stages.get(order.stage)) is None:
            return None
        if stage.outlet.ended:  # its subscribers have been sent all that they will get
            return ()
        inputs = stage.checkpointer.inputs
        if order.repeats:
            return stage.replay.awaited(order.sent)
        found = {name for name, at in order.sent.items() if inputs.get(name, NOWHERE) < at}
        if order.output:
            found |= stage.operator.delayed(stage.output.unsent, stage.outlet)
            found.update(stage.order.standing.delayed)
        return tuple(sorted(found))

    def _tend(self, stage: Stage, order: TimeOrder) -> None:
        if stage.state is StageState.LOADING or stage.outlet.ended:
            return
        context, ready = self._context, stage.outlet.ready
        # In a log, a supplier's next events may lie behind those that wait here.
        takes = ready and not (stage.spec.input.logged and stage.inbox)
        if (after := order.tend(context.now, takes, ready and not stage.busy)) is not None:
            context.effects.append(SetTimer(("watermark", stage.spec.id), after))
        flows = stage.outlet.flows.values()
        is_whole = len(flows) == len(stage.outlet.subscribers)
        order.by_supplier = is_whole and all(each.spec.aligns for each in flows)
        while order.stalls.warnings:
            log.warning("%s", text := order.stalls.warnings.pop(0))
            if stage.spec.owner != context.here:
                order.outgoing.append(StallSeen(stage.spec.channel, text))
        while order.outgoing:
            context.send(context.directory, order.outgoing.pop(0), ())

    def _watch_log(self, stage: LogStage) -> None:
        context, spec = self._context, stage.spec
        if (after := stage.take_timer()) is not None:
            context.effects.append(SetTimer(("log", spec.id), after))
        if isinstance(stage, StoreLogStage):
            if (after := stage.take_alarm()) is not None:
                context.effects.append(SetTimer(("batch", spec.id), after))
            if why := stage.refusal:
                stage.refusal = ""
                refused = StateRefused(spec.channel, spec.id, why, stage.is_fenced)
                context.send(context.directory, refused, ())

    def _post(self, stage: Stage, gone: bool) -> None:
        """Tell the directory of failures, and of what has come of a replay."""
        context, spec = self._context, stage.spec
        while stage.gaps:
            context.send(context.directory, GapFound(stage.gaps.pop(0)), ())
        if (resumed := stage.outbox.resumed) is not None:
            stage.outbox.resumed = None
            context.send(
                context.directory, LettersPosted(spec.channel, spec.id, covered=resumed), ()
            )
        if stage.outbox.has_letters:
            urgent = gone or stage.inlet.quiet or stage.changer.is_under_way
            firsts = stage.outbox.firsts
            if (posted := stage.outbox.take(context.now, urgent)) is not None:
                for part in in_pages(posted):
                    context.send(context.directory, part, ())
                if firsts and self.receipts.in_use:
                    receipt = self.receipts.expect(spec.channel, firsts)
                    asked = LettersPosted(spec.channel, spec.id, receipt=receipt)
                    context.send(context.directory, asked, ())
        stage.outbox.urgent = False
        if stage.replay.under_way:
            if (outcome := stage.replay.take_outcome()) is not None:
                posted = LettersPosted(spec.channel, spec.id, replayed=outcome)
                context.send(context.directory, posted, ())
            stage.replay.answer(gone)

    def _acknowledge(self, due: list[Acknowledgement]) -> None:
        for node, outlet, subscriber, upto, ended in due:
            self._plane.tell(node, Acknowledged(outlet, subscriber, upto, ended))

    def _tell_home(self, body: JoinHome | ToHome) -> None:
        self._context.send(self._context.directory, body, ())

    def _ask_driver(self, work: Effect) -> None:
        if isinstance(work, RunStage):
            renew = self._context.registry.renew
            items = [each if isinstance(each, str) else renew(each) for each in work.items]
            stage = self._plane.stages[work.stage]
            pins = stage.tables.current if stage.replay.in_hand is None else stage.tables.newest
            work = replace(work, items=tuple(items), pins=pins, floor=stage.tables.floor)
            if self.runs.groups and self.runs.takes(work):
                return
        self._context.effects.append(work)

    def _sweep(self, outlet: Outlet) -> None:
        stage = self._plane.stages.get(outlet.id)
        if outlet.drained and (stage is None or not stage.handover.moving):
            if stage is not None and isinstance(stage.spec.role, RelayRole):
                # All that this relay has passed on is acknowledged, and no checkpoint will say so.
                for source, (node, subscriber) in stage.inlet.sources.items():
                    ended = source in stage.inlet.leaving
                    self._plane.tell(
                        node, Acknowledged(source, subscriber, stage.checkpointer.inputs, ended)
                    )
            self._outlets.remove(outlet.id)
            stopped = stage is not None and outlet.error is not None
            seq = None if (end := end_of(outlet)) is None else end.seq
            drained = OutletDrained(outlet.id, stopped, seq, outlet.has_end)
            self._context.send(self._context.directory, drained, ())
            self.remove(outlet.id)
            if stage is not None and outlet.error is not None and not stage.inlet.closing:
                self._plane.stopped[outlet.id] = outlet.error
                if not (stage.spec.recovers or stage.spec.spooled):
                    self.stopped_at_suppliers[outlet.id] = stage.spec.channel

    def _set_idle_timer(self, stage: Stage) -> None:
        envelope = stage.spec.envelope
        if envelope is not None and envelope.idle_after is not None:
            self._context.effects.append(SetTimer(("idle", stage.spec.id), envelope.idle_after))

    def _suppliers(self) -> set[str]:
        """The suppliers at this node."""
        return {each.supplier for each in self._plane.outlets.values() if each.supplier is not None}
