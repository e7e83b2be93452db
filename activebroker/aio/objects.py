"""The objects of asyncio."""

from __future__ import annotations

import asyncio
import builtins
import functools
import inspect
import logging
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from os import PathLike
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, Unpack, overload

import activebroker.fabric as blocking
from activebroker.aio.blocking_calls import Calls
from activebroker.aio.connectors import SinkHandle, SourceHandle, handle_of
from activebroker.aio.dead_letters import DeadLetters
from activebroker.aio.wrapper import CloseableWrapper, Opening, Wrapper, awaited, making, opening
from activebroker.core import deprecated
from activebroker.core.errors import DeadlineExceeded
from activebroker.core.generics import T, T_co, T_contra
from activebroker.core.timeouts import CLOSE_TIMEOUT, PUBLISH_TIMEOUT
from activebroker.events import Event, EventType
from activebroker.events.match import Match
from activebroker.fabric.callbacks.signature import check_callback
from activebroker.fabric.failure_log import FailureLog
from activebroker.fabric.requests.since import Since
from activebroker.fabric.subscription import Batches, NamedSubscription
from activebroker.fabric.type_hints import (
    Placement,
    Record,
    Selector,
    Transformer,
)
from activebroker.filters.event_time.operator import Operator
from activebroker.node.group_member import EVERY
from activebroker.protocol.specs import Ordering
from activebroker.runtime import Gap, WhenSlow
from activebroker.spark import SparkPlace
from predicate_extract import Extraction, Predicate

log = logging.getLogger(__name__)
TURN = 64  # events published before others of the event loop have their turn

P = ParamSpec("P")
R = TypeVar("R")


class Subscription(CloseableWrapper[blocking.Subscription[T_co]]):
    """Iterate over events, or over `batches()`, with `async for`."""

    commit = awaited(blocking.Subscription.commit)

    def __init__(
        self,
        sync: blocking.Subscription,
        calls: Calls,
        callback: Callable[[Event], object] | None = None,
    ) -> None:
        super().__init__(sync, calls)
        self._task: asyncio.Task[None] | None = None
        if callback is not None:
            self._task = asyncio.create_task(self._call_back(callback))

    @property
    def channel(self) -> str:
        return self.sync.channel

    @property
    def timeout(self) -> float | None:
        """The longest wait for the next event, in seconds; None: as long as the fabric lives."""
        return self.sync.timeout

    @timeout.setter
    def timeout(self, seconds: float | None) -> None:
        self.sync.timeout = seconds

    @property
    def dropped(self) -> int:
        """How many events were dropped, as `when_slow` says, since this consumer was slow."""
        return self.sync.dropped

    @property
    def errors(self) -> FailureLog:
        """The events that are lost since they cannot be decoded in this process."""
        return self.sync.errors

    def batches(self) -> Batches:
        return self.sync.batches()

    def __aiter__(self) -> AsyncIterator[Event[T_co]]:
        return self.sync.__aiter__()

    async def __anext__(self) -> Event[T_co]:
        return await self.sync.__anext__()

    async def switch(
        self,
        to: object,
        *,
        at: str | SparkPlace | None = None,
        name: str | None = None,
        timeout: float = 10.0,
    ) -> dict[str, int]:
        """Switch to another channel, as `activebroker.Subscription.switch` does."""
        to = to.sync if isinstance(to, Channel) else to
        return await self._calls.run(
            lambda: self.sync.switch(to, at=at, name=name, timeout=timeout)
        )

    async def join(self, timeout: float | None = None) -> None:
        """Wait until the callback has seen the last event; raise what it raised.

        Raises DeadlineExceeded after `timeout` seconds.
        """
        if self._task is None:
            return
        await asyncio.wait([self._task], timeout=timeout)
        if not self._task.done():
            raise DeadlineExceeded(f"Channel {self.channel!r} has not ended within {timeout} s.")
        task, self._task = self._task, None
        task.result()

    async def close(self) -> None:
        await self._finish_callback()
        await super().close()
        await self._join_callback()

    async def __aexit__(self, *error: Any) -> None:
        await self._finish_callback()
        await super().__aexit__(*error)
        await self._join_callback()

    async def _finish_callback(self) -> None:
        """Let the callback of a named subscription finish its event, so that this is committed."""
        task = self._task
        if isinstance(self.sync, NamedSubscription) and task not in (None, asyncio.current_task()):
            assert task is not None
            self.sync._queue.end(None)
            await asyncio.wait([task], timeout=CLOSE_TIMEOUT)

    async def _join_callback(self) -> None:
        if (task := self._task) is not asyncio.current_task():
            try:
                await self.join(CLOSE_TIMEOUT)
            finally:
                if task is not None:
                    task.cancel()

    async def _call_back(self, callback: Callable[[Event], object]) -> None:
        try:
            async for event in self:
                if (result := callback(event)) is not None and inspect.isawaitable(result):
                    await result
        except Exception:
            log.exception("the callback on channel %r gets no more events", self.channel)
            await super().close()
            raise


