"""The shorthands for `derive`, for asyncio."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Unpack, overload

import activebroker.fabric as blocking
from activebroker.aio.blocking_calls import Calls
from activebroker.aio.wrapper import Wrapper, making
from activebroker.core.generics import T
from activebroker.fabric.type_hints import (
    BatchFunction,
    BatchOptions,
    MapOptions,
    Mapper,
    Model,
    Record,
    Several,
    Where,
)

if TYPE_CHECKING:
    from activebroker.aio.channel import Channel


def deriving(method: Callable[..., blocking.Channel]) -> Any:
    """The method that awaits a derived channel, and closes it if the caller is cancelled."""

    def wrap(made: blocking.Channel, calls: Calls) -> Channel:
        from activebroker.aio.channel import Channel  # which imports this module

        return Channel(made, calls)

    return making(method, wrap, undo=blocking.Channel._take_back)


class Transforms(Wrapper[blocking.Channel[T]]):
    """A base class of `Channel`."""

    if TYPE_CHECKING:  # `making` loses type parameters and overloads

        @overload
        async def map(
            self, function: Mapper[T, object], *, output: type[Record], **kw: Unpack[MapOptions]
        ) -> Channel[Record]: ...
        @overload
        async def map(
            self, function: Mapper[T, Record | None], **kw: Unpack[MapOptions]
        ) -> Channel[Record]: ...
        @overload
        async def map(
            self,
            function: Mapper[T, object],
            *,
            output: object = ...,
            **kw: Unpack[MapOptions],
        ) -> Channel: ...
        async def map(self, function: object, **options: Any) -> Channel: ...
        @overload
        async def flat_map(
            self, function: Mapper[T, object], *, output: type[Record], **kw: Unpack[MapOptions]
        ) -> Channel[Record]: ...
        @overload
        async def flat_map(
            self, function: Mapper[T, Several[Record]], **kw: Unpack[MapOptions]
        ) -> Channel[Record]: ...
        @overload
        async def flat_map(
            self,
            function: Mapper[T, object],
            *,
            output: object = ...,
            **kw: Unpack[MapOptions],
        ) -> Channel: ...
        async def flat_map(self, function: object, **options: Any) -> Channel: ...
        @overload
        async def map_batches(
            self,
            function: BatchFunction,
            *,
            output: type[Record],
            where: Where[T] = ...,
            **kw: Unpack[BatchOptions],
        ) -> Channel[Record]: ...
        @overload
        async def map_batches(
            self,
            function: type[Model[Record]],
            *,
            where: Where[T] = ...,
            **kw: Unpack[BatchOptions],
        ) -> Channel[Record]: ...
        @overload
        async def map_batches(
            self, function: BatchFunction, *, where: Where[T] = ..., **kw: Unpack[BatchOptions]
        ) -> Channel[T]: ...
        @overload
        async def map_batches(
            self,
            function: BatchFunction,
            *,
            output: object,
            where: Where[T] = ...,
            **kw: Unpack[BatchOptions],
        ) -> Channel: ...
        async def map_batches(self, function: object, **options: Any) -> Channel: ...

    else:
        map = deriving(blocking.Channel.map)
        flat_map = deriving(blocking.Channel.flat_map)
        map_batches = deriving(blocking.Channel.map_batches)
