"""A channel: suppliers put events in, consumers subscribe, filters derive new channels."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from os import PathLike, fspath
from typing import Any, Generic, Unpack, overload

from msgspec import structs

from activebroker.core import deprecated
from activebroker.core.errors import (
    ActiveBrokerError,
    InvalidArgument,
    InvalidOption,
    InvalidSubscription,
)
from activebroker.core.generics import T
from activebroker.core.names import fitted
from activebroker.core.timeouts import PUBLISH_TIMEOUT, REQUEST_TIMEOUT
from activebroker.events import Event, EventType
from activebroker.events.match import Match, match_type
from activebroker.fabric.callbacks.signature import check_callback
from activebroker.fabric.connectors import SinkHandle, SourceHandle, add_sink, add_source
from activebroker.fabric.dead_letters import DeadLetters
from activebroker.fabric.notebook import channel_html
from activebroker.fabric.requests import consumer_groups, parameters
from activebroker.fabric.requests.halves import first_half, halves_of, name_above, successors
from activebroker.fabric.requests.long_events import outlasting
from activebroker.fabric.requests.partitioning import brokers_in, partitioning_of
from activebroker.fabric.requests.publish_once import NumberedBatch
from activebroker.fabric.requests.since import Since, place, starts, wanted
from activebroker.fabric.requests.upgrade import Upgrades
from activebroker.fabric.session.membership import Described, Membership
from activebroker.fabric.session.process_bound import Bound
from activebroker.fabric.subscription import NamedSubscription, Subscription
from activebroker.fabric.supplier import Supplier, check_keep
from activebroker.fabric.type_hints import (
    Placement,
    Record,
    Selector,
    Transformer,
)
from activebroker.filters import FilterSpec, analyse, pack
from activebroker.filters.event_time.operator import Operator
from activebroker.filters.filter import Everything
from activebroker.filters.shipping.analysis import analyse_next
from activebroker.filters.shipping.each import Each, pack_each
from activebroker.filters.shipping.next_version import Migrate
from activebroker.io import Sink, Source
from activebroker.matching import EVERYTHING
from activebroker.node.group_member import EVERY, Options
from activebroker.protocol.requests import (
    CloseChannel,
    Derive,
    OpenSupplier,
    StartReplay,
    Subscribe,
    Unsubscribe,
)
from activebroker.protocol.specs import CAUSAL, LogSpec, Ordering, Partitioning
from activebroker.runtime import EventQueue, Gap, PublishBuffer, SlowPolicy, WhenSlow
from activebroker.spark import SparkPlace
from predicate_extract import Extraction, Predicate


class Channel(Bound, Generic[T]):
    """A named stream of events; `Channel[T]` has contents of type `T`.

    Get it from `fabric.channel(name, type)` or `channel.derive(filter)`.

    `extraction` is what the analysis found in a derived channel's filter: its predicate, whether
    that is exact, and why not. `routing` is the channel's policy; a derived one's is "direct".
    `order` is "supplier" or "causal"; a derived channel has that of its parent, if it has only one.
    """

    def __init__(
        self,
        membership: Membership,
        name: str,
        type: EventType,
        parent: str | None,
        routing: str,
        order: Ordering,
        extraction: Extraction | None = None,
    ) -> None:
        self.name = name
        self.type = type
        self.parent = parent
        self.routing = routing
        self.order = order
        self.extraction = extraction
        self._membership = membership
        self._derived: tuple[FilterSpec, EventType] | None = None  # set by `derive`
        self._upgrades = Upgrades(membership, name, None)
        self._partial: Channel | None = None  # the parent, if `derive` has made it, too

    @classmethod
    def _of(
        cls, membership: Membership, known: Described, extraction: Extraction | None = None
    ) -> Channel:
        name, type, parent, routing, order, later, _ = known
        channel = cls(membership, name, type, parent, routing, order, None if later else extraction)
        channel._upgrades = Upgrades(membership, name, later)
        return channel

    @property
    def errors(self) -> DeadLetters:
        """The dead letters of this channel.

        These are the events on which its filter raised, with tracebacks, or the bad records of its
        sources.
        """
        letters = self._membership.failures(self.name)
        letters.own |= self._derived is not None or self.parent is None
        return letters

    def supplier(self, name: str | None = None, *, keep: bool = False) -> Supplier[T]:
        """Open a supplier, to publish events to this channel.

        With `keep`, closing the supplier does not end its stream, not even at the end of a `with`
        block or of the process: filters at brokers keep their state for the next supplier with this
        `name`.

        Raises NameTaken, Closed, InvalidOption, or, on a derived channel, InvalidFilter.
        """
        check_keep(keep)
        if keep and not name:
            raise InvalidOption("A supplier that is kept needs a name: supplier(name, keep=True).")
        buffer = PublishBuffer(self.name, name or self._membership.new_name(), self.type)
        buffer.keep = keep
        return self._supply(buffer)

    def _supply(self, buffer: PublishBuffer) -> Supplier:
        membership, name = self._membership, buffer.supplier

        def open_supplier() -> Supplier:
            opening = OpenSupplier(self.name, name, membership.node, buffer.stream)
            membership.publish_to(membership.request(opening), buffer)
            return membership.objects.remember(Supplier(membership, self.name, name, buffer))

        return membership.steadily(open_supplier)

    def add_source(
        self,
        source: str | PathLike[str] | Source,
        /,
        *,
        at: str | None = None,
        name: str | None = None,
        paused: bool = False,
        keep: bool = False,
        **options: Any,
    ) -> SourceHandle:
        """Read a file, a topic or another system into this channel.

        `source` is a path, a URL such as "kafka://host:9092/orders", or an `io.Source`.
        `options` join those of the URL. It reads only what the channel's subscribers want, and
        nothing while there are none, or while it is `paused`. Bad records go to `errors`.

        It runs at the broker `at`, until it is closed; or, by default, in this process. The same
        call, or one with its `name`, finds it again, with its positions. Another `at` does not move
        it, and logs a warning. With `keep`, its streams stay open when it has ended, as for
        `supplier`.

        Raises InvalidOption, UnknownPlace, NameTaken, Closed, and ConnectorFailed if it cannot
        begin. A server that is away is retried, and shown in its `status`.
        """
        given = source, at, name, paused, keep, options
        return add_source(self._membership, self.name, self.type, *given)

    def add_sink(
        self,
        sink: str | PathLike[str] | Sink,
        /,
        *,
        at: str | None = None,
        name: str | None = None,
        **options: Any,
    ) -> SinkHandle:
        """Write this channel's events to a file, a topic or another system.

        `sink` is a path, a URL, or an `activebroker.io.Sink`. While it is slow or away, suppliers
        wait. The other arguments and the errors are those of `add_source`.
        """
        return add_sink(self._membership, self.name, self.type, sink, at, name, options)

    def publish_once(
        self,
        rows: object,
        *,
        supplier: str,
        number: int,
        keep: bool = False,
        timeout: float = PUBLISH_TIMEOUT,
    ) -> int:
        """Publish a numbered batch, unless it, or a later one of `supplier`, is acknowledged.

        For programs that repeat their work after a failure, with the same rows. Every log and
        every filter at a broker gets the batch once, whichever process dies. The channel needs a
        log, or a kept filter at a broker. Returns when the batch is acknowledged: the number of its
        events, or 0 if it was acknowledged before, or the channel's log had it.

        `rows` are as for `Supplier.publish_batch`, 1 GiB at most. `number` grows from batch to
        batch. The sequence numbers of a batch begin at `(number + 1) << 32`. Its stream ends with
        it, so a filter that is not `shared` begins the next with a new instance; with `keep`, it
        continues with its state.

        Raises InvalidName, EventRefused, NameTaken, InvalidOption on a channel with causal order,
        and as `positions` and `Supplier.flush` do; after an error, it is safe to call this again.
        """
        if self.order == CAUSAL:  # its log is below its sequencer, which acknowledges earlier
            raise InvalidOption(
                f"Channel {self.name!r} has causal order, and its log cannot tell which batches it "
                "has: publish with a supplier, or create the channel without order=."
            )
        batch = NumberedBatch(self._membership, self.name, self.type, supplier, number)
        return batch.publish(rows, keep, timeout, self._supply)

    def subscribe(
        self,
        callback: Callable[[Event[T]], object] | None = None,
        *,
        timeout: float | None = None,
        when_slow: WhenSlow = "block",
        keep: int = 10_000,
        patience: float = 10.0,
        on_gap: Callable[[Gap], object] | None = None,
        since: Since | None = None,
        until: int | None = None,
        follow: bool = True,
        where: Predicate | str | None = None,
        name: str | None = None,
        key: str | Sequence[str] | None = None,
        commit_every: float | None = EVERY,
    ) -> Subscription[T]:
        """Subscribe to the events that are published after this call returns.

        With `since`, the subscription starts with earlier events from the channel's log (see
        `log`).

        `since` is a position in the log (0: all that is left), a datetime (from the first event
        that was published then or later), or the first sequence number that is wanted of each
        supplier, `{"NYSE": 41}`; of suppliers that are not named, all events come. What is in the
        log comes first, and then, without a gap or a repetition, what is published. With `until`,
        a position, or without `follow`, which stands for the position that the log has now,
        iteration ends there; from one position until another, all events have to be left.

        With `where`, a predicate or a string, events for which it is false stay at their supplier,
        or at the log's broker. Those for which it raises, as `price > 100` does for None, come.
        It does not hold for a channel to which the subscription switches.

        With a `name`, the subscription reads the channel's log from where that name has committed;
        `since` counts only the first time. Subscriptions with one name are a consumer group: they
        share the events by supplier, or by the fields in `key`. What the consumer has finished with
        is committed every `commit_every` seconds and on closing; with None, by `commit()` alone.

        With a callback, a thread calls it for each event; otherwise iterate over the subscription.
        `timeout`: see Subscription.

        `when_slow` says what happens when this consumer does not keep up:

        - "block": its suppliers wait, and with them all their consumers.
        - "drop_oldest", "drop_newest": at most `keep` events wait, and the oldest or the newest of
          them are dropped. `subscription.dropped` counts these, and the iterating thread calls
          `on_gap` with a Gap at the point where they are missing.
        - "disconnect": as "block", but the subscription is cut off when an event has waited for
          `patience` seconds. Iteration then raises SlowConsumer, after the events that have come.

        Raises InvalidSubscription, UnknownField, Closed; iteration raises NotInLog if the events
        that come next are no longer kept, and InvalidSubscription if a sequence number fits several
        runs of its supplier.
        """
        if name is None and since is None and (until is not None or not follow):
            raise InvalidSubscription("until and follow are about a log: give since, too.")
        if name is None and (key is not None or commit_every != EVERY):
            raise InvalidSubscription("key and commit_every are for a group: give its name, too.")
        start = None if since is None else place(since, until)
        if until is None and not follow:
            until = self.positions().stop
            start = None if start is None else structs.replace(start, until=until)
        interest = EVERYTHING if where is None else wanted(where, self.type)
        policy = SlowPolicy(when_slow, keep, patience, on_gap)
        if callback is not None:
            check_callback(callback)
        membership = self._membership
        if name is not None:
            options = Options(interest, until, commit_every, patience)
            shared = consumer_groups.join(self, name, key, since, options, policy)
            return membership.objects.remember(
                NamedSubscription(membership, self, shared, callback, timeout)
            )
        inlet = membership.new_inlet()
        events = EventQueue(self.name, self.type, policy, start, interest)

        def subscribe() -> Subscription:
            membership.open_inlet(inlet, events)
            try:
                events.channel = membership.request(
                    Subscribe(self.name, membership.node, inlet, start, interest)
                )
            except BaseException:  # Ctrl-C, too: nobody would take what comes
                membership.close_inlet(inlet)
                membership.tell(Unsubscribe(self.name, inlet))  # it may still be carried out
                raise
            subscription = Subscription(membership, self, events, callback, timeout)
            return membership.objects.remember(subscription)

        return membership.steadily(subscribe)

    @overload
    def derive(self, filter: Operator, **kw: Unpack[Placement]) -> Channel: ...
    @overload
    def derive(
        self, filter: type[Transformer[T, Record]], **kw: Unpack[Placement]
    ) -> Channel[Record]: ...
    @overload
    def derive(
        self, filter: type[Transformer[T, object]] | tuple[Any, ...], **kw: Unpack[Placement]
    ) -> Channel: ...
    @overload
    def derive(
        self, filter: Transformer[T, Record], **kw: Unpack[Placement]
    ) -> Channel[Record]: ...
    @overload
    def derive(self, filter: Transformer[T, object], **kw: Unpack[Placement]) -> Channel: ...
    @overload
    def derive(self, filter: Selector[T], **kw: Unpack[Placement]) -> Channel[T]: ...
    def derive(
        self,
        filter: object,
        *,
        at: str | SparkPlace | Sequence[str] = "supplier",
        name: str | None = None,
        keep: bool = False,
        lease: float | None = None,
        since: Since | None = None,
        groups: int | None = None,
        ordered: bool = True,
    ) -> Channel:
        """Create a channel of the events that a filter forwards.

        `filter` is a FIFOFilter class, `(class, args…)`, an instance, or a function of the content
        that returns whether to forward it. Such a function must not change the content, since
        functions in one process are given the same objects.

        `at` is where the filter runs: "supplier", "consumer" (this process), a broker's name, or a
        SparkPlace; "spark" is SparkPlace(). If a process cannot run the filter at "supplier", it
        runs in this process, or at the next place that can. On a channel with causal order,
        "supplier" is the place of its sequencer. A window or a pattern needs the events of all
        suppliers, so for these "supplier" means "consumer".

        With a list of brokers, they share the work: a KeyedFilter is partitioned by key and a
        stateless one by rows, into a fixed number of key `groups`. By default that is the first
        multiple of the number of brokers from 12 on. The output is that of one broker; with
        `ordered=False`, only the order within each key is kept.

        With `since`, as for `subscribe`, the filter is fed from this channel's log, and then what
        is published, without a gap or a repetition; "supplier" is then the log's broker. The replay
        begins when the new channel, or one derived from it, gets its first subscription or log,
        which so has all of the output. Without a consumer, call `start_replay`.

        The channel lives as long as this process is in the fabric or the channel has consumers
        (subscriptions or derived channels), and `lease` seconds more, by default those of the
        fabric. With `keep` it lives until it is closed, and the same call, from any process,
        returns that channel as it is: also after it was upgraded. Another `at` does not move it,
        and logs a warning.

        Raises InvalidFilter, FilterNotPicklable, UnknownField, EventTypeError, UnknownPlace,
        NameTaken, Closed, and PayloadRefused if the place cannot run the filter. With `since`:
        InvalidSubscription, NotInLog, LogUnavailable.
        """
        seconds = None if keep else self._membership.lease if lease is None else lease
        place, partitioning = partitioning_of(at, groups, ordered)
        if (halves := halves_of(filter, self.type)) is None:
            return self._derive(filter, place, name, seconds, False, since, partitioning)
        if keep and not name:  # each place has a channel of its own, and so needs its own parent
            vars(halves[0])["merged_at"] = str(place)
        first = self._derive(halves[0], "supplier", name_above(name), seconds, since=since)
        try:
            channel = first._derive(halves[1], place, name, seconds, partitioning=partitioning)
        except BaseException:
            with suppress(ActiveBrokerError):
                first._take_back()
            raise
        channel._partial = first
        return channel

    def start_replay(self) -> None:
        """Start a pending replay into this channel's filter, although it has no consumer.

        Filters upstream start too; see `since` of `derive`. Does nothing if no replay is pending.

        Raises Closed.
        """
        self._membership.request(StartReplay(self.name))

    def derive_each(
        self,
        filters: Mapping[str, object],
        *,
        at: str = "supplier",
        name: str | None = None,
        keep: bool = False,
        lease: float | None = None,
        since: Since | None = None,
    ) -> Channel[Match[T]]:
        """Create one channel of the events that any of many filters forwards.

        Each such event comes once. Its content is a `Match`: the `content` that it had, and the
        `names` of the filters that forwarded it. An index of their predicates finds the filters
        that have to see an event, so that its cost hardly grows with their number.

        `filters` are by name, each as for `derive`; `load_rules` gives those of a folder. They may
        keep state, and only choose: they forward an event at once and as it is, or not at all. What
        one raises is in `errors`, under its name; the others get the event all the same. They run
        at one place, and move together. The other arguments are those of `derive`.

        Raises as `derive` does, with the name of the filter; InvalidName.
        """
        membership = self._membership
        envelope, together, input_type = pack_each(
            filters, self.type, key=membership.signing_key, named=bool(name) or keep
        )
        membership.register(match_type(input_type))
        start = starts({self.name: since})
        seconds = None if keep else membership.lease if lease is None else lease
        known = membership.at_place(
            at,
            lambda place: membership.derive_channel(
                Derive(self.name, name, envelope, place, membership.node, seconds, since=start)
            ),
        )
        channel = Channel._of(membership, known, together)
        channel._derived = FilterSpec(Each), input_type
        if known.needs_code:
            channel.upgrade(filters)
        return channel

    def _derive(
        self,
        filter: object,
        at: str | SparkPlace,
        name: str | None,
        lease: float | None,
        gated: bool = False,
        since: Since | None = None,
        partitioning: Partitioning | None = None,
    ) -> Channel:
        membership, start = self._membership, starts({self.name: since})
        if isinstance(filter, Operator) and filter.shared and at == "supplier" and not start:
            at = "consumer"
        spec = FilterSpec.of(filter)
        spec = spec if partitioning is None else spec.partitioned()
        input_type = spec.input_type(self.type)
        extraction = analyse_next(spec, input_type)
        named = bool(name) or lease is None
        envelope = pack(spec, input_type, extraction, key=membership.signing_key, named=named)
        # So that events come as instances of this class, wherever the filter runs.
        membership.register(spec.output_type(input_type))
        known = membership.at_place(
            at,
            lambda place: membership.derive_channel(
                Derive(
                    self.name,
                    name,
                    envelope,
                    place,
                    membership.node,
                    lease,
                    gated=gated,
                    since=start,
                    partitioning=partitioning,
                )
            ),
        )
        channel = Channel._of(membership, known, extraction)
        channel._derived = spec.continuing(envelope), input_type
        if known.needs_code:
            channel._upgrade(filter)
        return channel

    def log(
        self,
        path: str | PathLike[str],
        *,
        at: str,
        name: str | None = None,
        segment_bytes: int = 64 << 20,
        keep_bytes: int | None = None,
        keep_seconds: float | None = None,
    ) -> Channel[T]:
        """Store this channel's events in the directory `path` of the broker `at`.

        The channel that this returns, "NAME.log" if it gets no `name`, has the same events, each as
        soon as it is on disk; so they can be had later, or again: see `subscribe(since=...)`. To
        suppliers, an event counts as taken over when it is on disk. While the broker is away, or
        cannot write, they wait, as for any consumer that blocks.

        The log consists of files of about `segment_bytes`. The oldest of them are deleted as long
        as those that are left have `keep_bytes`, and when all their events are older than
        `keep_seconds`. A log that exists is continued. It belongs to its directory: the channel
        lives until it is closed, and the log continues when a channel is logged there again.

        Raises InvalidArgument, UnknownPlace, NameTaken, Closed, and PayloadRefused if the log
        cannot be opened.
        """
        if segment_bytes < 4096 or not _positive(keep_bytes) or not _positive(keep_seconds):
            raise InvalidArgument(
                "A log has segments of 4,096 bytes at least, and keeps a positive number of bytes "
                f"and seconds, or None for all; got segment_bytes={segment_bytes!r}, "
                f"keep_bytes={keep_bytes!r}, keep_seconds={keep_seconds!r}."
            )
        membership = self._membership
        spec = FilterSpec.of(Everything)
        extraction = analyse(spec, self.type)
        envelope = pack(spec, self.type, extraction, key=membership.signing_key)
        log = LogSpec(fspath(path), segment_bytes, keep_bytes, keep_seconds)
        name = name or fitted(f"{self.name}.log")
        known = membership.derive_channel(
            Derive(self.name, name, envelope, at, membership.node, None, log)
        )
        return Channel._of(membership, known, extraction)

    def positions(self, timeout: float = REQUEST_TIMEOUT) -> range:
        """Return the range of positions in the channel's log.

        Raises InvalidSubscription if it has no log, and LogUnavailable if the log's broker is still
        away, or cannot read it, after `timeout` seconds.
        """
        found = self._membership.find_log(self.name, timeout)
        return range(found.first, found.next)

    def reset_group(self, name: str, *, since: Since | None) -> None:
        """Move a named subscription or consumer group to another position in the log.

        `since` is a position (0: the oldest retained event), a datetime, or None for the end of the
        log. Running members follow.

        Raises InvalidSubscription if there is no such group, NotInLog, and as `positions` does.
        """
        consumer_groups.reset(self, name, since)

    def delete_group(self, name: str) -> None:
        """Forget the positions of a named subscription, or of a consumer group.

        Raises InvalidSubscription if there is no such group, or if it has members.
        """
        consumer_groups.delete(self, name)

    def reconfigure(self, *, timeout: float = 10.0, **values: object) -> None:
        """Set parameters of this channel's filter while events flow.

        `values` are attributes that the filter's class lists in `parameters`. Any process that can
        load the filter may call this.

        Returns when the filter has the new values. At each place the old values decide about the
        events up to one point, and the new values about those after it. The predicate changes with
        them, also upstream. The filter's state stays.

        Raises InvalidFilter, FilterNotPicklable, PayloadRefused, and ReconfigurationFailed. With
        the cause "under_way" the change is still in progress after `timeout` seconds, with
        "partly_done" it was made at some suppliers only; otherwise the filter is unchanged.
        """
        self.extraction = parameters.reconfigure(self._membership, self.name, values, timeout)

    def upgrade(
        self, filter: object, *, migrate: Migrate | None = None, timeout: float | None = None
    ) -> bool:
        """Replace this channel's filter while events flow, and keep its state. From any process.

        `filter` is as for `derive`, or for `derive_each` if that made the channel. For each
        supplier, the old code handles all events published before this call, and the new code all
        published after it has returned, with one point between them. The predicate changes with it.

        Attributes carry over, and new ones get their initial values. Those that only `__init__`
        sets, and that have not changed since, are settings, and come from the new code. `migrate`
        is called with a dict of each instance's attributes, and returns that of the new instance.

        Returns False, and changes nothing, if the channel has this filter already; or had it, after
        the one with which `derive` has found the channel.

        `timeout` is as for `move`.

        Raises as `derive` does, ChannelTypeConflict, and UpgradeFailed: then the old filter
        continues with its state, unless the cause is "under_way".
        """
        if (first := first_half(self.parent)) is None:
            return self._upgrade(filter, migrate, timeout)
        above, below = successors(self._membership, first, filter)
        own = self._partial._upgrades if self._partial else Upgrades(self._membership, first, None)
        _, changed = outlasting(
            self._membership,
            first,
            timeout,
            lambda seconds: own.upgrade(above, None, None, seconds),
        )
        return self._upgrade(below, migrate, timeout) or changed

    def _upgrade(
        self, filter: object, migrate: Migrate | None = None, timeout: float | None = None
    ) -> bool:
        input_type = None if self._derived is None else self._derived[1]
        attempt = partial(self._upgrades.upgrade, filter, migrate, input_type)
        new, changed = outlasting(self._membership, self.name, timeout, attempt)
        if new is not None:
            self.type, self.extraction = new.output, new.extraction
            self._derived = new.spec, new.input
        return changed

    def _take_back(self) -> None:
        """Undo `derive`, whose caller was cancelled."""
        if not self._upgrades.found:
            self.close()

    def modulate(self, *, timeout: float = 10.0, **values: object) -> None:
        """Deprecated: use `reconfigure`."""
        deprecated.warn("Channel.modulate", "Channel.reconfigure")
        self.reconfigure(timeout=timeout, **values)

    def shared(self, name: str) -> Any:
        """Return the value of a `Shared` object of this channel's filter.

        The value includes all updates that have reached the object's home. Any process that can
        load the filter may call this, also after the channel was closed.

        Raises InvalidFilter, PayloadRefused, and UnknownChannel if a hundred channels have been
        closed since.
        """
        return parameters.read_shared(self._membership, self.name, name)

    def move(self, to: str | SparkPlace | Sequence[str], *, timeout: float | None = None) -> None:
        """Move this channel's filter, or its sequencer, to another place while events flow.

        Returns when the filter runs at the new place. Consumers see every event once and in order.

        A filter that was derived on a list of brokers takes another list, or one broker. Only the
        key groups that change their broker move, one at a time; if one fails, the earlier ones
        stay moved.

        `timeout` is for each phase. By default it is 30 s, and the call also waits for the events
        that the filter is slow at or loops in, up to ten of them, each up to its `event_seconds`.

        Raises UnknownPlace, or a subclass of MoveFailed: MoveRefused or MoveRolledBack if the
        filter stays where it was, MovePending if the move is still in progress after `timeout`
        seconds, MoveInterrupted if a process failed during it.
        """
        outlasting(self._membership, self.name, timeout, partial(self._move, to))

    def _move(self, to: str | SparkPlace | Sequence[str], timeout: float) -> None:
        membership = self._membership
        if isinstance(to, str | SparkPlace) or not isinstance(to, Sequence):
            membership.at_place(to, lambda place: membership.move(self.name, place, timeout))
        else:
            first, *others = brokers_in(to)
            membership.move(self.name, first, timeout, tuple(others))

    def close(self) -> None:
        """Close the channel and all channels derived from it, after the published events.

        Events that are held up for more than 5 s in the filters above a derived channel do not
        reach it any more; the directory logs that.
        """
        self._membership.close_channel(CloseChannel(first_half(self.parent) or self.name))

    @property
    def _address(self) -> str | None:
        return self._membership.address

    def __repr__(self) -> str:
        origin = f" derived from {self.parent!r}" if self.parent else ""
        return f"<channel {self.name!r} of {self.type.name}{origin}>"

    def _repr_html_(self) -> str:
        return channel_html(self._membership, self.name, self.type, self.parent, self.extraction)


def _positive(limit: float | None) -> bool:
    return limit is None or limit > 0