class Supplier(CloseableWrapper[blocking.Supplier[T_contra]]):
    """Puts events into a channel."""

    offload = awaited(blocking.Supplier.offload)
    distribute = awaited(blocking.Supplier.distribute)
    flush = awaited(blocking.Supplier.flush)

    def __init__(self, sync: blocking.Supplier, calls: Calls) -> None:
        super().__init__(sync, calls)
        self._turn = 0

    @property
    def name(self) -> str:
        return self.sync.name

    @property
    def channel(self) -> str:
        return self.sync.channel

    @property
    def published(self) -> int:
        """How many events were published."""
        return self.sync.published

    async def close(self, *, keep: bool | None = None) -> None:
        """End the stream, or leave it open with `keep`. See activebroker.Supplier.close."""
        await self._closed_by(lambda: self.sync.close(keep=keep))

    async def publish(self, content: T_contra, timeout: float = PUBLISH_TIMEOUT) -> None:
        """Publish one event; if the call is cancelled, the event is not published.

        Raises as `activebroker.Supplier.publish` does.
        """
        self._turn += 1
        if self._turn % TURN == 0:
            await asyncio.sleep(0)
        await self._put(lambda: self.sync.publish(content, 0.0), timeout)

    async def publish_batch(self, rows: Any, timeout: float = PUBLISH_TIMEOUT) -> int:
        """Publish many events, all or none, and return how many.

        If the call is cancelled, none is published. Raises as `activebroker.Supplier.publish_batch`
        does.
        """
        buffer = self.sync._buffer
        batches = await self._calls.run(lambda: buffer.batches_of(rows))
        return await self._put(lambda: buffer.put_batches(batches, 0.0), timeout)

    async def _put(self, put: Callable[[], R], timeout: float) -> R:
        while True:
            try:
                return put()
            except DeadlineExceeded:
                await self.sync._buffer.room(timeout)


