"""Channels in the topology: those with suppliers, and those that a filter derives from another.

Inlets, channels and relays refer to each other, and so share a module.
"""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Iterator, MutableMapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from typing import ClassVar

from activebroker.core.errors import Cause
from activebroker.core.limits import MAX_FORMER_MEMBERS
from activebroker.directory.model.dead_letter_ledger import Remains
from activebroker.directory.model.parts import CONSUMER, SPARK, SUPPLIER, Outlet, Stage
from activebroker.directory.model.routes import Routes
from activebroker.directory.model.shared_objects import Home
from activebroker.events import TypeDescription
from activebroker.filters import Envelope
from activebroker.filters.event_time.placeholders import PARENT, SOURCE, stands_for
from activebroker.filters.partitioned.part import MERGER, PARTITIONER, Part
from activebroker.filters.runners.join_runner import branch_prefix
from activebroker.matching import EVERYTHING, Interest
from activebroker.matching.interest import interest_of
from activebroker.matching.rights import narrowed
from activebroker.protocol.roles import (
    BranchRole,
    FilterRole,
    LogRole,
    PartRole,
    RelayRole,
    Role,
    SequencerRole,
    SinkRole,
)
from activebroker.protocol.specs import (
    BY_SUPPLIER,
    CAUSAL,
    DIRECT,
    UNPLACED,
    ChannelInfo,
    Checkpoint,
    ConnectorSpec,
    Had,
    Horizon,
    LogSpec,
    Offset,
    Offsets,
    Ordering,
    Replay,
    Since,
    later,
)
from activebroker.protocol.stage_spec import InputSpec, StageSpec


@dataclass(slots=True)
class Next:
    """A change of a filter to another envelope, while it is under way."""

    id: int  # tells this change from others
    envelope: Envelope
    late: bool = False  # it is still under way after its request was answered
    apart: int = 0  # the stage that makes the new state of a filter that runs nowhere
    node: str = ""  # of that stage


@dataclass(slots=True)
class Inlet:
    """Where a channel's events arrive at a node.

    The inlet of a relay is fed by one outlet only.
    """

    id: int
    node: str
    interest: Interest = EVERYTHING
    makes: Made | None = None  # the channel whose filter it feeds, or the relay; None: subscription
    # It feeds a filter at its suppliers: it is fed by outlets of its own node only, and by none
    # that feeds another inlet of the filter.
    beside: bool = False
    recovers: bool = False  # if its node is lost, what it feeds restarts elsewhere
    log: Since | None = None  # where in the channel's log it begins
    absent: tuple[str, ...] = ()  # suppliers lost before its subscription switched here
    incarnation: int = 0  # of a subscription's process
    had: Offsets = field(default_factory=dict)  # what a subscription that is made again has
    own_right: str = ""  # of a subscription

    @property
    def right(self) -> str:
        """The right that all flows into it carry."""
        return self.own_right if self.makes is None else self.makes.input_right

    @property
    def subscribers(self) -> int | str:
        """A key for the inlets that share a channel's streams between them: this one alone, or all
        inlets of a filter at its suppliers."""
        return self.subscriber if self.beside else self.id

    @property
    def subscriber(self) -> str:
        """The name of the subscriber that the inlet belongs to, at whichever node."""
        return f"inlet {self.id}" if self.makes is None else self.makes.name

    @property
    def start(self) -> Since | None:
        """Where in the channel's log its subscription, or its filter, begins."""
        replay = None if self.makes is None else self.makes.replay
        return self.log if replay is None else replay.start

    @property
    def unfed(self) -> bool:
        return self.makes is not None and self.makes.unfed

    @property
    def relays(self) -> bool:
        """Whether this is the inlet of a relay."""
        return self.makes is not None and self.makes.is_relay


