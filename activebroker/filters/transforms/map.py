"""`Map` and `FlatMap`: a function from one content to another, or to several."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from copy import copy
from functools import lru_cache
from types import GeneratorType
from typing import Any, ClassVar, Literal

from activebroker.core.errors import InvalidFilter
from activebroker.events import Event, EventType, Json
from activebroker.events.columns.libraries import model_of
from activebroker.filters.call_options import is_async
from activebroker.filters.declarations import is_pure
from activebroker.filters.filter import refuse_unrun
from activebroker.filters.needs import Needs
from activebroker.filters.transforms.booleans import returns_boolean
from activebroker.filters.transforms.output_type import (
    Path,
    class_at,
    closer_output,
    is_single,
    not_several,
    output_of,
)
from activebroker.filters.transforms.transform import Extract, Transform
from predicate_extract import Extraction


class Map(Transform):
    """The filter of `Channel.map`, for `upgrade`, `activebroker run`, tests and Spark's `apply`.

    `stateless`, `deterministic`, `on_error` and `needs` are as the attributes of a `FIFOFilter`,
    and `pure` is as its `__pure__`.
    """

    _many: ClassVar[bool] = False
    _part: Path = ()  # of its input, if that is what the function returns
    _closer: type | Path | None = None  # see `closer_output`
    __not_identity__ = ("_closer",)  # stored maps lack it

    def __init__(
        self,
        function: Callable[..., object],
        *,
        output: Any = None,  # a class; `Json` is none to a type checker
        stateless: bool = False,
        pure: bool = False,
        deterministic: bool | None = None,
        on_error: Literal["skip", "stop"] = "skip",
        needs: Needs | None = None,
    ) -> None:
        super().__init__(function, output=output)
        if output is None:
            found = output_of(function, self._many)
            self._output, self._part = (object, found) if isinstance(found, tuple) else (found, ())
            if found is Json and (closer := closer_output(function, self._many)):
                self._closer = closer
        usual = {"stateless": False, "deterministic": not is_async(function), "on_error": "skip"}
        deterministic = not is_async(function) if deterministic is None else deterministic
        are_flags = all(type(flag) is bool for flag in (stateless, pure, deterministic))
        if not are_flags or not isinstance(needs, Needs | None):
            raise InvalidFilter(
                "stateless, pure and deterministic are True or False; needs is a Needs."
            )
        given = {
            "stateless": stateless,
            "__pure__": pure or None,
            "deterministic": deterministic,
            "on_error": on_error,
            "needs": needs,
        }
        self._declare({name: v for name, v in given.items() if v != usual.get(name)})

    def _with_function(self, function: Any, events: EventType, needs: Needs | None) -> Map | None:
        if returns_boolean(function) and not returns_boolean(self.function):
            return None
        names = "stateless", "deterministic", "on_error", "needs"
        options = {name: value for name, value in vars(type(self)).items() if name in names}
        options["pure"] = is_pure(type(self))
        if not is_async(function) and needs != Needs():
            options.setdefault("needs", needs)
        kind = FlatMap if self._many else Map
        with suppress(InvalidFilter):  # it needs the old `output`
            if self._yields_to(new := kind(function, **options), events):
                return new
        new = kind(function, output=object, **options)
        new._output = self._output_for(events)
        return new

    def _yields_to(self, new: Map, events: EventType) -> bool:
        """Whether the type that was inferred for the next function replaces this map's."""
        before, after = (each._output_for(events) or events.cls for each in (self, new))
        is_version = before.__name__ == after.__name__
        if is_version and new._output not in (None, object):
            return True
        was_inferred = self._output is None or bool(self._part)
        was_inferred = was_inferred or output_of(self.function, self._many) is self._output
        return was_inferred and (is_version or after is not Json)  # `Json` is also the default

    def _output_for(self, events: EventType) -> type | None:
        if isinstance(self._closer, tuple):
            model = model_of(cls := class_at(events, self._closer))
            # Dicts, and the items of an inferred row, are `Json` already.
            if model and not model.is_dict and not hasattr(events.cls, "__shape__"):
                return cls
        elif self._closer is not None:
            return self._closer
        return class_at(events, self._part) if self._part else self._output

    def enqueue(self, event: Event[Any]) -> None:
        for content in self._contents(self.function(event.content)):
            self._forwarded.append(event.replace(content))  # which may enforce the output limit

    def _contents(self, returned: Any) -> Iterable[Any]:
        """Return the contents to forward for a result of the function."""
        refuse_unrun(returned)
        return () if returned is None else (returned,)

    def _extraction(self, extract: Extract, events: EventType, header: bool) -> Extraction:
        from predicate_extract.analysis.mappers import Mapper  # brokers do not need it

        return extract(Mapper(self.function, self._many))


class FlatMap(Map):
    """The filter of `Channel.flat_map`; see `Map`."""

    _many: ClassVar[bool] = True

    def _contents(self, returned: Any) -> Iterable[Any]:
        if returned is None:
            return ()
        if (cls := type(returned)) is list or cls is tuple:
            return [content for content in returned if content is not None]
        if cls is GeneratorType:
            return (as_yielded(content) for content in returned if content is not None)
        if is_single(cls):
            refuse_unrun(returned)
            raise InvalidFilter(not_several(cls))
        if isinstance(returned, set | frozenset):  # a recovery has to repeat the order
            raise InvalidFilter("flat_map needs items in a fixed order: return sorted(the set).")
        return (content for content in returned if content is not None)


def as_yielded(item: Any) -> Any:
    """Return a shallow copy of a mutable item, which a generator may change and yield again. A deep
    copy would cost too much."""
    if (cls := item.__class__) in (dict, list):
        return item.copy()
    return copy(item) if _is_mutable_record(cls) else item


@lru_cache(maxsize=64)
def _is_mutable_record(cls: type) -> bool:
    frozen = getattr(getattr(cls, "__dataclass_params__", None), "frozen", issubclass(cls, tuple))
    return not frozen and (issubclass(cls, dict) or model_of(cls) is not None)