class Channel(Wrapper[blocking.Channel[T]]):
    """Suppliers put events in, consumers subscribe, filters derive new channels."""

    move = awaited(blocking.Channel.move)
    start_replay = awaited(blocking.Channel.start_replay)
    publish_once = awaited(blocking.Channel.publish_once)
    positions = awaited(blocking.Channel.positions)
    reset_group = awaited(blocking.Channel.reset_group)
    delete_group = awaited(blocking.Channel.delete_group)
    shared = awaited(blocking.Channel.shared)
    close = awaited(blocking.Channel.close)
    upgrade = awaited(blocking.Channel.upgrade)
    add_source = making(blocking.Channel.add_source, SourceHandle)
    add_sink = making(blocking.Channel.add_sink, SinkHandle)

    if TYPE_CHECKING:  # `making` loses type parameters and overloads

        def supplier(
            self, name: str | None = None, *, keep: bool = False
        ) -> Opening[Supplier[T]]: ...
        @overload
        async def derive(self, filter: Operator, **kw: Unpack[Placement]) -> Channel: ...
        @overload
        async def derive(
            self, filter: builtins.type[Transformer[T, Record]], **kw: Unpack[Placement]
        ) -> Channel[Record]: ...
        @overload
        async def derive(
            self,
            filter: builtins.type[Transformer[T, object]] | tuple[Any, ...],
            **kw: Unpack[Placement],
        ) -> Channel: ...
        @overload
        async def derive(
            self, filter: Transformer[T, Record], **kw: Unpack[Placement]
        ) -> Channel[Record]: ...
        @overload
        async def derive(
            self, filter: Transformer[T, object], **kw: Unpack[Placement]
        ) -> Channel: ...
        @overload
        async def derive(self, filter: Selector[T], **kw: Unpack[Placement]) -> Channel[T]: ...
        async def derive(self, filter: object, **options: Any) -> Channel: ...
        async def derive_each(
            self, filters: Mapping[str, object], **options: Unpack[Placement]
        ) -> Channel[Match[T]]: ...
        async def log(
            self,
            path: str | PathLike[str],
            *,
            at: str,
            name: str | None = ...,
            segment_bytes: int = ...,
            keep_bytes: int | None = ...,
            keep_seconds: float | None = ...,
        ) -> Channel[T]: ...

    else:
        supplier = opening(blocking.Channel.supplier, Supplier)
        derive = making(
            blocking.Channel.derive,
            lambda made, calls: Channel(made, calls),
            undo=blocking.Channel._take_back,
        )
        derive_each = making(
            blocking.Channel.derive_each,
            lambda made, calls: Channel(made, calls),
            undo=blocking.Channel._take_back,
        )
        log = making(blocking.Channel.log, lambda made, calls: Channel(made, calls))

    async def reconfigure(self, *, timeout: float = 10.0, **values: object) -> None:
        """Set parameters of this channel's filter, as `activebroker.Channel.reconfigure` does."""
        await self._calls.run(lambda: self.sync.reconfigure(timeout=timeout, **values))

    async def modulate(self, *, timeout: float = 10.0, **values: object) -> None:
        """Deprecated: use `reconfigure`."""
        deprecated.warn("Channel.modulate", "Channel.reconfigure")
        await self.reconfigure(timeout=timeout, **values)

    @property
    def name(self) -> str:
        return self.sync.name

    @property
    def type(self) -> EventType:
        return self.sync.type

    @property
    def parent(self) -> str | None:
        return self.sync.parent

    @property
    def routing(self) -> str:
        return self.sync.routing

    @property
    def order(self) -> Ordering:
        return self.sync.order

    @property
    def extraction(self) -> Extraction | None:
        return self.sync.extraction

    @property
    def errors(self) -> DeadLetters:
        """The events that this channel's filter lost by raising, with their tracebacks."""
        return DeadLetters(self.sync.errors, self._calls)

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
    ) -> Opening[Subscription[T]]:
        """Take events, as `activebroker.Channel.subscribe` does.

        A callback, `async` or not, is called in the event loop for one event after the other.
        """
        if callback is not None:
            check_callback(callback, awaited=True)
        subscribing = functools.partial(
            self.sync.subscribe,
            timeout=timeout,
            when_slow=when_slow,
            keep=keep,
            patience=patience,
            on_gap=on_gap,
            since=since,
            until=until,
            follow=follow,
            where=where,
            name=name,
            key=key,
            commit_every=commit_every,
        )

        async def make() -> Subscription:
            made = await self._calls.run(subscribing, undo=lambda made: made.close())
            return Subscription(made, self._calls, callback)

        return Opening(make)


