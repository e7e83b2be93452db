"""The sending ends of shared streams; see docs/internals/shared-streams.md.

Subscribers that want a few rows of a batch get one message for each node, with one credit window
and one acknowledgement. Each row still belongs to a flow, and both ways use the same link. So the
way can be chosen for each batch anew, and order needs no handshake.
"""

from __future__ import annotations

import itertools
import sys
from collections.abc import Callable
from dataclasses import dataclass, field

from activebroker.core.limits import FLOW_CREDIT_BYTES, MAX_FLOWS_PER_MESSAGE
from activebroker.core.names import member_of
from activebroker.core.streams import supplier_in
from activebroker.events.slices import SHORT, sizes_of
from activebroker.filters.event_time.progress import is_progress
from activebroker.matching import Chunk, Wanted
from activebroker.node.dataplane.flow.excerpt import Excerpt, compact
from activebroker.node.dataplane.flow.outlet import Outlet
from activebroker.node.dataplane.flow.shared_batch import To
from activebroker.node.dataplane.flow.subscribers import OutFlow, Subscriber
from activebroker.node.dataplane.plane import Plane
from activebroker.protocol.flows import Share, StreamAcknowledged, StreamHead
from activebroker.protocol.numbered import is_numbered
from activebroker.protocol.specs import FlowSpec, Offset

MIN_MEMBERS = 4  # subscribers of an outlet that has shared streams
SHARE_BYTES = 64 << 10  # of a selection; a larger one is paced by the credit of its own flow
FLOW_BYTES = 16  # of credit, for each flow that a message names

Origin = tuple[str, int]  # an outlet, after the node from which its rows came; "" if they did not


@dataclass(slots=True)
class Draft:
    """A message of a stream, while it is filled."""

    target: str
    to: list[To] = field(default_factory=list)
    shares: list[Share] = field(default_factory=list)
    owed: list[tuple[OutFlow, Offset]] = field(default_factory=list)  # acknowledgements


class Drafts:
    """The messages that take rows of one chunk to their nodes."""

    def __init__(self, chunk: Chunk) -> None:
        self.chunk, self.supplier = chunk, sys.intern(chunk.batch.supplier)
        self.all: list[Draft] = []
        self._open: dict[str, Draft] = {}

    def add(
        self, member: Subscriber, rows: list[int], certain: bool, upto: Offset, nbytes: int
    ) -> None:
        assert member.flow is not None
        member.count(self.supplier, upto, len(rows), nbytes)
        flow = member.flow
        draft = self._open.get(flow.target)
        if draft is None or len(draft.to) == MAX_FLOWS_PER_MESSAGE:
            draft = self._open[flow.target] = Draft(flow.target)
            self.all.append(draft)
        draft.to.append(flow.to)
        if (shares := draft.shares) and shares[-1].rows is rows and shares[-1].certain == certain:
            shares[-1].flows += 1
        else:
            shares.append(Share(1, certain, rows, nbytes, self.chunk.upto[1] - upto[1]))
        if member.tracks or member.retains:
            draft.owed.append((flow, upto))


Ship = Callable[[Outlet | None, Chunk, Draft, StreamHead], None]
Owed = tuple[str, list[tuple[OutFlow, Offset]], Callable[[], None] | None]


