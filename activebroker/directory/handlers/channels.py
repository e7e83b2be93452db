"""Requests about channels: to open and close them, to supply, subscribe and derive."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from activebroker.core.errors import (
    ActiveBrokerError,
    Cause,
    FilterStopped,
    InvalidFilter,
    InvalidOption,
    InvalidSubscription,
    LogUnavailable,
    NameTaken,
    PayloadRefused,
    UnknownChannel,
    UnknownPlace,
    Unreachable,
    suggestion,
)
from activebroker.directory.engine.announcements import announce, announce_first
from activebroker.directory.engine.broken_promises import ask_all, notices_for
from activebroker.directory.engine.context import Context
from activebroker.directory.engine.steps import Attempt, AwaitStored, Change
from activebroker.directory.engine.wiring import Wiring
from activebroker.directory.handlers.partitioned_filters import (
    check_partitioning,
    start_partitioned,
)
from activebroker.directory.handlers.stream_joins import connect_branches, junction_for
from activebroker.directory.handlers.switches import admit
from activebroker.directory.logs.replays import plan_replays, remind_later, start_replays
from activebroker.directory.logs.required_logs import log_notices, logs_of
from activebroker.directory.model.channels import (
    Channel,
    Derived,
    Inlet,
    Junction,
    Log,
    Root,
    Sequencer,
    Sink,
    kind_below,
)
from activebroker.directory.model.demand import demand
from activebroker.directory.model.names import (
    brokers,
    channel_named,
    check_place,
    free_name,
    log_of,
    open_names,
    place_named,
    serving,
    source_named,
)
from activebroker.directory.model.parts import CONSUMER, FIXED_PLACES, SUPPLIER, Outlet
from activebroker.directory.model.redeployment import (
    beside_twin,
    check_sink,
    found_again,
    name_of_twin,
    remedy,
)
from activebroker.directory.model.rights import check_right, restricted, right_of
from activebroker.directory.model.shared_objects import Home
from activebroker.directory.model.type_versions import add_version, share_versions, widest
from activebroker.directory.persistence.format import CHANNEL
from activebroker.directory.placement.at_supplier import SupplierPlacement
from activebroker.directory.placement.leases import Leases
from activebroker.directory.recovery.hook_horizons import extend_horizons
from activebroker.directory.recovery.teardown import Teardown
from activebroker.directory.relays.routed_channels import Routing
from activebroker.events import ANY, describe
from activebroker.protocol.orders import CloseOutlet, OpenOutlet, ReportLog
from activebroker.protocol.requests import (
    CloseChannel,
    CloseSupplier,
    Derive,
    FindLog,
    OpenChannel,
    OpenSupplier,
    Subscribe,
    Unsubscribe,
)
from activebroker.protocol.specs import (
    BY_SUPPLIER,
    CAUSAL,
    LOG,
    SINK,
    UNPLACED,
    ChannelInfo,
    ConnectorSpec,
    LogInfo,
    Replay,
    Since,
)
from activebroker.routing.policies import AUTO, check_policy

log = logging.getLogger(__name__)


class Channels:
    """Each method is a change (see `engine/request_queue.py`)."""

    def __init__(
        self,
        context: Context,
        wiring: Wiring,
        teardown: Teardown,
        placement: SupplierPlacement,
        leases: Leases,
        routing: Routing,
    ) -> None:
        self._context = context
        self._graph = context.graph
        self._members = context.members
        self._wiring = wiring
        self._teardown = teardown
        self._placement = placement
        self._leases = leases
        self._routing = routing

    def open(self, body: OpenChannel) -> Change[ChannelInfo]:
        if body.routing is not None:
            check_policy(body.routing)
        channel = self._graph.channels.get(body.name)
        if channel is None or (channel.closed and body.type is not None):
            if body.type is None:
                raise UnknownChannel(
                    f"There is no channel {body.name!r}."
                    + suggestion(body.name, open_names(self._graph))
                    + " Give an event type to create it: channel(name, YourDataclass), or "
                    "channel(name, object) for any picklable object."
                )
            channel = Root(body.name, body.type, order=body.order or BY_SUPPLIER)
            self._graph.channels[body.name] = channel
            if channel.order == CAUSAL:
                yield from self._give_sequencer(channel, body)
            self._routing.adopt(channel, body.routing)
        else:
            channel = channel_named(self._graph, body.name)
            if channel.known_as != body.name:
                raise NameTaken(
                    f"{body.name!r} is the sequencer of channel {channel.known_as!r}: open that "
                    "channel, or choose another name."
                )
            if body.order not in (None, order := channel.info.order):
                raise InvalidOption(
                    f"Channel {body.name!r} has the order {order!r}, not {body.order!r}: open it "
                    "without order=, or close it first."
                )
            if body.routing not in (None, AUTO, has := channel.info.routing):
                raise InvalidOption(
                    f"Channel {body.name!r} has the routing {has!r}, not {body.routing!r}: open it "
                    "without routing=, or close it first."
                )
        if body.type is None:
            return replace(channel.info, type=widest(channel))
        add_version(channel, body.type)
        return channel.info

    def _give_sequencer(self, channel: Root, body: OpenChannel) -> Change[None]:
        """Derive the sequencer of a new channel. If that fails, there is no channel either.

        It is the fixed sequencer of Défago et al., "Total order broadcast and multicast
        algorithms" (2004), section 4.1. What is published after an event was received comes to it
        after that event, so its order is causal.
        """
        # Filters at "supplier" will run beside it: better not where the directory is.
        node = min(brokers(self._members), key=self._context.is_vital, default=self._context.me)
        at = node if self._members[node].is_broker else CONSUMER
        name = free_name(self._graph, f"{channel.name}.sequencer")
        try:
            if body.sequencer is None:
                raise InvalidOption(
                    f"Expected a sequencer to create channel {channel.name!r} with causal order, "
                    "got none. Use the same activebroker release in all processes."
                )
            yield from self.derive(Derive(channel.name, name, body.sequencer, at, node))
        except ActiveBrokerError:
            self._graph.channels.pop(channel.name, None)
            raise
        sequencer = self._graph.channels[name]
        assert isinstance(sequencer, Sequencer)
        channel.sequencer, sequencer.versions = sequencer, channel.versions

    def close(self, body: CloseChannel) -> Change[None]:
        channel = channel_named(self._graph, body.name)
        if body.discards and isinstance(channel, Derived):
            reason = f"Sink {channel.name!r} was discarded."
            yield from self._teardown.abandon(channel, reason, Cause.CLOSED)
        else:
            yield from self._teardown.close(channel)
        return None

    # --- suppliers and consumers --------------------------------------------------------------

    def open_supplier(self, body: OpenSupplier) -> Change[int]:
        channel = channel_named(self._graph, body.channel)
        if isinstance(channel, Derived):
            raise InvalidFilter(
                f"Channel {channel.name!r} is derived from {channel.parent.name!r}: its events "
                "come from its filter, it takes no suppliers."
            )
        if (own := channel.outlet(body.supplier)) is not None:
            raise NameTaken(
                f"Channel {channel.name!r} has a supplier {body.supplier!r} already, in the living "
                f"process {own.node!r}: close it there first, or choose another name."
            )
        yield from admit(self._context, self._wiring, channel, body.supplier)
        outlet = Outlet(self._graph.new_id(), body.node, body.supplier, source=body.source)
        try:
            stream = self._graph.stream(outlet.id) if body.stream is None else body.stream
            outlet.stream = stream
            how = stream, body.again, body.source, body.seq
            yield [(body.node, OpenOutlet(outlet.id, channel.name, body.supplier, *how))]
        except ActiveBrokerError:
            self._context.ask(body.node, CloseOutlet(outlet.id, finished=False))  # it may open late
            raise
        self._graph.add_outlet(channel, outlet)
        try:
            if body.again:
                yield from self._wiring.pushdown.returned(channel, outlet, body.supplier)
                yield from extend_horizons(self._context, channel, outlet)
            if body.again or (body.stream is not None and not body.source):
                self._context.recorder.returned(channel, body.supplier)
            yield from announce(
                self._context, self._graph.children(channel), {body.supplier: stream}
            )
            yield from self._placement.connect(channel)
        except ActiveBrokerError:
            yield from self._teardown.remove_supplier(channel, body.supplier)
            raise
        if body.node in self._members:
            channel.absent.pop(body.supplier, None)
            self._context.recorder.absent(channel, body.supplier)
            for node, notice in log_notices(logs_of(self._graph, channel), [outlet]):
                self._context.ask(node, notice)  # it arrives before the answer
            ask_all(self._context, notices_for(self._context, channel, outlet, body.again))
        return outlet.id

    def close_supplier(self, body: CloseSupplier) -> Change[None]:
        channel = self._graph.channels.get(body.channel)
        if isinstance(channel, Root) and not channel.closed:
            own = channel.outlet(body.supplier)
            if own is not None and body.at not in (None, own.node):
                return None
            ends = not body.keep and own is not None
            yield from self._teardown.remove_supplier(channel, body.supplier)
            if ends and body.supplier in channel.former:
                channel.complete[body.supplier] = None
        return None

    def subscribe(self, body: Subscribe) -> Change[str]:
        channel = _with_events(source_named(self._graph, body.channel))
        if body.interest.predicate is None:  # no filter stands behind it: all events would come
            raise InvalidSubscription(
                "The directory cannot read this predicate: it is past a limit, or of another "
                "release. Shorten it, or use the same activebroker release on both sides."
            )
        if body.since is not None:
            channel = self._log_of(channel, body.since)
        if isinstance(channel, Derived) and channel.stopped and not channel.stages:
            raise FilterStopped(
                f"The filter of channel {channel.name!r} was stopped: see its errors. Upgrade it, "
                "or close the channel."
            )
        right = right_of(self._context.invited, body.node)
        interest, right = restricted(right, channel, body.interest)
        inlet = Inlet(body.inlet, body.node, interest, log=body.since, own_right=right)
        if (member := self._members.get(body.node)) is not None:
            inlet.incarnation = member.incarnation
        if isinstance(channel, Derived) and body.since is None:
            inlet.had = channel.had(inlet.id, body.had, self._context.records.durable)
        channel.inlets[inlet.id] = inlet
        try:
            yield from self._wiring.connect(channel, [inlet])
            yield from start_replays(self._context, self._wiring, channel)
        except ActiveBrokerError:
            yield from self._wiring.remove_inlet(channel, body.inlet)
            raise
        return channel.known_as

    def find_log(self, body: FindLog) -> Change[LogInfo]:
        log = self._log_of(source_named(self._graph, body.channel), Since())
        asked = ((each.node, ReportLog(each.id, body.of)) for each in log.stages.values())
        for found in (yield from Attempt[LogInfo](self._wiring.to_members(asked))):
            if found is not None and found.failure and (body.of or not found.next):
                raise LogUnavailable(
                    f"The log of channel {body.channel!r} at broker {log.home!r} takes no events "
                    f"now, and is tried again every few seconds: {found.failure}"
                )
            if found is not None:
                return found
        raise LogUnavailable(
            f"The log of channel {body.channel!r} is at broker {log.home!r}, which is away. The "
            "log continues when that broker is back under its name."
        )

    def _log_of(self, channel: Channel, since: Since) -> Log:
        """The log of a channel, if a subscriber can begin there."""
        log = log_of(self._graph, channel)
        if since.seqs and log.root.order == CAUSAL:
            raise InvalidSubscription(
                f"Channel {log.root.name!r} has causal order, one for all suppliers: give "
                "since as a position or a time, not by supplier."
            )
        if since.seqs and isinstance(log.parent, Derived):
            raise InvalidSubscription(
                f"The events of channel {log.parent.name!r} have the sequence numbers of "
                "those that its filter was given: give since as a time."
            )
        return log

    def unsubscribe(self, body: Unsubscribe) -> Change[None]:
        channel = self._graph.channels.get(body.channel)
        if channel is not None:
            yield from self._wiring.remove_inlet(serving(channel), body.inlet)
        return None

    # --- derived channels ---------------------------------------------------------------------

    def derive(
        self, body: Derive, is_parked: Callable[[Derived], bool] = lambda _: False
    ) -> Change[ChannelInfo]:
        """Derive a channel, or find the one that an equal request has derived."""
        right = right_of(self._context.invited, body.node, body.envelope.author)
        find = partial(found_again, body=body, is_parked=is_parked, right=right)
        if body.again and self._context.records.durable:
            stored = self._graph.channels.get(body.name or "")
            if stored and not stored.closed and (info := find(stored)):
                return info  # whether or not its broker is back
        logs = self._logs_for(body)
        if right:
            for each in [name for name, _ in body.branches] or [body.channel]:
                check_right(right, logs.get(each) or source_named(self._graph, each))
        if logs and body.at == SUPPLIER:
            body = replace(body, at=next(iter(logs.values())).home)
        parent = (
            junction_for(self._context, body)
            if body.branches
            else logs.get(body.channel) or _with_events(source_named(self._graph, body.channel))
        )
        place = self._place_for(body, parent)
        check_place(body.envelope, parent, body.at)
        if body.partitioning is not None:
            check_partitioning(self._context, parent, body.partitioning)
        above = body.channel if logs and not body.branches else parent.known_as
        name = body.name or name_of_twin(self._graph, body, right)
        name = name or free_name(self._graph, f"{above}.{body.envelope.name}")
        known = self._graph.channels.get(name)
        if known is not None and not known.closed:
            if (info := find(known)) is not None:
                if body.log is not None:
                    yield from start_replays(self._context, self._wiring, parent)
                if body.sink is not None and isinstance(known, Sink):
                    yield from self._renew(known, body.sink)
                return info
            yield from self._close_orphan(known, body, right)
        check_sink(self._graph, parent, body)
        replays = yield from plan_replays(logs, body.since, not body.started)
        replay = None if body.branches else replays.get(body.channel)
        if body.partitioning is None:
            child = self._add(name, body, parent, replay, right)
            yield from self._start(child, body, place, logs, replays)
        else:
            child = self._add(name, body, Junction(name, describe(ANY)), None, right)
            means = self._context, self._wiring, self._placement
            yield from start_partitioned(*means, child, parent, body, replay)
        if isinstance(child, Sink):
            child.opens = False
        if isinstance(child, Log):
            yield from self._require(child)
        if place is None:
            yield from self._teardown.recover(child, f"{body.at!r} is away")
        if isinstance(child, Log | Sink):
            yield from start_replays(self._context, self._wiring, parent)
        remind_later(self._context, child)
        return replace(child.info, warning=beside_twin(self._graph, child))

    def _place_for(self, body: Derive, parent: Channel) -> tuple[list[str], str] | None:
        """The nodes and the engine for a new channel. None for a restored log whose broker is
        away: it waits for that broker, as a lost one does."""
        waits = body.again and body.log is not None and body.at not in self._members
        at = CONSUMER if waits else body.at
        nodes, engine = place_named(self._members, parent, at, body.node)
        if body.log is None:
            return nodes, engine if body.sink is None else SINK
        if body.at in FIXED_PLACES:
            raise UnknownPlace(
                f"A log is on the disk of a broker, and {body.at!r} is none: name one, "
                f"channel.log(path, at=...).{suggestion('', brokers(self._members))}"
            )
        return None if waits else (nodes, LOG)

    def _close_orphan(self, known: Channel, body: Derive, right: str) -> Change[None]:
        """Free the name of a channel without owner and consumers. Raises NameTaken for others."""
        if isinstance(known, Root) or known.owned or known.lease is None:
            raise NameTaken(
                f"A channel {known.name!r} exists already: {remedy(known, body, right)}"
            )
        if self._leases.taken(known):
            raise NameTaken(
                f"A channel {known.name!r} exists already and is still taken, though "
                f"{known.owner!r}, which derived it, is gone: open it by its name, or choose "
                "another name."
            )
        yield from self._teardown.close(known)

    def _add(
        self, name: str, body: Derive, parent: Channel, replay: Replay | None, right: str
    ) -> Derived:
        """Put a new channel into the topology, without stages."""
        kind: Callable[..., Derived] = kind_below(parent)
        if body.log is not None:
            kind = partial(Log, spec=body.log, home=body.at)
        elif body.sink is not None:
            kind = partial(Sink, spec=body.sink, opens=True)
        child = kind(
            name,
            body.envelope.output,
            parent=parent,
            envelope=body.envelope,
            at=body.at,
            asked=body.at,
            owner=body.node,
            lease=body.lease,
            gated=body.gated,
            again=body.again,
            durable=self._context.records.durable,
            replay=replay,
            born=self._graph.last_id,
            right=right,
        )
        if right:  # a filter of this name that failed to start may have left dead letters
            self._context.records.drop(name)
        if isinstance(child, Log):
            child.number = self._graph.stream(self._graph.new_id())
        if body.envelope.shares:
            child.shared = Home(self._context.tell)
        share_versions(child, parent)
        child.onward = demand(child)
        parent.forget_filter(name)
        self._graph.channels[name] = child
        return child

    def _start(
        self,
        child: Derived,
        body: Derive,
        place: tuple[list[str], str] | None,
        logs: dict[str, Log],
        replays: dict[str, Replay],
    ) -> Change[None]:
        """Deploy and connect a new channel. If that fails, remove it again."""
        name, parent = child.name, child.parent
        try:
            if place is None:
                self._graph.place(child, UNPLACED, LOG)
            elif body.at != SUPPLIER:
                yield from self._wiring.deploy(child, *place)
            if isinstance(parent, Junction):
                yield from connect_branches(
                    self._context, self._wiring, parent, body, child, logs, replays
                )
            else:
                yield from announce_first(self._context, child)
            yield from self._placement.place(child)
            yield from self._wiring.connect(parent, self._graph.feeding_inlets(child))
            if child.closed and child.instead:
                raise PayloadRefused(child.instead, cause=Cause.NO_PLACE, channel=name)
            if child.closed:  # together with its parent
                raise Unreachable(child.ended.strip(), cause=child.cause, channel=name)
        except ActiveBrokerError:
            yield from self._wiring.remove_stages(child)
            self._graph.channels.pop(name, None)
            yield from self._wiring.pushdown.update(parent)
            raise

    def _require(self, log: Log) -> Change[None]:
        """Store a new log, and then let its suppliers' acknowledgements require it."""
        log.again = True
        # First: no restart may find a replay without it, nor suppliers that require it in vain.
        self._context.recorder.declare(log.name)
        if log.durable:
            yield AwaitStored()
            if not self._context.records.is_stored(CHANNEL, log.name, ""):
                log.unstored = True
                self._context.records.after_storing(partial(self._announce, log))
        yield from self._wiring.tidy(log_notices([log]))

    def _renew(self, channel: Sink, sink: ConnectorSpec) -> Change[None]:
        """A sink is added again: let it continue with these options, if they are others."""
        old, channel.spec = channel.spec, replace(sink, id=channel.spec.id)
        places = [each.node for each in channel.stages.values() if each.node != UNPLACED]
        if sink.settings != old.settings and places:
            why = f"Sink {channel.name!r} has other options"
            yield from self._teardown.recover(channel, why, prefers=places[0])

    def _logs_for(self, body: Derive) -> dict[str, Log]:
        """By parent, the logs from which a new filter is fed."""
        sources = {name: source_named(self._graph, name) for name in body.since}
        try:
            return {name: self._log_of(each, body.since[name]) for name, each in sources.items()}
        except InvalidSubscription as error:
            if body.again:  # the program that restores the log may be later: this is asked again
                raise UnknownChannel(str(error)) from error
            raise

    def _announce(self, log: Log) -> None:
        """A log that could not be stored at first is stored now."""
        log.unstored = False
        for node, notice in () if log.closed else log_notices([log]):
            self._context.ask(node, notice)

    def end_unheld(self, name: str) -> Change[None]:
        """End a channel whose lease has run out, unless somebody holds it again by now."""
        channel = self._graph.channels.get(name)
        if isinstance(channel, Derived) and (why := self._leases.has_run_out(channel)):
            log.info("channel %r ends:%s", name, why)
            channel.ended, channel.cause = why, Cause.LEASE_EXPIRED
            yield from self._teardown.close(channel)


def _with_events(channel: Channel) -> Channel:
    """The channel. Raises InvalidOption if it is a sink."""
    if isinstance(channel, Sink):
        raise InvalidOption(
            f"{channel.name!r} is a sink, and has no events: use channel {channel.parent_name!r}."
        )
    return channel
