"""A channel: suppliers put events in, consumers subscribe, filters derive new channels."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from os import PathLike, fspath
from typing import Any, Unpack, overload

from msgspec import structs

from activebroker.core.combinations import Feature, check
from activebroker.core.errors import InvalidArgument, InvalidOption, InvalidSubscription
from activebroker.core.generics import T
from activebroker.core.names import fitted
from activebroker.core.timeouts import PUBLISH_TIMEOUT, REQUEST_TIMEOUT
from activebroker.events import Event, EventType
from activebroker.events.match import Match, match_type
from activebroker.fabric.callbacks.signature import check_callback
from activebroker.fabric.connectors import SinkHandle, SourceHandle, add_sink, add_source
from activebroker.fabric.dead_letters import DeadLetters
from activebroker.fabric.filter_handle import FilterHandle
from activebroker.fabric.notebook import channel_html
from activebroker.fabric.requests import consumer_groups
from activebroker.fabric.requests.derivation import Packed, Wanted, pack_steps, request_channel
from activebroker.fabric.requests.partitioning import partitioning_of
from activebroker.fabric.requests.publish_once import NumberedBatch
from activebroker.fabric.requests.since import Since, place, wanted
from activebroker.fabric.requests.upgrade import Upgrades
from activebroker.fabric.session.membership import Described, Membership
from activebroker.fabric.session.process_bound import Bound
from activebroker.fabric.subscription import NamedSubscription, Subscription
from activebroker.fabric.supplier import Supplier, check_keep
from activebroker.fabric.table_handle import TableMaker
from activebroker.fabric.transforms import Transforms
from activebroker.fabric.type_hints import Placement, Record, Selector, Transformer
from activebroker.filters import FilterSpec, analyse, pack
from activebroker.filters.calls.options import Async, CallOptions
from activebroker.filters.event_time.operator import Operator
from activebroker.filters.filter import Everything
from activebroker.filters.shipping.each import pack_each
from activebroker.filters.transforms.transform import Transform
from activebroker.io import Sink, Source
from activebroker.matching import EVERYTHING
from activebroker.node.group_member import EVERY, Options
from activebroker.protocol.requests import (
    CloseChannel,
    Derive,
    OpenSupplier,
    Subscribe,
    Unsubscribe,
)
from activebroker.protocol.specs import CAUSAL, LogSpec, Ordering
from activebroker.runtime import EventQueue, Gap, PublishBuffer, SlowPolicy, WhenSlow
from activebroker.spark import SparkPlace
from predicate_extract import Extraction, Predicate


class Channel(FilterHandle, Bound, Transforms[T], TableMaker[T]):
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
        super().__init__(membership, name, type, extraction)
        self.parent = parent
        self.routing = routing
        self.order = order

    @classmethod
    def _of(
        cls, membership: Membership, known: Described, extraction: Extraction | None = None
    ) -> Channel:
        name, type, parent, routing, order, later, _, half = known
        channel = cls(membership, name, type, parent, routing, order, None if later else extraction)
        channel._upgrades = Upgrades(membership, name, later)
        channel._partial = None if half is None else cls._of(membership, half)
        return channel

    @property
    def errors(self) -> DeadLetters:
        """The dead letters of this channel.

        These are the events on which its filter raised, with tracebacks, or the bad records of its
        sources.
        """
        letters = self._membership.failures(self.name)
        letters.own |= self._input is not None or self.parent is None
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
            check(f"Channel {self.name!r} has a sequencer", Feature.PUBLISH_ONCE, Feature.CAUSAL)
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
    def derive(self, filter: Operator | Transform | Async, **kw: Unpack[Placement]) -> Channel: ...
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
        **calls: Unpack[CallOptions],
    ) -> Channel:
        """Create a channel of the events that a filter forwards.

        `filter` is a FIFOFilter class, `(class, args…)`, an instance, or a function of the content
        that returns whether to forward it. Such a function must not change the content, since
        functions in one process are given the same objects. An async filter takes the options of
        `Async`: `concurrency`, `timeout`, `retries`, `deterministic` and `needs`.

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
        filter = Async(filter, **calls) if calls else filter
        return self._derive(filter, Wanted(place, name, seconds, {self.name: since}, partitioning))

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

        `filters` are by name, each as for `derive`; `load_rules` gives those of a folder. A keyed
        filter, or one with `on_end`, may also forward other contents of this channel's type, each
        as a `Match` of its own. Other filters forward an event at once and as it is, or not at all.
        What one raises is in `errors`, under its name; the others get the event all the same. They
        run at one place, and move together. The other arguments are those of `derive`.

        Raises as `derive` does, with the name of the filter; InvalidName.
        """
        membership = self._membership
        envelope, together, input_type = pack_each(
            filters, self.type, key=membership.signing_key, named=bool(name) or keep
        )
        packed = Packed(filters, envelope, input_type, match_type(input_type), together)
        seconds = None if keep else membership.lease if lease is None else lease
        return self._deploy(packed, Wanted(at, name, seconds, {self.name: since}))

    def _derive(self, filter: object, wanted: Wanted, others: Sequence[Channel] = ()) -> Channel:
        parents = [(each.name, each.type) for each in (self, *others)]
        packed = pack_steps(filter, parents, wanted, self._membership.signing_key)
        return self._deploy(packed, wanted)

    def _deploy(self, packed: Packed, wanted: Wanted) -> Channel:
        known = request_channel(self._membership, self.name, packed, wanted)
        channel = Channel._of(self._membership, known, packed.extraction)
        channel._adopt(packed, known.needs_code)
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

    def _take_back(self) -> None:
        """Undo `derive`, whose caller was cancelled."""
        if not self._upgrades.found:
            self.close()

    def close(self) -> None:
        """Close the channel and all channels derived from it, after the published events.

        Events that are held up for more than 5 s in the filters above a derived channel do not
        reach it any more; the directory logs that.
        """
        self._membership.close_channel(CloseChannel(self.name))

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