class StreamSender:
    """Messages are numbered through all streams of a node. A stream without any in flight has no
    state."""

    def __init__(self, plane: Plane, ship: Ship) -> None:
        self._plane = plane
        self._ship = ship
        self._numbers = itertools.count()
        # Messages, by target and number.
        self.unacknowledged: dict[tuple[str, int], Owed] = {}
        self.unpaid: dict[tuple[str, int], tuple[Origin, int]] = {}
        # Consumed by an invited member, which could leave any number of them unacknowledged.
        self._withheld: set[tuple[str, int]] = set()
        self.in_flight: dict[Origin, dict[str, int]] = {}  # bytes, by target
        # The origins of streams without credit, and who waits for that.
        self.congested: dict[Origin, list[Callable[[], None]]] = {}

    def serve(self, outlet: Outlet, chunk: Chunk, wanted: list[Wanted]) -> list[Wanted]:
        """Send the short selections of a chunk; return what is left for flows of their own."""
        batch, upto, subscribers = chunk.batch, chunk.upto, outlet.subscribers.data
        if len(subscribers) < MIN_MEMBERS or not is_shareable(chunk):
            return wanted
        short: list[Wanted] = []
        left: list[Wanted] = []
        for each in wanted:
            (short if len(each.rows) <= SHORT and each.decided else left).append(each)
        if not short:
            return wanted
        selections = [e.rows if isinstance(e.rows, list) else [*map(int, e.rows)] for e in short]
        seqs = batch.seqs.tolist() if outlet.is_source else None
        drafts, supplier, here = Drafts(chunk), batch.supplier, self._plane.context.here
        retained: list[Excerpt] = []
        events = total = 0
        for each, rows, nbytes in zip(short, selections, sizes_of(batch, selections), strict=True):
            if seqs is not None:  # see `Outlet._send_to`
                upto = upto[0], seqs[rows[-1]] + 1
            others, certain = [], each.certain
            for name in each.names:
                member = subscribers[name]
                if (flow := member.open_flow(supplier)) is None or nbytes > SHARE_BYTES:
                    others.append(name)
                elif flow.shared and (certain or not flow.feeds_stage):
                    drafts.add(member, rows, certain, upto, nbytes)
                    if member.retains:
                        retained.append(Excerpt(chunk, rows, certain, upto, nbytes))
                        outlet.keep(member, supplier, retained[-1])
                elif (
                    certain
                    and flow.target == here
                    and not member.retains
                    and self._pass_beside(flow.spec, drafts, rows, upto, nbytes)
                ):
                    member.count(supplier, upto, len(rows), nbytes)
                else:
                    others.append(name)
            served = len(each.names) - len(others)
            events, total = events + len(rows) * served, total + nbytes * served
            if others:
                left.append(Wanted(each.interest, others, each.rows, certain))
        outlet.count_sent(events, total)
        compact(retained)
        self.send(("", outlet.id), drafts, bool(retained) or outlet.tracks)
        return left

    def send(
        self, origin: Origin, drafts: Drafts, urgent: bool, then: Callable[[], None] | None = None
    ) -> None:
        """`then` is called for each message, when it is answered or its target is lost."""
        for draft in drafts.all:
            number, target = next(self._numbers), draft.target
            nbytes = min(drafts.chunk.nbytes, sum([each.nbytes for each in draft.shares]))
            nbytes += FLOW_BYTES * len(draft.to)
            self.unacknowledged[target, number] = drafts.supplier, draft.owed, then
            self.unpaid[target, number] = origin, nbytes
            self._charge(origin, target, nbytes)
            head = StreamHead(number, origin[1], len(draft.shares), nbytes, urgent)
            self._ship(self._outlet(origin), drafts.chunk, draft, head)

    def answered(self, peer: str, body: StreamAcknowledged) -> None:
        for number, excepted in body.received.items():
            if (message := self.unacknowledged.pop((peer, number), None)) is not None:
                self._acknowledge(message, set(excepted))
                if (peer, number) in self._withheld:
                    self._withheld.remove((peer, number))
                    self._credit(peer, number)
        for number in body.consumed:
            if (peer, number) in self.unacknowledged and member_of(peer):
                self._withheld.add((peer, number))
            else:
                self._credit(peer, number)

    def lost(self, peer: str) -> None:
        """A node is gone: each subscriber there owes its own acknowledgements."""
        excepted = {
            number: [flow.spec.id for flow, _ in owed]
            for (target, number), (_, owed, _) in self.unacknowledged.items()
            if target == peer
        }
        self.answered(peer, StreamAcknowledged(excepted, [number for _, number in self.unpaid]))

    def _pass_beside(
        self, spec: FlowSpec, drafts: Drafts, rows: list[int], upto: Offset, nbytes: int
    ) -> bool:
        """Give rows to the subscribers of a filter at this node, if it can be folded."""
        stages = self._plane.stages
        if self._plane.under_way:  # it may have earlier items for the filter
            return False
        fold = stages.folds.get(spec.inlet) or stages.fold(spec.inlet)
        if fold is None or fold.recovers:
            return False
        members = fold.take(spec.id, drafts.chunk, upto, len(rows), nbytes)
        for member in members or ():
            drafts.add(member, rows, True, upto, nbytes)
        return members is not None

    def _acknowledge(self, message: Owed, excepted: set[int]) -> None:
        (supplier, owed, then), plane = message, self._plane
        outlets, folds = plane.outlets, plane.stages.folds
        for flow, upto in owed:
            spec = flow.spec
            if (outlet := outlets.get(id := spec.outlet)) is None:
                continue
            if (member := outlet.subscribers.data.get(spec.subscriber)) is None:
                continue
            if excepted and spec.id in excepted:
                member.detach()
            else:
                member.acknowledge_shared(supplier, upto)
                if member.closed:
                    outlet.acknowledge(member.name, {})
            if id not in folds or id in plane.awake:
                plane.touch(id)
        if then is not None:
            then()

    def _credit(self, peer: str, number: int) -> None:
        if (paid := self.unpaid.pop((peer, number), None)) is not None:
            self._charge(paid[0], peer, -paid[1])

    def _charge(self, origin: Origin, target: str, nbytes: int) -> None:
        streams = self.in_flight.setdefault(origin, {})
        if now := streams.pop(target, 0) + nbytes:
            streams[target] = now
        elif not streams:
            del self.in_flight[origin]
        if (now >= FLOW_CREDIT_BYTES) == (now - nbytes >= FLOW_CREDIT_BYTES):
            return
        full = tuple(node for node, its in streams.items() if its >= FLOW_CREDIT_BYTES)
        if (outlet := self._outlet(origin)) is not None:
            outlet.congested = full
            self._plane.touch(outlet.id)
        if full:
            self.congested.setdefault(origin, [])
        else:
            for relieved in self.congested.pop(origin):
                relieved()

    def _outlet(self, origin: Origin) -> Outlet | None:
        return None if origin[0] else self._plane.outlets.get(origin[1])


def is_shareable(chunk: Chunk) -> bool:
    """Whether no inlet has to look at a chunk: it is not numbered, logged, replayed or progress."""
    is_plain = chunk.positions is None and not (is_numbered(chunk.upto) or is_progress(chunk.batch))
    return is_plain and chunk.batch.supplier == supplier_in(chunk.batch.supplier)
