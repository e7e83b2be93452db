"""The methods of a channel that are shorthands for `derive` with a ready-made filter."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, Unpack, cast, overload

from activebroker.core.generics import T
from activebroker.fabric.type_hints import (
    BatchFunction,
    BatchOptions,
    MapOptions,
    Mapper,
    Model,
    Placement,
    Record,
    Several,
    Where,
)
from activebroker.filters.calls.options import is_async
from activebroker.filters.transforms.map import FlatMap, Map
from activebroker.filters.transforms.transform import Transform

if TYPE_CHECKING:
    from activebroker.fabric.channel import Channel


class Transforms(Generic[T]):
    """A base class of `Channel`."""

    @overload
    def map(
        self, function: Mapper[T, object], *, output: type[Record], **kw: Unpack[MapOptions]
    ) -> Channel[Record]: ...
    @overload
    def map(
        self, function: Mapper[T, Record | None], **kw: Unpack[MapOptions]
    ) -> Channel[Record]: ...
    @overload
    def map(
        self, function: Mapper[T, object], *, output: object = ..., **kw: Unpack[MapOptions]
    ) -> Channel: ...
    def map(self, function: Mapper[T, object], *, output: object = None, **options: Any) -> Channel:
        """Create a channel of what a function returns for each content; None drops the event.

        Each result keeps the header of its event. Events for which the function would only return
        None stay at their supplier. The function may be an `async def`: see `Async`.

        The type of the results is `output`, or else the function's return annotation, or else the
        class that it evidently returns, or else `Json`. A result of another type is a dead letter.
        The other `options` and the errors are those of `derive` and `Map`.
        """
        return self._transform(Map, function, output=output, **options)

    @overload
    def flat_map(
        self, function: Mapper[T, object], *, output: type[Record], **kw: Unpack[MapOptions]
    ) -> Channel[Record]: ...
    @overload
    def flat_map(
        self, function: Mapper[T, Several[Record]], **kw: Unpack[MapOptions]
    ) -> Channel[Record]: ...
    @overload
    def flat_map(
        self, function: Mapper[T, object], *, output: object = ..., **kw: Unpack[MapOptions]
    ) -> Channel: ...
    def flat_map(
        self, function: Mapper[T, object], *, output: object = None, **options: Any
    ) -> Channel:
        """Create a channel of the items that a function returns or yields for each content.

        None stands for no item. If the function raises, no item of that event is forwarded.
        `output` is the type of one item; all else is as for `map`.
        """
        return self._transform(FlatMap, function, output=output, **options)

    @overload
    def map_batches(
        self,
        function: BatchFunction,
        *,
        output: type[Record],
        where: Where[T] = ...,
        **kw: Unpack[BatchOptions],
    ) -> Channel[Record]: ...
    @overload
    def map_batches(
        self, function: type[Model[Record]], *, where: Where[T] = ..., **kw: Unpack[BatchOptions]
    ) -> Channel[Record]: ...
    @overload
    def map_batches(
        self, function: BatchFunction, *, where: Where[T] = ..., **kw: Unpack[BatchOptions]
    ) -> Channel[T]: ...
    @overload
    def map_batches(
        self,
        function: BatchFunction,
        *,
        output: object,
        where: Where[T] = ...,
        **kw: Unpack[BatchOptions],
    ) -> Channel: ...
    def map_batches(self, function: BatchFunction, **options: Any) -> Channel:
        """Create a channel of what a function makes of up to `batch_size` events at once.

        `function` may be a class with `__call__`, or `(class, argument, …)`. One instance is then
        made in each process that runs the filter, and may load a model. It is never saved.

        The function returns a boolean mask, or a table with a row for each event. Each row keeps
        the header of its event, and the fields for which the table has no column. If a call raises,
        its halves are tried, so that only the events that fail alone become dead letters.

        `format`
            `"arrow"` (the default, a `Table`), `"pandas"`, `"polars"`, or `"numpy"` (a dict).
        `batch_size`
            The most events in one call; by default 1,024.
        `max_wait`
            The seconds for which events may wait for a batch to fill. By default none waits.
        `where`
            A condition, as a string or a function of the content. Other events are dropped, at
            their supplier if possible.
        `fields`
            The columns that the function gets; by default all.
        `output`
            The type of the table's rows; by default the class's `output`, or else this channel's.
        `deterministic`
            False if an event's result depends on the rest of its batch, or on chance or time.

        The other `options` and the errors are those of `derive`.
        """
        from activebroker.batches.map_batches import MapBatches  # which imports the windows

        return self._transform(MapBatches, function, **options)

    def _transform(
        self, make: Callable[..., Transform], function: object, **options: Any
    ) -> Channel:
        """Give `derive` its options, and the filter all others."""
        own = () if is_async(function) else ("deterministic", "needs")
        names = [name for name in options if name in Placement.__annotations__ and name not in own]
        where = {name: options.pop(name) for name in names}
        return cast("Channel", self).derive(make(function, **options), **where)