@dataclass(slots=True, eq=False)
class _Channel:
    """What root and derived channels have in common."""

    name: str
    type: TypeDescription
    closed: bool = False
    ended: str = ""  # why, in words
    cause: str = Cause.CLOSED  # and as data
    outlets: MutableMapping[int, Outlet] = field(default_factory=dict)
    inlets: dict[int, Inlet] = field(default_factory=dict)
    # Outlets that have ended, and may still retain events for subscribers.
    left: MutableMapping[int, Outlet] = field(default_factory=dict)
    # By name, the offsets after which each has had the channel's events.
    subscribers: dict[str, Offsets] = field(default_factory=dict)
    # The versions of the event class that processes have opened it with. Derived channels with
    # events of the same class share this list.
    versions: list[TypeDescription] = field(default_factory=list)
    remains: Remains | None = None  # its dead letters, once it is closed

    @property
    def known_as(self) -> str:
        """The name by which users take its events."""
        return self.name

    @property
    def types(self) -> tuple[TypeDescription, ...]:
        """The versions that its events may have."""
        return self.type, *self.versions

    def restricts(self, right: str) -> str:
        """The right that its outlets have to enforce for a subscriber with this one."""
        return right

    def outlet(self, supplier: str) -> Outlet | None:
        """The outlet of a supplier, in the supplier's own process."""
        outlets = self.outlets.values()
        return next((each for each in outlets if each.supplier == supplier), None)

    def forget_filter(self, name: str) -> None:
        """A new filter takes a name: what was noted of an earlier one is not true of it."""
        self.subscribers.pop(name, None)


@dataclass(slots=True, eq=False)
class Root(_Channel):
    """A channel with suppliers; each has an outlet in its own process."""

    recovers: ClassVar[bool] = False
    sequenced: ClassVar[bool] = True

    # By supplier whose process was lost: the subscribers, here and below, for which it had selected
    # events. Each comes with the offset after which the selection was for it.
    absent: dict[str, dict[str, Offset]] = field(default_factory=dict)
    # The subscribers, here and below, when the fabric restarted: each with the era in which it had
    # come, and where it began. A supplier that has been away since an earlier era never served it.
    before_restart: dict[str, tuple[int, Offsets]] = field(default_factory=dict)
    # By supplier that has continued a stream, the last era in which it did; the latest is last.
    # Under "", that of all who are forgotten.
    returned: dict[str, int] = field(default_factory=dict)
    # Of those that have come back: up to here they may publish such events again.
    repeated: Offsets = field(default_factory=dict)
    # By supplier that has ended, its node: filters there may still have its last events.
    former: dict[str, str] = field(default_factory=dict)
    complete: dict[str, None] = field(default_factory=dict)  # those of them whose streams ended
    # By name, whether each may have unread input; see `handlers/sources.py`.
    sources: dict[str, bool] = field(default_factory=dict)
    routing: str = DIRECT
    chosen: str = ""  # why, if the fabric has chosen that policy
    routes: Routes | None = None  # unless it is direct
    order: Ordering = BY_SUPPLIER
    # With causal order: its only subscriber, from which all others take its events.
    sequencer: Sequencer | None = None

    @property
    def root(self) -> Root:
        return self

    @property
    def info(self) -> ChannelInfo:
        return ChannelInfo(self.name, self.type, None, self.routing, self.order)

    def forget_filter(self, name: str) -> None:
        self.subscribers.pop(name, None)
        self.before_restart.pop(name, None)
        for served in self.absent.values():
            served.pop(name, None)

    def remember(self, supplier: str, node: str) -> None:
        """A supplier has ended at a node."""
        self.former.pop(supplier, None)
        self.complete.pop(supplier, None)
        self.former[supplier] = node
        if len(self.former) > MAX_FORMER_MEMBERS:
            del self.former[oldest := next(iter(self.former))]
            self.complete.pop(oldest, None)

    def offsets_at(self, node: str, offsets: Offsets) -> Offsets:
        """The offsets without those of suppliers at other nodes, which may be thousands."""
        if not offsets:
            return offsets
        elsewhere = {each.supplier for each in self.outlets.values() if each.node != node}
        return {name: offsets[name] for name in offsets if name not in elsewhere}


@dataclass(slots=True, eq=False)
class Junction(Root):
    """The parent of a filter that has several: its outlets are those of its branches, which all
    feed its inlets. It is no channel for users, and the root of all that is derived below it."""

    recovers: ClassVar[bool] = True
    sequenced: ClassVar[bool] = False

    branches: list[JoinBranch] = field(default_factory=list)

    def restricts(self, right: str) -> str:
        return ""  # its branches have the right of its only subscriber

    def add(self, branch: JoinBranch) -> None:
        self.branches.append(branch)
        branch.junction, branch.inlets, branch.subscribers = self, self.inlets, self.subscribers
        self.outlets = ChainMap(*(each.outlets for each in self.branches))
        self.left = ChainMap(*(each.left for each in self.branches))


