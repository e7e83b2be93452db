"""What a page asks for again and again: its graph, and the numbers of what it has selected."""

import heapq
from collections import Counter
from collections.abc import Iterator, Sequence

from msgspec.structs import asdict
from pydantic import BaseModel, Field

from activebroker.directory.topology.parts import SUPPLIER
from activebroker.http.views.devices import matching
from activebroker.http.views.graph import Edge, Node, Outline, edge_of, node_of, total
from activebroker.http.views.topology import Topology, Vertex, text_of
from activebroker.observe.finding import Finding
from activebroker.observe.times import watermark
from activebroker.observe.verdict import verdict
from activebroker.protocol.status import DeviceStatus, EndedMove, MoveStatus, PoolStatus
from activebroker.runners.partitioned.part import MERGER

LISTED, OF_A_KIND, NAMED_DEVICES = 50, 20, 5


class Notice(BaseModel):
    """A finding of the status."""

    kind: str
    severity: str
    subject: str
    text: str
    remedy: str
    command: str


class Totals(BaseModel):
    devices: int
    suppliers: int
    filters: int
    consumers: int
    published_rate: float | None
    spared: float | None = Field(description="The share that the first predicates rule out.")
    saves: float = Field(description="Bytes a second that Auto keeps off slow links.")


class Move(BaseModel):
    move: int
    node: str
    channel: str
    origins: list[str]
    destinations: list[str]
    state: str = Field(description="Its phase, or its outcome.")
    ended: bool


class Connector(BaseModel):
    name: str
    kind: str
    url: str
    at: str
    state: str
    error: str
    guarantee: str
    predicate: str
    read: int
    parsed: int
    written: int
    lag: int | None


class Fleet(BaseModel):
    present: int
    absent: int
    backlog: int = Field(description="Unacknowledged events in all spools, as last reported.")
    saved: int = Field(description="Bytes that small devices have not had to send.")


class Actors(BaseModel):
    running: int
    wanted: int
    least: int
    most: int
    lag: float | None = Field(description="Seconds for which events wait.")
    waits: str = Field(description="Why actors are missing.")
    decisions: list[tuple[float, str]] = Field(description="The latest first: time, and text.")


class Details(BaseModel):
    id: str
    at: str
    instead: str = Field(description="Why it is not at the place that was asked for.")
    placed: list[str] = Field(description="Why Auto has it, or each of its parts, where it is.")
    own: list[str] = Field(description="Its own predicate, for each parent.")
    why: str = Field(description="Why it is sent no less.")
    fields: tuple[str, ...] | None = Field(description="That it is sent; None for all.")
    key_groups: int
    cpu: float | None = Field(description="Cores.")
    state_bytes: int | None = Field(description="In the last checkpoint; None without one.")
    state_memory_bytes: int = Field(description="Estimated, at the last checkpoint.")
    state_disk_bytes: int = Field(description="In state stores, at the last checkpoint.")
    cache_hits: float | None = Field(description="Their share of the lookups; None without any.")
    keys: int
    queued: int = Field(description="Events that wait for it.")
    watermark: str
    waits_for: str = Field(description="The supplier that holds the watermark back.")
    log: tuple[int, int] | None = Field(description="Its first position, and its next.")
    connectors: list[Connector]
    fleet: Fleet | None = Field(default=None, description="The sums over all its devices.")
    gaps: list[tuple[float, str]] = Field(description="The latest first: its time, and its text.")
    actors: Actors | None = Field(default=None, description="Those of its RayPlace.")


class Overview(BaseModel):
    wait: float = Field(description="Seconds until there are newer numbers.")
    interval: float = Field(description="Seconds between two readings of this fabric.")
    focus: str
    brokers: list[str]
    verdict: str
    findings: list[Notice] = Field(description="Errors first; the first of each kind.")
    more_findings: int
    totals: Totals
    nodes: list[Node]
    edges: list[Edge] = Field(description="From the top down.")
    moves: list[Move]
    details: Details | None
    advice: dict[str, str] = Field(default={}, description="By pipeline, what would save much.")


class Match(BaseModel):
    node: Node
    edge: Edge | None


class Matches(BaseModel):
    count: int
    first: list[Match] = Field(description="Those with failures, then the busiest.")
    devices: int = Field(description="The number of devices that match.")
    first_devices: list[tuple[str, str, str]] = Field(description="Name, channel and state.")


def overview(topology: Topology, focus: str, interval: float) -> Overview:
    outline, status = Outline(topology, focus), topology.status
    found = topology.findings
    first = list(_first_of_each_kind(found))
    moves: list[EndedMove | MoveStatus] = [*status.ended_moves, *status.moves[:LISTED]]
    vertex = topology.vertices.get(focus)
    return Overview(
        wait=interval,
        interval=interval,
        focus=focus,
        brokers=topology.brokers,
        verdict=verdict(found),
        findings=[Notice(**asdict(each)) for each in first],
        more_findings=len(found) - len(first),
        totals=_totals(topology),
        nodes=outline.nodes(),
        edges=outline.edges(),
        moves=[_move(topology, each) for each in moves],
        details=None if vertex is None else _details(vertex, status.pools),
    )


