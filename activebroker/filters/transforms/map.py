"""`Map` and `FlatMap`: a function from one content to another, or to several."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, ClassVar

from activebroker.core.errors import InvalidFilter
from activebroker.events import Event, EventType
from activebroker.filters.filter import refuse_unrun
from activebroker.filters.transforms.output_type import output_of
from activebroker.filters.transforms.transform import Extract, Transform
from predicate_extract import Extraction


class Map(Transform):
    """The filter of `Channel.map`, for `upgrade`, `activebroker run`, tests and Spark's `apply`."""

    _many: ClassVar[bool] = False

    def __init__(self, function: Callable[[Any], object], *, output: type | None = None) -> None:
        super().__init__(function, output=output)
        if output is None:
            self._output = output_of(function, self._many)

    def enqueue(self, event: Event[Any]) -> None:
        self._forwarded += map(event.replace, self._contents(self.function(event.content)))

    def _contents(self, returned: Any) -> Sequence[Any]:
        """What to forward, given what the function has returned."""
        refuse_unrun(returned)
        return () if returned is None else (returned,)

    def _extraction(self, extract: Extract, events: EventType, header: bool) -> Extraction:
        from predicate_extract.analysis.mappers import Mapper  # brokers do not need it

        return extract(Mapper(self.function, self._many))


class FlatMap(Map):
    """The filter of `Channel.flat_map`; see `Map`."""

    _many: ClassVar[bool] = True

    def _contents(self, returned: Any) -> Sequence[Any]:
        if returned is None:
            return ()
        if isinstance(returned, str | bytes | Mapping) or not isinstance(returned, Iterable):
            raise InvalidFilter(
                f"The function of flat_map returned a {type(returned).__name__}: return a list of "
                "contents, or use map."
            )
        return [content for content in returned if content is not None]