@dataclass(slots=True, eq=False)
class Derived(_Channel):
    """A channel with the events that a filter makes of another channel; each of the filter's stages
    has an outlet."""

    supplier: ClassVar[None] = None  # its outlets are not one supplier's
    is_relay: ClassVar[bool] = False
    is_log: ClassVar[bool] = False
    harmless: ClassVar[bool] = False  # its stages run no code of users, and so cause no deaths
    _: KW_ONLY
    parent: Channel
    envelope: Envelope
    at: str  # the filter's place
    owner: str  # the process that derived the channel
    asked: str  # the place where the filter was asked to run
    instead: str = ""  # why the filter is not there
    owned: bool = True  # the owner is still a member
    lease: float | None = None  # seconds that it lives without owner and consumer; None: for ever
    runs_out: float | None = None  # when that time is over
    stages: dict[int, Stage] = field(default_factory=dict)
    next: Next | None = None  # the change under way
    # From where the filter restarts if its node is lost. Without one, it begins anew if it is
    # `fresh`, and cannot continue if not.
    checkpoint: Checkpoint | None = None
    fresh: bool = True
    # The filter is at its suppliers again, but what it made at an earlier place may still be lost:
    # until then it can restart elsewhere.
    returning: bool = False
    stopped: bool = False  # by an error, so that it does not continue anywhere
    trouble: str = ""  # why it keeps no events, as reported to suppliers: see `broken_promises.py`
    replay: Replay | None = None  # it starts in the past: its parent is a log
    again: bool = False  # its program has restored it; or it is a log, and has been opened
    durable: bool = False  # its fabric has data directories
    onward: Interest = EVERYTHING  # what its subscribers want, of the filter's input
    # Up to here, events may have been selected by an earlier `onward`. None: not asked yet.
    whole_after: Offsets | None = field(default_factory=dict)
    gated: bool = False  # its filter is to begin at the marks of a switch
    awaits: bool = False  # a stage keeps events for subscribers that are to join the fabric again
    horizon: Horizon = field(default_factory=Horizon)  # of a filter with intercept hooks
    replays: bool = False  # its filter is aligned, was recovered, and has not been reviewed since
    first_two: tuple[str, ...] = ()  # suppliers, of a filter with `keys_apart`
    branches: Sequence[JoinBranch] = ()  # of its parent, if that is a junction
    part: Part | None = None  # of a filter on several brokers: see `partitioned.py`
    shared: Home | None = None  # of its filter's shared objects
    fallen: tuple[tuple[str, int], ...] = ()  # (node, stage): earlier places lost during a move
    fenced: int = 0  # stages up to this id have been replaced: nothing of them counts any more
    born: int = 0  # stages up to this id were of earlier channels
    delivered: Offsets = field(default_factory=dict)  # the most that a subscriber has said it has
    # By inlet, the subscriptions that were lost with their processes: where each had begun.
    away: dict[int, Had] = field(default_factory=dict)
    right: str = ""  # of the member that has derived it: see `rights.py`

    def restricts(self, right: str) -> str:
        return "" if right == self.right else right  # all its events come of allowed rows

    @property
    def input_right(self) -> str:
        """The right that the flows into its filter carry."""
        return self.right and self.parent.restricts(self.right)

    def take(self, envelope: Envelope) -> None:
        """The change under way is done: the checkpoint, if there is one, is of this envelope."""
        self.envelope, self.next = envelope, None
        if not self.is_hidden_part:
            self.type = envelope.output

    @property
    def aligns(self) -> bool:
        """Whether its stage merges the streams of all suppliers by time."""
        merges = self.part is None or self.part.role == PARTITIONER
        return self.envelope.alignment is not None and self.envelope.shared and merges

    @property
    def reads_log(self) -> bool:
        """Whether its filter, or one above it, starts in the past."""
        above = self.heads or self.sources
        return self.replay is not None or any(isinstance(e, Derived) and e.reads_log for e in above)

    @property
    def own_stream(self) -> str:
        """The supplier of all its events, if they are the results of a window or a pattern."""
        return "" if self.envelope.alignment is None else self.envelope.alignment.stream

    @property
    def suppliers(self) -> dict[str, int]:
        """The streams into its filter that are open, with their numbers."""
        return {name: 0 if each is None else each.stream for name, each in streams_into(self)}

    @property
    def announced(self) -> dict[str, int]:
        """Its `suppliers`, and the placeholders for those that are to come."""
        return self.suppliers | dict.fromkeys(awaited_by(self), 0)

    def passes_on(self, stream: str) -> bool:
        """Whether events of a stream into its filter may be among its own."""
        return not stream.startswith(tuple(map(branch_prefix, self.envelope.absorbed)))

    @property
    def is_hidden_part(self) -> bool:
        """Whether it is the partitioner or a key group of a filter on several brokers."""
        return self.part is not None and self.part.role != MERGER

    @property
    def partitioner(self) -> Derived | None:
        """Its partitioner, if it is the merger of a filter on several brokers."""
        above = self.branches[0].parent if self.part and self.branches else None
        return above if isinstance(above, Derived) else None

    @property
    def heads(self) -> Sequence[Derived]:
        """The hidden channels by which its parents feed it, if there are any."""
        return self.branches if (first := self.partitioner) is None else (first,)

    @property
    def parts(self) -> Sequence[Derived]:
        """All hidden channels that belong to it, parents first."""
        return self.branches if self.part is None else (*self.heads, *self.branches)

    def remember(self, inlet: Inlet) -> int | None:
        """A subscription is lost with its process, which may make it again. Returns the inlet of
        one that is forgotten instead."""
        if self.recovers:  # else the filter may begin anew, and count from the start
            self.away.pop(inlet.id, None)
            self.away[inlet.id] = Had(inlet.incarnation, self.subscribers.get(inlet.subscriber, {}))
            if len(self.away) > MAX_FORMER_MEMBERS:
                del self.away[oldest := next(iter(self.away))]
                return oldest
        return None

    def has_waited_for(self, inlet: int) -> bool:
        """Whether the filter has not run since the fabric resumed, and this subscription is from
        before. Then it misses nothing, not even what suppliers have published again meanwhile."""
        unplaced = all(stage.node == UNPLACED for stage in self.stages.values())
        return self.awaits and unplaced and inlet in self.away

    def had(self, inlet: int, told: Had | None, durable: bool) -> Offsets:
        """What a subscription that is made again has of the events that the filter makes once more
        when it is recovered. What its process has `told` may be of another filter's offsets. Not so
        that of a later process in a `durable` fabric, which joins no other."""
        if (known := self.away.get(inlet)) is None:  # a full disk may not have stored it
            return told.offsets if told is not None and durable and self.recovers else {}
        if told is None or told.incarnation < known.incarnation:
            return known.offsets
        if told.incarnation > known.incarnation and not durable:
            return known.offsets
        return later(known.offsets, told.offsets)

    @property
    def sources(self) -> Sequence[Channel]:
        """The channels whose outlets feed its filter: its parent, or its branches."""
        return self.branches if isinstance(self.parent, Junction) else (self.parent,)

    @property
    def parent_name(self) -> str:
        """The channel from which it was asked to be derived."""
        return self.parent.known_as if self.replay is None else self.replay.parent

    @property
    def unfed(self) -> bool:
        """Whether it gets no flow yet; see `logs/replays.py`."""
        return self.replay is not None and self.replay.waits

    @property
    def prefix(self) -> str:
        """What it puts before the names of its streams."""
        return ""

    @property
    def node(self) -> str:
        """Where it was last placed, if that is one process."""
        return self.owner if self.at in (CONSUMER, SPARK) else self.at

    @property
    def pinned(self) -> str:
        """The only node where it can run, if it needs that node's disk or process."""
        return ""

    @property
    def root(self) -> Root:
        return self.parent.root

    @property
    def info(self) -> ChannelInfo:
        first = self.branches[0] if self.branches else self
        return ChannelInfo(self.name, self.type, first.parent_name, order=self.root.order)

    @property
    def recovers(self) -> bool:
        """Whether the filter restarts elsewhere if its node is lost. One at its suppliers does not:
        they are lost with it."""
        return self.at != SUPPLIER or self.returning or self.beside

    @property
    def beside(self) -> bool:
        """Whether the filter is beside its parent's filter, which restarts elsewhere if it is
        lost."""
        return self.at == SUPPLIER and self.parent.recovers

    @property
    def interest(self) -> Interest:
        return self.interest_of(self.envelope, self.onward)

    def interest_of(self, envelope: Envelope, onward: Interest) -> Interest:
        """What it wants of its parent with this envelope."""
        if self.part is not None and self.part.role == MERGER:
            return EVERYTHING
        return self.within_right(interest_of(envelope, onward))

    def within_right(self, interest: Interest) -> Interest:
        """An interest of its filter, without what its right forbids."""
        right = self.input_right
        return narrowed(interest, right, self.parent.types) if right else interest

    @property
    def sequenced(self) -> bool:
        """Whether its offsets are the suppliers' sequence numbers. Then they do not depend on which
        other events the filter has seen, as counts would."""
        return self.envelope.in_step and not self.is_log and self.parent.sequenced

    @property
    def began_sequenced(self) -> bool:
        """Whether it was `sequenced` before any upgrade, of its own filter or of one above."""
        envelope, parent = self.envelope, self.parent
        began = envelope.in_step or envelope.lineage.began_in_step
        return began and not self.is_log and _began_sequenced(parent)

    @property
    def leaves_step(self) -> bool:
        """Whether an upgrade is under way after which it is not `sequenced`."""
        if self.next is not None and self.envelope.in_step and not self.next.envelope.in_step:
            return True
        return isinstance(self.parent, Derived) and self.parent.leaves_step

    @property
    def wide(self) -> bool:
        """Whether the filter is sent events for old and new parameters."""
        feeding = (self.parent.inlets[stage] for stage in self.stages)
        return self.next is not None or not all(each.interest.certain for each in feeding)

    @property
    def wanting(self) -> list[Inlet]:
        """The inlets that want the channel's events."""
        return [each for each in self.inlets.values() if not each.unfed]

    @property
    def places(self) -> list[tuple[str, int]]:
        """(node, stage) of the filter, now and at earlier places that may retain events."""
        now = [(stage.node, stage.id) for stage in self.stages.values()]
        return [*now, *((outlet.node, outlet.id) for outlet in self.left.values()), *self.fallen]

    def stage_spec(
        self, stage: Stage, recovers: bool, checkpoint: Checkpoint | None = None
    ) -> StageSpec:
        return StageSpec(
            stage.id,
            self.name,
            stage.engine,
            self.envelope,
            self.owner,
            recovers,
            checkpoint,
            self.role,
            InputSpec(
                sequenced=_began_sequenced(self.parent),
                derived=isinstance(self.parent, Derived),
                gated=self.gated,
                suppliers=self.announced if self.aligns else {},
                repeats=self.replays,
                logged=self.aligns and self.reads_log,
            ),
            stream=stage.stream,
            sequenced=self.began_sequenced,
            horizon=self.horizon,
            restored=self.again and not self.is_log,
            durable=self.durable,
        )

    @property
    def role(self) -> Role:
        return FilterRole() if self.part is None else PartRole(self.part)