def _first_of_each_kind(findings: list[Finding]) -> Iterator[Finding]:
    counts = Counter[str]()
    for each in findings:
        counts[each.kind] += 1
        if counts[each.kind] <= OF_A_KIND:
            yield each


def search(topology: Topology, text: str, group: str, focus: str) -> Matches:
    """The vertices, of all or of a group, with a text in a name, a place or a predicate."""
    among = Outline(topology, focus).groups.get(group, []) if group else topology.vertices.values()
    words = text.casefold().split()

    def fits(each: Vertex) -> bool:
        predicates = (text_of(hop.wants) for hop in each.into)
        known = " ".join((each.title, each.channel.name, *each.places, *predicates)).casefold()
        return all(word in known for word in words)

    def rank(each: Vertex) -> tuple[object, ...]:
        is_named = each.id == f"channel {text}"
        return not is_named, -each.failed, each.kind == "consumer", -(each.rate or 0), each.id

    found = list(filter(fits, among)) if words else among
    first = [
        Match(
            node=node_of(e), edge=edge_of(e.into[0].above.id, e.id, e.into[:1]) if e.into else None
        )
        for e in heapq.nsmallest(LISTED, found, rank)
    ]
    devices = [] if group else matching(topology, text)
    named = [(each.supplier, each.channel, each.state) for each in devices[:NAMED_DEVICES]]
    return Matches(count=len(found), first=first, devices=len(devices), first_devices=named)


def _move(topology: Topology, move: EndedMove | MoveStatus) -> Move:
    state = move.outcome if isinstance(move, EndedMove) else move.phase
    ended = isinstance(move, EndedMove)
    return Move(**asdict(move), node=topology.id_of(move.channel), state=state, ended=ended)


def _totals(topology: Topology) -> Totals:
    counts = Counter[str]()
    for each in topology.vertices.values():
        counts[each.kind] += each.count
    hops = [hop for root in topology.roots for hop in root.out if hop.below.kind != "relay"]
    offered = total(each.offered_rate for each in hops)
    return Totals(
        devices=len(topology.look.devices),
        suppliers=sum(len(each.suppliers) for each in topology.roots),
        filters=counts["filter"],
        consumers=counts["consumer"],
        published_rate=total(each.rate for each in topology.roots),
        spared=max(0, 1 - sum(each.sent_rate or 0 for each in hops) / offered) if offered else None,
        saves=sum(each.saves for each in topology.vertices.values()),
    )


def _actors(pool: PoolStatus) -> Actors:
    report = pool.report
    return Actors(
        running=len(pool.actors),
        wanted=report.wanted,
        least=pool.least,
        most=pool.most,
        lag=report.lag,
        waits=report.error or report.waits,
        decisions=[(e.time, f"{e.before} → {e.after}. {e.reason}") for e in report.decisions[::-1]],
    )


def _details(vertex: Vertex, pools: list[PoolStatus]) -> Details:
    channel, stages = vertex.channel, vertex.stages
    is_own = vertex.kind not in ("relay", "consumer")
    states = [each.state_bytes for each in stages if each.state_bytes is not None]
    lookups = sum(each.state_lookups for each in stages)
    return Details(
        id=vertex.id,
        at="" if not is_own else SUPPLIER if channel.at_devices else channel.at,
        instead=channel.instead if is_own else "",
        placed=[each.placed for each in vertex.automatic],
        own=[text_of(hop.own or hop.wants) for hop in vertex.into],
        why=channel.why if is_own else "",
        fields=channel.fields if is_own else None,
        key_groups=len(channel.branches) if channel.role == MERGER else 0,
        cpu=vertex.cpu,
        state_bytes=sum(states) if states else None,
        state_memory_bytes=sum(each.state_memory_bytes for each in stages),
        state_disk_bytes=sum(each.state_disk_bytes for each in stages),
        cache_hits=sum(each.state_cache_hits for each in stages) / lookups if lookups else None,
        keys=sum(each.keys for each in stages),
        queued=sum(each.queue_length + each.waiting_events for each in stages),
        watermark=next((watermark(each.watermark) for each in stages if each.watermark), ""),
        waits_for=next((each.waits_for for each in stages if each.waits_for), ""),
        log=next((each.log for each in stages if each.log), None),
        connectors=[Connector(**asdict(each)) for each in vertex.connectors[:LISTED]],
        fleet=_fleet(channel.devices) if is_own and channel.devices else None,
        gaps=[(each.time, str(each)) for each in channel.gaps[::-1][:LISTED]],
        actors=next((_actors(e) for e in pools if is_own and e.channel == channel.name), None),
    )


def _fleet(devices: Sequence[DeviceStatus]) -> Fleet:
    absent = sum(each.absent_since is not None for each in devices)
    backlog, saved = sum(each.backlog for each in devices), sum(each.saved for each in devices)
    return Fleet(present=len(devices) - absent, absent=absent, backlog=backlog, saved=saved)
