"""A node: one process's part of the fabric, without threads, sockets or clocks.

It takes an input and the time, and returns effects. Suppliers, consumers, filters and the directory
are on nodes. A broker is a node for the filters of other processes.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, assert_never

from msgspec.structs import replace

from activebroker.core.errors import (
    ActiveBrokerError,
    Cause,
    ProtocolError,
    Unreachable,
)
from activebroker.core.names import member_of
from activebroker.directory.engine.context import Done, Outside
from activebroker.directory.recovery.quarantine import Budget
from activebroker.events import EventType, TypeRegistry, describe
from activebroker.matching import Chunk
from activebroker.node import records_copy
from activebroker.node.context import Context
from activebroker.node.dataplane.inlets import Inlets
from activebroker.node.dataplane.outlets import Outlets
from activebroker.node.dataplane.plane import (
    Arrival,
    Fact,
    FilterChanged,
    FilterSaved,
    InputBegan,
    InputEnded,
    NarrowArrival,
    Plane,
    SwitchAdvanced,
)
from activebroker.node.dataplane.stages import Stages
from activebroker.node.departure import Departure
from activebroker.node.effects import (
    CancelTimer,
    Effect,
    ForgetPeer,
    GiveHelp,
    Legacy,
    Reply,
    SetTimer,
    ShowFailures,
)
from activebroker.node.guard import Guard
from activebroker.node.inputs import (
    BacklogTaken,
    BatchConsumed,
    BatchPublished,
    BlockRead,
    BlockStored,
    ConnectorReported,
    DataStored,
    FrameArrived,
    HelpGiven,
    InletClosed,
    InletOpened,
    Input,
    LogAppended,
    LogOpened,
    LogRead,
    PeerAbsent,
    PeerEnded,
    PeerHeard,
    PeerHungUp,
    RecordsRead,
    RequestMade,
    SourceDriven,
    StageChanged,
    StageLoaded,
    StageMeasured,
    StateFailed,
    StateRead,
    StateRestored,
    StateSnapshotted,
    SupplierDrained,
    SyncAsked,
    TimerFired,
    WorkDone,
)
from activebroker.node.links.calls import Calls
from activebroker.node.links.detector import FailureDetector
from activebroker.node.links.peers import Peers
from activebroker.node.moves import Moves
from activebroker.node.orders import Orders
from activebroker.node.routers import Routers
from activebroker.node.totals import totals
from activebroker.protocol.blocks import Block, BlocksHeld, FetchBlock, HoldBlocks
from activebroker.protocol.copies import OpenCopy, Stored, WriteCopy
from activebroker.protocol.flows import (
    Acknowledged,
    AcknowledgementWanted,
    CreditReturned,
    Events,
    FlowEnded,
    FlowOpened,
    Mark,
    Skipped,
    StreamEnded,
    TypeAnnounced,
    Upstream,
)
from activebroker.protocol.frame import Buffers, Frame, decode
from activebroker.protocol.members import FlowPermitted, InvitedChanged
from activebroker.protocol.messages import (
    Answer,
    Body,
    Call,
    CheckpointStored,
    ExpectFlow,
    Expelled,
    FailuresReported,
    Greet,
    Heard,
    MembersChanged,
    ToDirectory,
)
from activebroker.protocol.orders import Order
from activebroker.protocol.portions import Help
from activebroker.protocol.requests import ChangeRequest, Join, Leave, Question
from activebroker.protocol.routing import ClientsChanged, ToRouter
from activebroker.protocol.sharing import FromHome
from activebroker.protocol.specs import UNPLACED, Member
from activebroker.protocol.timers import Timer
from activebroker.protocol.totals import ReportTotals
from derivation.protocol import Prepared, Refused, Started

if TYPE_CHECKING:
    from activebroker.directory.directory import Directory

log = logging.getLogger(__name__)
FromDirectory = (
    MembersChanged
    | InvitedChanged
    | FlowPermitted
    | ExpectFlow
    | Greet
    | ClientsChanged
    | OpenCopy
    | WriteCopy
)
TICK = 0.1  # seconds between looks at the links
# What comes all the time while events flow. It ends only the bypasses of stages that it reaches.
DATA_INPUTS = (
    FrameArrived,
    BatchPublished,
    RecordsRead,
    BatchConsumed,
    WorkDone,
    PeerHeard,
    TimerFired,
)
DATA_MESSAGES = (Events, Acknowledged, CreditReturned, Heard)


class Node:
    """A process's part of the fabric.

    `directory` is the name of the node with the directory: this one, with a `budget` for recovery
    and an `era`, a number that has grown by more than the parts of any earlier fabric; or a peer.
    With `stored`, it founds the directory from what a data directory has.

    With `before`, what the program's node before has left behind, this node continues from there:
    its outlets first wait for the subscribers of that node. And it departs when its own fabric is
    lost.
    """

    def __init__(
        self,
        me: Member,
        directory: str,
        registry: TypeRegistry,
        budget: Budget = Budget(),  # noqa: B008 - a frozen value
        before: Legacy | None = None,
        era: int = 0,
        stored: Stored | None = None,
    ) -> None:
        self.name = me.name
        self.registry = registry
        self.peers = Peers(me)
        self._context = context = Context(me.name, directory, registry, self._send, self._announce)
        self._local: deque[tuple[Body, Buffers]] = deque()
        self.calls = Calls(context, self.peers)
        self.detector = FailureDetector(context, self.peers)
        self._ticking = False
        self.plane = Plane(context)
        self.outlets = Outlets(self.plane)
        self.inlets = Inlets(self.plane)
        self.stages = Stages(self.plane, self.outlets, self.inlets)
        self.moves = Moves(context, self.plane, self.outlets, self.stages)
        self.orders = Orders(
            self.plane, self.outlets, self.inlets, self.stages, self.moves, self.peers
        )
        self.departing = Departure(
            self.plane, self.outlets, self.inlets, self.stages, self.peers, before
        )
        self.routers = Routers(context, self.peers)
        self.guard = Guard(self.plane, self.peers, self.calls, self.moves, self._receive)
        self.directory: Directory | None = None
        if directory == me.name:
            from activebroker.directory.directory import Directory  # clients never need it

            outside = Outside(
                call=self.calls.call,
                tell=self._tell,
                expel=self._lose,
                incarnation=self.peers.incarnation,
                set_timer=self._set_timer,
                now=self._time,
                era=era,
            )
            self.directory = Directory(me, outside, budget, stored)
            self.plane.blocks.adopt(stored.blocks if stored else {})

    def handle(self, input: Input, now: float) -> list[Effect]:
        """Take one input at `now` (seconds, of any monotonic clock); return effects in order.

        Raises ProtocolError for a frame that cannot be decoded, and for a message that its sender
        may not send; that message has changed nothing.
        """
        self._context.now = now
        if self.plane.bypasses and not isinstance(input, DATA_INPUTS):
            self.plane.end_bypasses()
        match input:
            case FrameArrived():
                self._frame_arrived(decode(input.head), input.buffers, input.source)
            case BatchPublished():
                self.outlets.publish(input.outlet, Chunk(input.batch))
            case RecordsRead(outlet, batch, seq):
                self.outlets.read(outlet, None if batch is None else Chunk(batch), seq)
            case SourceDriven() | ConnectorReported():
                self.orders.connectors.driver_answered(input)
            case PeerHeard(peer):
                self.peers.heard(peer, now)
            case PeerHungUp(peer):
                if self.directory is not None:  # it alone decides which process has ended
                    self.peers.hung_up(peer)
            case PeerEnded(peer):
                if self.directory is not None:
                    self.directory.ended(peer)
            case PeerAbsent(peer):
                if self.directory is not None and self.peers.is_quiet(peer, now):
                    self.directory.ended(peer)
            case BatchConsumed(inlet, flow, nbytes):
                self.inlets.consumed(inlet, flow, nbytes)
            case StageLoaded() | WorkDone() | LogOpened() | LogAppended() | LogRead():
                self.orders.driver_answered(input)
            case StateSnapshotted() | StateRestored() | StateFailed() | StageChanged():
                self.orders.driver_answered(input)
            case StageMeasured():
                self.stages.measured(input)
            case BlockStored() | BlockRead():
                self.plane.blocks.driver_answered(input)
            case StateRead():
                self.stages.keeping.read(input)
            case DataStored(answer):
                records_copy.answer(self.plane, answer)
            case RequestMade():
                self._request(input)
            case HelpGiven(asked, result, error):
                self.calls.answer(asked.caller, asked.incarnation, asked.call, result, error)
            case SyncAsked(id, outlet):
                self.outlets.syncs.wait(id, outlet)
            case InletOpened():
                self.inlets.open(input)
            case InletClosed(inlet):
                self.inlets.close(inlet)
            case BacklogTaken(number):
                self.orders.backlogs.taken(number)
            case SupplierDrained(outlet, finished, keep):
                self.outlets.close(outlet, finished, keep)
            case TimerFired(key, cpu_seconds):
                self._context.cpu_seconds = cpu_seconds
                self._timer_fired(key)
            case _:
                assert_never(input)
        self._settle()
        if self.guard.holds_back:
            self.guard.release(self._settle)
            self._settle()
        effects = [*self._context.effects, *self.peers.flush(now)]
        self._context.effects.clear()
        if not self._ticking and (self.peers.links or self.active):
            self._ticking = True
            effects.append(SetTimer("tick", TICK))
        return effects

    # --- messages -----------------------------------------------------------------------------

    def _frame_arrived(self, frame: Frame, buffers: Sequence[Any], source: str) -> None:
        if frame.sender != source:
            raise ProtocolError(f"{source!r} sent a frame in the name of {frame.sender!r}.")
        receive = self._receive
        if member := member_of(source):
            if not self._admits_invited(member, frame):
                return
            receive = self.guard.receive
        if isinstance(frame.body, Expelled):
            if self.peers.is_gone(frame) and self.peers.incarnation(source) != frame.incarnation:
                return  # a predecessor has got a frame for the present process of its name
            if (peer := self.detector.expelled(frame)) is not None:
                self._lose(peer)
            return
        if self.orphaned and (
            not self.departing.under_way or frame.sender == self._context.directory
        ):
            # A node that has lost its fabric says this only to the directory's node: others have to
            # hear it from there.
            if frame.sender == self._context.directory:
                self._context.effects.append(self.peers.answer(frame, Expelled()))
            return
        if not self.peers.is_known(frame) and not self._admits(frame):
            return
        wrong: ProtocolError | None = None
        bodies = self.peers.receive(frame, buffers, self._context.now)
        for number, (body, its_buffers) in enumerate(bodies):
            if number:  # the consequences of a message come before the next one
                self._settle()
            if not self.peers.is_gone(frame):
                try:
                    receive(frame.sender, body, its_buffers)
                except ProtocolError as error:
                    wrong = wrong or error  # continue: the messages after it were acknowledged, too
                except Exception as error:
                    what = f"{frame.sender!r} sent {type(body).__name__}, which"
                    log.exception("%s node %r could not carry out", what, self.name)
                    wrong = wrong or ProtocolError(f"{what} could not be carried out: {error!r}")
        if wrong is not None:
            raise wrong

    def _admits_invited(self, member: str, frame: Frame) -> bool:
        """Whether to listen to an invited member. If the directory has yet to announce it, its link
        sends the frame again."""
        if (invited := self.guard.invited.get(member)) is None:
            return False
        if isinstance(frame.body, Expelled):  # it may give up itself, and no other
            return self.directory is not None
        if invited.ended:
            self._context.effects.append(self.peers.answer(frame, Expelled(invited.ended)))
        return not invited.ended

    def _admits(self, frame: Frame) -> bool:
        """Whether to listen to a frame that comes from another process than the one we have a link
        with, or is for another process than this one."""
        if self.peers.is_gone(frame):
            self._context.effects.append(self.peers.answer(frame, Expelled()))
            return False
        if self.peers.is_stale(frame):
            # The sender may be outdated, too: its frame does not prove that it is the present
            # process of its name. The answer tells it our incarnation.
            self._context.effects.append(self.peers.answer(frame, Heard()))
            return False
        if self.peers.is_late(frame, self._context.now):
            return False
        if self.peers.restarted(frame):
            if self._may_be_orphan(frame.sender):
                # The sender may be in a new fabric already. Until that is known, keep what was sent
                # to its predecessor: the next node here would publish it again.
                return False
            self._lose(frame.sender)
            self.peers.drop(frame.sender)  # with the messages for its predecessor
        return not self.peers.is_greeting(frame)

    def _may_be_orphan(self, sender: str) -> bool:
        """Whether a program's node has not heard the directory lately, and does not depart yet."""
        directory = self._context.directory
        quiet = sender != directory and self.peers.is_quiet(directory, self._context.now)
        return quiet and self.departing.departs and not self.orphaned

    def _receive(self, source: str, body: Body, buffers: Sequence[Any]) -> None:
        if self.plane.bypasses and not isinstance(body, DATA_MESSAGES):
            self.plane.end_bypasses()
        match body:
            case Events() | StreamEnded() | FlowEnded() | FlowOpened() | Mark() | Skipped():
                self.inlets.receive(source, body, buffers)
            case AcknowledgementWanted(flow, inlet):
                self.inlets.hurry(inlet, flow)
            case _ if isinstance(body, Upstream):
                self.outlets.receive(body)
            case TypeAnnounced(description):
                self.registry.resolve(description)
            case CheckpointStored(stage_id):
                self.stages.checkpoint_stored(stage_id)
            case FromHome():
                self.stages.news(body)
            case FetchBlock() | Block():
                self.plane.blocks.receive(source, body, buffers)
            case HoldBlocks():
                self.stages.keeping.hold_for(source, body)
            case BlocksHeld():
                self.stages.keeping.confirmed(body)
            case Call(call_id, request):
                if isinstance(request, Help):
                    caller = self.peers.incarnation(source)
                    self._context.effects.append(GiveHelp(source, caller, call_id, request))
                    return
                answer = self.calls.answerer(source, call_id)
                try:
                    self._serve(source, request, answer)
                except Exception as failure:
                    # A fault of ours, or a bad argument from this process, which no decoder has
                    # checked: the caller gets an error and does not wait in vain.
                    what = type(request).__name__
                    log.exception("node %r could not carry out %s", self.name, what)
                    answer(None, ActiveBrokerError(f"{self.name!r} failed at {what}: {failure!r}"))
            case Answer(call_id, result, error):
                self.calls.answered(source, call_id, result, error)
            case Prepared() | Refused() | Started():
                if self.directory is not None:
                    self.directory.answered(body, source)
            case _ if isinstance(body, FromDirectory) and source != self._context.directory:
                raise ProtocolError(f"{source!r} sent {body!r}, which only the directory says.")
            case OpenCopy() | WriteCopy():
                records_copy.receive(self.plane, body)
            case MembersChanged(members, ranks):
                self._members_changed(members)
                self.routers.members_changed(ranks)
            case InvitedChanged(invited):
                self.guard.invited = {each.name: each for each in invited}
            case FlowPermitted():
                self.guard.permit(body)
            case ClientsChanged():
                self.routers.clients_changed(body)
            case ToRouter():
                self.routers.receive(source, body)
            case ExpectFlow(spec, recovers):
                self.inlets.expect(spec, recovers)
                self.peers.greet(spec.source, self._context.now)
            case Greet(peer):
                self.peers.greet(peer, self._context.now)
            case FailuresReported():
                self._context.effects.append(ShowFailures(body))
            case _ if isinstance(body, ToDirectory):
                if self.directory is not None:
                    self.directory.told(source, body)
            case Heard():
                pass
            case _ if not self.moves.receive(body, buffers):
                raise ProtocolError(f"{source!r} sent {body!r}, which this node does not expect.")

    def _settle(self) -> None:
        """Work off the consequences of a message or another input.

        First come the messages between parts of this node; then the facts that other parts have to
        know; then the stages and outlets that can continue; then, one by one, the messages of the
        node to itself.
        """
        plane = self.plane
        while True:
            if plane.under_way:
                item = plane.under_way.popleft()
                if isinstance(item, Arrival):
                    self.inlets.arrived(item)
                elif isinstance(item, NarrowArrival):
                    self.inlets.narrow_arrived(item)
                elif isinstance(item, Acknowledged):  # one for each batch that is delivered here
                    self.outlets.receive(item)
                else:
                    self._receive(self.name, item, ())
            elif plane.facts:
                self._learn(plane.facts.popleft())
            elif plane.touched:
                self.stages.go_on()
            elif self._local:
                body, buffers = self._local.popleft()
                self._receive(self.name, body, buffers)
            elif self.directory is None or not self.directory.settle():
                break
        self.outlets.send_events()

    def _learn(self, fact: Fact) -> None:
        self.plane.end_bypasses()
        match fact:
            case InputBegan(stage, flow):
                self.moves.flow_opened(stage, flow)
            case InputEnded(stage, flow, lost):
                self.moves.flow_ended(stage, flow, lost)
            case FilterSaved(stage, error):
                self.moves.saved(stage, error)
            case FilterChanged():
                self.orders.changed(fact)
            case SwitchAdvanced():
                self.orders.switches.go_on()
            case _:
                assert_never(fact)

    def _send(self, to: str, body: Body, buffers: Buffers = ()) -> None:
        if to == self.name:
            self._local.append((body, buffers))
        elif to == UNPLACED:
            return  # for a filter without a place: it is retained, and sent when there is one
        elif self.orphaned and to == self._context.directory:
            return
        else:
            self.outlets.send_events()
            self.peers.send(to, body, self._context.now, buffers)

    def _tell(self, to: str, body: Body) -> None:
        self._send(to, body)

    def _announce(self, to: str, type: EventType) -> None:
        if to == UNPLACED:
            return
        link = self.peers.link(to, self._context.now)
        if type.fingerprint not in link.announced:
            link.announced.add(type.fingerprint)
            self.departing.types[type.fingerprint] = type
            link.send(TypeAnnounced(describe(type)))

    # --- calls --------------------------------------------------------------------------------

    def _request(self, request: RequestMade) -> None:
        def done(result: Any, error: ActiveBrokerError | None) -> None:
            if isinstance(request.body, Join) and error is None:
                self.peers.members = {member.name: member for member in result}
            if isinstance(request.body, Leave) and self.orphaned:
                error = None  # it is in no fabric, as it asked; the last broker hears no more
            self._context.effects.append(Reply(request.id, result, error))

        body = request.body
        if isinstance(body, Leave) and body.name == self.name:
            body = replace(body, totals=totals(self.plane, self.outlets))
        if isinstance(body, ReportTotals):
            self.orders.carry_out(body, done)
        elif self.orphaned:
            done(None, Unreachable(self.orphaned, cause=Cause.FABRIC_LOST))
        elif request.helper and not self.peers.is_there(request.helper):
            done(None, Unreachable(f"{request.helper!r} is not in the fabric."))
        else:
            to = request.helper or self._context.directory
            self.calls.call(to, body, request.patience, done)

    def _serve(self, caller: str, body: Question | ChangeRequest | Order, done: Done) -> None:
        """Carry out a call: an order here, other calls at the directory."""
        if isinstance(body, Order):
            self.orders.carry_out(body, done)
        elif self.directory is not None:
            self.directory.request(body, done, caller)
        else:
            what = type(body).__name__
            error = ProtocolError(
                f"{self.name!r} does not keep the directory and cannot answer {what}; it is at "
                f"{self._context.directory!r}."
            )
            done(None, error)

    # --- time and loss ------------------------------------------------------------------------

    def _timer_fired(self, key: Timer) -> None:
        if key != "tick" or self.departing.under_way:
            self.plane.end_bypasses()
        match key:
            case "tick":
                self._tick()
            case "call", int(number):
                self.calls.expired(number)
            case "idle", int(number):
                self.stages.idle(number)
            case "log", int(number):
                self.stages.tend_log(number)
            case "watermark", int(number):
                self.plane.touch(number)
            case "progress", int(number):
                self.outlets.send_progress(number)
            case "held", int(number):
                self.outlets.hold_no_more(number)
            case "blocks":
                self.plane.blocks.sweep(() if self.directory is None else self.directory.blocks())
            case "ahead", str(channel):
                self.stages.keeping.drop_ahead(channel)
            case "awaited":
                self.outlets.await_no_more()
            case "departure":
                self.departing.end()
            case tuple() if self.directory is not None:
                self.directory.timer_fired(key)

    def _tick(self) -> None:
        for peer in self.detector.lost():
            self._lose(peer)
            self._settle()  # first handle the loss of one peer, then that of the next
        self.detector.knock()
        self.peers.tick(self._context.now)
        self.stages.tick(self.peers.links)
        self.inlets.tick()
        if self.directory is not None:
            self.directory.tick()
        if self.departing.under_way:
            self.departing.end_if_done()
        self._ticking = bool(self.peers.links) or self.active or self.departing.under_way
        if self._ticking:
            self._context.effects.append(SetTimer("tick", TICK))

    def _members_changed(self, members: tuple[Member, ...]) -> None:
        """Take the new members. A process that is no longer one is gone for everybody."""
        before, self.peers.members = self.peers.members, {each.name: each for each in members}
        self.departing.is_durable |= any(each.data for each in (*before.values(), *members))
        gone = [member for name, member in before.items() if name not in self.peers.members]
        if self.directory is not None:
            # It has freed what was for the lost. It keeps its links to those that leave, to answer.
            for member in gone:
                if self.peers.incarnation(member.name) == member.incarnation:
                    self._free(member.name)
            return
        for member in gone:
            self.peers.see_off(member.name, member.incarnation)
            if self.peers.is_succeeded(member):
                self.inlets.lost(member.name, unopened=True)
            else:
                self._lose(member.name)
        for member in members:
            if self.peers.is_successor(member):
                self._lose(member.name)

    def _lose(self, peer: str) -> None:
        """A peer is gone: free everything here that was for it or from it."""
        self.plane.end_bypasses()
        acknowledged = self.acknowledged() if peer == self._context.directory else {}
        left = self.departing.left("")  # now, with the subscribers at that peer
        if self.departing.departs and (self.orphaned or peer == self._context.directory):
            self.departing.note_lost(peer)
        self.peers.drop(peer)
        self._context.effects.append(ForgetPeer(peer))
        self._free(peer)
        # Before calls to the peer fail, and those that wait for them continue:
        if self.directory is not None:
            self.directory.lost(peer)
        elif peer == self._context.directory:
            self._lose_fabric(acknowledged, left)
        self.calls.lost(peer)

    def _free(self, peer: str) -> None:
        """End the flows to and from a peer, and its part in moves and switches."""
        self.guard.lost(peer)
        self.orders.switches.lost(peer)
        self.outlets.lost(peer)
        self.inlets.lost(peer)
        self.stages.keeping.lost(peer)
        self.moves.lost(peer)

    def _lose_fabric(self, acknowledged: dict[int, int], left: Legacy) -> None:
        self.detector.orphan()
        self.moves.abandon()
        if self.departing.departs:
            is_final = self.detector.barred is not None
            self.departing.begin(replace(left, reason=self.orphaned, is_final=is_final))
        else:
            self.departing.abandon(self.orphaned, acknowledged)

    @property
    def orphaned(self) -> str:
        """Why this node is in no fabric any more; empty while it is."""
        return self.detector.orphaned

    def departed(self, reason: str) -> Legacy:
        """What this node leaves behind if it ends now."""
        self.plane.end_bypasses()
        return self.departing.departed(reason)

    def acknowledged(self) -> dict[int, int]:
        """By supplier's outlet: all events before this number were taken over by all their
        subscribers."""
        return self.departing.acknowledged()

    @property
    def leads(self) -> bool:
        """Whether the directory runs in this process."""
        return self.directory is not None

    @property
    def active(self) -> bool:
        """Whether something is due by time alone, even without any peer."""
        return self.inlets.active or self.stages.active

    def _time(self) -> float:
        return self._context.now

    def _set_timer(self, key: Timer, after: float | None) -> None:
        self._context.effects.append(CancelTimer(key) if after is None else SetTimer(key, after))