Channel = Root | Derived


def streams_into(made: Derived) -> Iterator[tuple[str, Outlet | None]]:
    """The streams that are open and lead to a filter, by their names there, each with its
    supplier's outlet if it has one."""
    for source in made.sources:
        if isinstance(source, Root):
            yield from ((each.supplier, each) for each in source.outlets.values() if each.supplier)
        elif source.own_stream:
            yield source.own_stream, None
        else:
            above = streams_into(source.partitioner or source)
            yield from ((source.prefix + n, each) for n, each in above if source.passes_on(n))


def awaited_by(made: Derived) -> Iterator[str]:
    """The placeholders that lead to a filter. An aligned filter above it waits for its own."""
    if isinstance(made, JoinBranch) and made.part is None:
        yield PARENT
    for source in made.sources:
        if isinstance(source, Root):
            unread = (name + SOURCE for name, holds in source.sources.items() if holds)
            opened = [each.supplier or "" for each in source.outlets.values() if each.source]
            yield from (e for e in unread if not any(stands_for(e, name) for name in opened))
        elif not (first := source.partitioner or source).aligns:
            yield from (
                source.prefix + each for each in awaited_by(first) if source.passes_on(each)
            )


def _began_sequenced(channel: Channel) -> bool:
    return channel.began_sequenced if isinstance(channel, Derived) else channel.sequenced