class Balancing(CloseableWrapper[blocking.Balancing]):
    """Moves filters by itself until it is closed."""

    @property
    def moves(self) -> tuple[blocking.Moved, ...]:
        """What it has moved, or tried to, in order."""
        return self.sync.moves

    @property
    def failed(self) -> int:
        """How many of the moves have failed."""
        return self.sync.failed

    @property
    def active(self) -> bool:
        """Whether it still looks."""
        return self.sync.active


class Fabric(CloseableWrapper[blocking.Fabric]):
    """Get it from `connect` or `open`."""

    connector = making(blocking.Fabric.connector, handle_of)
    status = awaited(blocking.Fabric.status)
    routers = awaited(blocking.Fabric.routers)
    attach = awaited(blocking.Fabric.attach)
    split = awaited(blocking.Fabric.split)
    stop_broker = awaited(blocking.Fabric.stop_broker)
    invite = awaited(blocking.Fabric.invite)
    revoke = awaited(blocking.Fabric.revoke)
    members = awaited(blocking.Fabric.members)
    audit = awaited(blocking.Fabric.audit)
    balance = opening(blocking.Fabric.balance, Balancing)

    if TYPE_CHECKING:  # `making` loses type parameters and overloads

        @overload
        async def channel(
            self,
            name: str,
            type: type[Record],
            *,
            routing: str | None = ...,
            order: Ordering | None = ...,
        ) -> Channel[Record]: ...
        @overload
        async def channel(
            self,
            name: str,
            type: object = ...,
            *,
            routing: str | None = ...,
            order: Ordering | None = ...,
        ) -> Channel: ...
        async def channel(self, *args: Any, **options: Any) -> Channel: ...

    else:
        channel = making(blocking.Fabric.channel, Channel)

    async def derive(
        self,
        parents: Sequence[Channel],
        filter: object,
        *,
        at: str | SparkPlace | None = None,
        name: str | None = None,
        keep: bool = False,
        lease: float | None = None,
        since: Since | Mapping[str, Since | None] | None = None,
    ) -> Channel:
        """Derive a channel from several parents, as `activebroker.Fabric.derive` does."""
        given: Any = parents
        if isinstance(parents, list | tuple):
            given = [each.sync if isinstance(each, Channel) else each for each in parents]
        made = await self._calls.run(
            lambda: self.sync.derive(
                given, filter, at=at, name=name, keep=keep, lease=lease, since=since
            ),
            blocking.Channel._take_back,
        )
        return Channel(made, self._calls)

    async def story(self, channel: Channel | str) -> dict[str, Any]:
        """Return the trace of a channel's latest move, as `activebroker.Fabric.story` does."""
        name = channel.name if isinstance(channel, Channel) else channel
        return await self._calls.run(lambda: self.sync.story(name))

    @property
    def node(self) -> str:
        """The name of this process in the fabric."""
        return self.sync.node

    @property
    def address(self) -> str | None:
        """Where other processes join; None for an embedded fabric."""
        return self.sync.address

    @property
    def url(self) -> str | None:
        """That of this process's HTTP port; None without one."""
        return self.sync.url


def _opened(make: Callable[P, blocking.Fabric]) -> Callable[P, Opening[Fabric]]:
    @functools.wraps(make)
    def make_opening(*args: P.args, **kwargs: P.kwargs) -> Opening[Fabric]:
        async def opened() -> Fabric:
            calls = Calls()
            work = functools.partial(make, *args, **kwargs)
            return Fabric(await calls.run(work, undo=lambda made: made.close()), calls)

        return Opening(opened)

    return make_opening


def open(make: Callable[P, blocking.Fabric], *args: P.args, **kwargs: P.kwargs) -> Opening[Fabric]:
    """Open a fabric of any kind for asyncio.

    For example, `open(activebroker.Fabric, brokers=["atlanta"])` or `open(ray_deploy.RayFabric)`.
    Raises what `make` raises.
    """
    return _opened(make)(*args, **kwargs)


connect = _opened(blocking.connect)
