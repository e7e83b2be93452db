"""Frames with events take a detour through brokers; see docs/internals/multicast.md.

Such a frame has its number on the link to its target, which retains it as it does any other. If a
broker on the way fails, the link sends the frame itself. So flows know nothing of all this.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

from msgspec.structs import replace

from activebroker.core.errors import ProtocolError
from activebroker.events import load
from activebroker.matching import Chunk
from activebroker.node.context import Context
from activebroker.node.links.link import Link
from activebroker.node.links.peers import Peers
from activebroker.node.multicast.paths import Paths, carries
from activebroker.node.multicast.row_cache import RowCache, Rows
from activebroker.protocol.flows import Events
from activebroker.protocol.frame import PROTOCOL_VERSION, Buffers, Frame
from activebroker.protocol.routing import MAX_COPIES, Copy, Multicast

DETOUR_TIMEOUT = 3.0  # seconds for which a target may miss a frame, plus its time at this rate:
SLOWEST_LINK = 2000  # bytes a second
LONGEST_DETOUR = 60.0
REST = 10.0  # seconds without detours to a target, after one has failed
IDLE_CACHE = 30.0  # seconds; a receiver waits four times as long


@dataclass(slots=True)
class _Hop:
    """What this node has for one link."""

    link: Link
    sent: RowCache = field(default_factory=RowCache)
    received: RowCache = field(default_factory=RowCache)
    brokers: dict[str, Link] = field(default_factory=dict)  # that have frames for this peer
    rests_until: float = 0.0


class Carrier:
    def __init__(self, context: Context, peers: Peers) -> None:
        self._context = context
        self._peers = peers
        self.paths = Paths(peers)
        self.arrived: deque[tuple[Frame, Buffers, str]] = deque()  # for here, with their senders
        self._hops: dict[str, _Hop] = {}
        self._drafts: dict[str, tuple[Multicast, Buffers]] = {}  # by peer, until `flush`
        self._number = 0

    def send(self, root: str, target: str, head: Events, chunk: Chunk, buffers: Buffers) -> bool:
        """Send a message along its path. Returns False if the caller has to send it directly."""
        if not (path := self.paths.of(root, target)):
            return False
        hop, me = self._hop(target), self._peers.me
        if not hop.link.peer_incarnation or self._context.now < hop.rests_until:
            return False
        if not all(self._answers(broker) for broker in path):
            return False
        for broker in path:
            hop.brokers.setdefault(broker, self._peers.link(broker, self._context.now))
        # No message may wait on a link behind a frame that it has to bring, nor behind a later one.
        self._flush(target)
        if hop.link.pacer and (path[0] == target or not hop.link.is_clear(self._context.now)):
            return False  # a paced link numbers messages only as they leave
        seq = hop.link.next_number() + (path[0] == target)
        copy = Copy(target, hop.link.peer_incarnation, seq, path, head, ())
        self._pass_on((me.name, me.incarnation), copy, Rows(chunk.batch, chunk.buffers))
        self._flush(target)
        hop.link.detour(head, buffers)
        return True

    def receive(self, source: str, body: Multicast, buffers: Buffers) -> None:
        """Raises ProtocolError. What is dropped here, its origin sends again."""
        head, members = body.copies[0].head, self._peers.members
        if source != body.origin[0] and not carries(members.get(source)):
            return
        if not body.copies[0].excerpts:
            self._take(body, body.copies[0], buffers)
            return
        cache = self._hop(source).received
        cache.used_at = self._context.now
        if body.number:
            if (type_ := self._context.registry.get(head.type)) is None:
                raise ProtocolError(f"{source!r} sent events of a type that was not announced.")
            cache.add(body.number, Rows(load(type_, head.supplier, buffers), buffers))
        try:
            self._distribute(body, cache)
        finally:
            self.flush()

    def _distribute(self, body: Multicast, cache: RowCache) -> None:
        for copy in body.copies:
            rows = cache.assemble(copy.excerpts)
            cache.trim()
            if rows is not None and copy.target == self._context.here:
                self._take(body, copy, rows.buffers)
            elif rows is not None and self._peers.is_there((*copy.path, copy.target)[0]):
                self._pass_on(body.origin, copy, rows)

    def flush(self) -> None:
        for peer in list(self._drafts):
            self._flush(peer)

    def tick(self) -> None:
        """Give up the detours that have failed, and free idle caches."""
        now = self._context.now
        for peer, hop in list(self._hops.items()):
            if self._peers.links.get(peer) is not hop.link:
                del self._hops[peer]
                continue
            if not hop.link.detoured:
                hop.brokers.clear()
            elif self._has_failed(hop):
                hop.link.end_detours()
                hop.rests_until = now + REST
            if hop.sent.batches and now - hop.sent.used_at > IDLE_CACHE:
                hop.sent = RowCache()
            if hop.received.batches and now - hop.received.used_at > 4 * IDLE_CACHE:
                hop.received = RowCache()

    def _has_failed(self, hop: _Hop) -> bool:
        links, nbytes = self._peers.links, next(iter(hop.link.detoured.values()))
        if any(links.get(n) is not link or not self._answers(n) for n, link in hop.brokers.items()):
            return True
        timeout = min(DETOUR_TIMEOUT + nbytes / SLOWEST_LINK, LONGEST_DETOUR)
        return self._context.now - hop.link.missed_since > timeout

    def _answers(self, broker: str) -> bool:
        return self._peers.is_there(broker) and not self._peers.is_overdue(
            broker, self._context.now
        )

    def _take(self, body: Multicast, copy: Copy, buffers: Buffers) -> None:
        frame = Frame(PROTOCOL_VERSION, *body.origin, copy.incarnation, copy.seq, 0, (), copy.head)
        if copy.target == self._context.here and self._peers.is_known(frame):
            self.arrived.append((frame, buffers, frame.sender))

    def _pass_on(self, origin: tuple[str, int], copy: Copy, rows: Rows) -> None:
        """Send a copy to the next broker of its path, or else to its target."""
        if not copy.path:
            last = Multicast(origin, 0, [replace(copy, excerpts=())])
            self._peers.send(copy.target, last, self._context.now, rows.buffers)
            return
        peer, path = copy.path[0], copy.path[1:]
        cache = self._hop(peer).sent
        cache.used_at = self._context.now
        excerpts, new = cache.find(rows)
        if new is not None:
            self._flush(peer)
            self._context.announce(peer, new.batch.type)
            self._number += 1
            cache.add(self._number, new)
            excerpts += ((self._number, b""),)
            self._drafts[peer] = Multicast(origin, self._number, []), new.buffers
        cache.trim()
        draft, _ = self._drafts.setdefault(peer, (Multicast(origin, 0, []), ()))
        draft.copies.append(replace(copy, path=path, excerpts=excerpts))
        if len(draft.copies) == MAX_COPIES:
            self._flush(peer)

    def _flush(self, peer: str) -> None:
        if (draft := self._drafts.pop(peer, None)) is not None:
            self._peers.send(peer, draft[0], self._context.now, draft[1])

    def _hop(self, peer: str) -> _Hop:
        link = self._peers.link(peer, self._context.now)
        if (hop := self._hops.get(peer)) is None or hop.link is not link:
            hop = self._hops[peer] = _Hop(link)
        return hop