@dataclass(slots=True, eq=False, kw_only=True)
class Log(Derived):
    """Keeps its parent's events on the disk of one broker."""

    is_log: ClassVar[bool] = True
    harmless: ClassVar[bool] = True
    spec: LogSpec
    home: str  # the broker with that disk
    number: int = 0  # see `LogNotice`
    unstored: bool = False  # a restart would undo it: suppliers must not require it yet

    @property
    def pinned(self) -> str:
        return self.home

    @property
    def role(self) -> Role:
        return LogRole(self.spec, is_new=not self.again)


@dataclass(slots=True, eq=False, kw_only=True)
class Sink(Derived):
    """Writes its parent's events to an external system, and has no events itself."""

    harmless: ClassVar[bool] = True
    spec: ConnectorSpec
    opens: bool = False  # it is being added

    @property
    def pinned(self) -> str:
        return "" if self.spec.portable else self.node

    @property
    def role(self) -> Role:
        return SinkRole(self.spec, is_new=self.opens)


@dataclass(slots=True, eq=False)
class Sequencer(Derived):
    """Puts the events of its parent in causal order."""

    harmless: ClassVar[bool] = True

    @property
    def known_as(self) -> str:
        return self.parent.name

    @property
    def role(self) -> Role:
        return SequencerRole()


@dataclass(slots=True, eq=False)
class JoinBranch(Derived):
    """Feeds a filter that has several parents with the events of one of them."""

    harmless: ClassVar[bool] = True
    junction: Junction = field(init=False, repr=False)  # set by `Junction.add`

    @property
    def prefix(self) -> str:
        return branch_prefix(self.parent_name)

    @property
    def role(self) -> Role:
        return BranchRole(self.prefix) if self.part is None else PartRole(self.part)

    def interest_of(self, envelope: Envelope, onward: Interest) -> Interest:
        """One that counts its events cannot pass on progress, and so needs them all."""
        if envelope.tracking is not None and (not self.sequenced or self.leaves_step):
            return EVERYTHING
        return Derived.interest_of(self, envelope, onward)


def kind_below(parent: Channel) -> type[Derived]:
    """The type of a derived channel that is no log, sink or branch."""
    return Sequencer if isinstance(parent, Root) and parent.order == CAUSAL else Derived


@dataclass(slots=True, eq=False)
class Relay:
    """Passes on the events of one supplier. It has one stage, which is placed, saved and recovered
    as a filter's is."""

    recovers: ClassVar[bool] = True
    is_relay: ClassVar[bool] = True
    is_log: ClassVar[bool] = False
    replay: ClassVar[None] = None
    unfed: ClassVar[bool] = False
    pinned: ClassVar[str] = ""
    input_right: ClassVar[str] = ""
    harmless: ClassVar[bool] = True
    name: str
    parent: Root  # the supplier's channel
    supplier: str
    own: Outlet  # the supplier's
    at: str
    interest: Interest  # of its feed: what its subscribers want together
    newcomers: bool = False  # subscribers that come later are served by it, too
    since: Offsets = field(default_factory=dict)  # from where on the feed has that interest
    outlets: dict[int, Outlet] = field(default_factory=dict)
    # By name, the offsets after which each is served; none: from the relay's begin.
    subscribers: dict[str, Offsets] = field(default_factory=dict)
    stages: dict[int, Stage] = field(default_factory=dict)
    checkpoint: Checkpoint | None = None
    stopped: bool = False
    above: Relay | None = None  # that feeds it; then it serves only subscriptions and relays
    # (node, stage) of the relays that were below it when it was lost, until it has been recovered.
    fallen: tuple[tuple[str, int], ...] = ()

    @property
    def lineage(self) -> list[Relay]:
        """The relays that its events pass, with this one last."""
        return [self] if self.above is None else [*self.above.lineage, self]

    @property
    def feeder(self) -> Outlet:
        """The outlet that feeds it, as long as it is `fed`."""
        return (self.above and self.above.outlet) or self.own

    @property
    def owner(self) -> str:
        return self.own.node

    @property
    def root(self) -> Root:
        return self.parent

    @property
    def places(self) -> list[tuple[str, int]]:
        """(node, stage) of the relay, and of those whose subscribers it takes over."""
        return [*((each.node, each.id) for each in self.stages.values()), *self.fallen]

    @property
    def outlet(self) -> Outlet | None:
        """The relay's outlet, None while it has no place."""
        return next(iter(self.outlets.values()), None)

    @property
    def wanting(self) -> list[Inlet]:
        """The inlets that the relay serves."""
        return [
            inlet for inlet in self.parent.inlets.values() if inlet.subscriber in self.subscribers
        ]

    @property
    def fed(self) -> bool:
        """Whether its supplier is still there, or retained events of it."""
        if self.above is not None and self.above.outlet is None:
            return False
        return self.own.id in self.parent.outlets or self.own.id in self.parent.left

    def stage_spec(
        self, stage: Stage, recovers: bool, checkpoint: Checkpoint | None = None
    ) -> StageSpec:
        return StageSpec(
            stage.id,
            self.parent.name,
            stage.engine,
            None,
            self.owner,
            recovers,
            checkpoint,
            RelayRole(self.name),
        )


Made = Derived | Relay  # made by stages: those of a filter, or that of a relay


def inputs_of(made: Made) -> Offsets:
    """How far a filter or relay has come with its inputs, by its last checkpoint."""
    return made.checkpoint.inputs if made.checkpoint is not None else {}
