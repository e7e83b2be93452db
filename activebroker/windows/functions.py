"""The aggregates, as users declare them. Each chooses its reducer when it knows the event type."""

from __future__ import annotations

import copy
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass, fields
from functools import partial
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from activebroker.core.errors import InvalidFilter
from activebroker.events import EventType
from activebroker.events.columns.json_text import Json, Parsed
from activebroker.events.columns.scalars import Member
from activebroker.events.columns.values import Spelled
from activebroker.filters.event_time.timescale import TimeScale
from activebroker.windows import folds, reducers
from activebroker.windows.fields import Field, optional
from activebroker.windows.reducers import Reducer


class Function:
    """The base of the aggregates."""

    _needs_field = True
    if TYPE_CHECKING:
        field: str | None

    def __post_init__(self) -> None:
        if not isinstance(self.field, str) and (self._needs_field or self.field is not None):
            name = type(self).__name__
            raise InvalidFilter(
                f'{name} takes the name of a field, such as "cents"; got {self.field!r}. For a '
                "computed value, derive a channel with a field for it, or use Fold."
            )

    def _reducer(self, type_: EventType, scale: TimeScale) -> Reducer:
        """Raises InvalidFilter and UnknownField."""
        raise NotImplementedError

    def _layout(self) -> tuple[Any, ...]:
        """What its accumulators depend on."""
        own: Any = self
        return type(self).__name__, *(getattr(self, each.name) for each in fields(own))

    def _field(self, type_: EventType, raw: bool = True) -> Field:
        return Field(type_, self.field, repr(self), raw)

    def _unfit(self, field: Field, needs: str) -> InvalidFilter:
        assert field.kind is not None
        return InvalidFilter(
            f"{self!r} needs {needs}, but has a {field.kind.expected}. Derive a channel that "
            "converts it, or use Fold."
        )

    def _total(self, type_: EventType, mean: bool) -> Reducer:
        field = self._field(type_)
        if field.kind is None:
            total = Parsed if field.annotation is Parsed else Json
            return folds.ObjectTotal(field, optional(float) if mean else total, mean)
        if not field.raw and not pa.types.is_nested(field.arrow):  # an optional key of a dict
            return folds.ObjectTotal(field, optional(float if mean else field.annotation), mean)
        if field.arrow == pa.float64():
            return reducers.Total(field, mean)
        if field.arrow in (pa.int64(), pa.bool_(), pa.duration("us")):
            return reducers.IntTotal(field, mean)
        if pa.types.is_decimal(field.arrow):
            return reducers.DecimalTotal(field, mean)
        raise self._unfit(field, "numbers, booleans or timedeltas")

    def _extreme(self, type_: EventType, greatest: bool) -> Reducer:
        field = self._field(type_)
        kind, annotation = field.kind, optional(field.annotation)
        if isinstance(kind, Member) and all(
            getattr(kind.cls, name) is getattr(object, name) for name in ("__lt__", "__gt__")
        ):
            raise self._unfit(field, "values that have an order, as those of an IntEnum do")
        if kind is None or isinstance(kind, Member | Spelled):
            return folds.ObjectExtreme(self._field(type_, raw=False), annotation, greatest)
        if pa.types.is_nested(field.arrow):
            raise self._unfit(field, "single values")
        if not field.raw:
            return folds.ObjectExtreme(field, annotation, greatest)
        return reducers.Extreme(field, greatest)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({'' if self.field is None else repr(self.field)})"


@dataclass(frozen=True, repr=False)
class Count(Function):
    """The number of events; with a `field`, of those in which it is not None."""

    field: str | None = None
    _needs_field = False

    def _reducer(self, type_: EventType, scale: TimeScale) -> Reducer:
        return reducers.Counter(None if self.field is None else self._field(type_))


@dataclass(frozen=True, repr=False)
class CountDistinct(Function):
    """The exact number of different values other than None. A window keeps each of them."""

    field: str

    def _reducer(self, type_: EventType, scale: TimeScale) -> Reducer:
        field = self._field(type_)
        if field.kind is not None and not field.kind.hashable:
            raise self._unfit(field, "values that have a hash")
        return reducers.Distinct(field)


@dataclass(frozen=True, repr=False)
class Sum(Function):
    """The sum of the values other than None, or None if there is none.

    A sum of ints, decimals or timedeltas is exact. If it is too large for its type, it is None, and
    that is reported. A sum of booleans counts the true ones.
    """

    field: str

    def _reducer(self, type_: EventType, scale: TimeScale) -> Reducer:
        return self._total(type_, mean=False)


@dataclass(frozen=True, repr=False)
class Mean(Function):
    """The mean of the values other than None, or None: a float, a decimal or a timedelta."""

    field: str

    def _reducer(self, type_: EventType, scale: TimeScale) -> Reducer:
        return self._total(type_, mean=True)


@dataclass(frozen=True, repr=False)
class Min(Function):
    """The least value other than None, or None. NaN counts as greater than any other float."""

    field: str

    def _reducer(self, type_: EventType, scale: TimeScale) -> Reducer:
        return self._extreme(type_, greatest=False)


@dataclass(frozen=True, repr=False)
class Max(Function):
    """The greatest value other than None, or None. NaN counts as greater than any other float."""

    field: str

    def _reducer(self, type_: EventType, scale: TimeScale) -> Reducer:
        return self._extreme(type_, greatest=True)


@dataclass(frozen=True, repr=False)
class First(Function):
    """The value in the earliest event; without a `field`, its whole content.

    Ties go by supplier name and sequence number. With `skip_none`, it is the earliest value other
    than None.
    """

    field: str | None = None
    _: KW_ONLY
    skip_none: bool = False
    _needs_field = False

    def _reducer(self, type_: EventType, scale: TimeScale) -> Reducer:
        return reducers.Edge(self._field(type_), False, self.skip_none, scale.dtype)


@dataclass(frozen=True, repr=False)
class Last(Function):
    """The value in the latest event; otherwise as `First`."""

    field: str | None = None
    _: KW_ONLY
    skip_none: bool = False
    _needs_field = False

    def _reducer(self, type_: EventType, scale: TimeScale) -> Reducer:
        return reducers.Edge(self._field(type_), True, self.skip_none, scale.dtype)


@dataclass(frozen=True, repr=False)
class Collect(Function):
    """A list of the values other than None, in time order; without a `field`, of the contents.

    With a `limit`, it has only the first so many, which bounds the state.
    """

    field: str | None = None
    _: KW_ONLY
    limit: int | None = None
    _needs_field = False

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.limit is not None and (type(self.limit) is not int or self.limit < 1):
            raise InvalidFilter(f"limit is a number of values, 1 or more; got {self.limit!r}.")

    def _reducer(self, type_: EventType, scale: TimeScale) -> Reducer:
        return reducers.Collector(self._field(type_), self.limit)


@dataclass(frozen=True, repr=False)
class Fold(Function):
    """An aggregate of your own: `step(accumulator, content)` returns the next accumulator.

    `initial`
        The first accumulator. Each window gets a deep copy; if it is callable, what it returns.
    `step`
        Is called for each event in time order. It may change the accumulator, but not the content.
        If it raises, the event is a dead letter and counts for no aggregate; but a change that was
        already made in place, by this fold or an earlier one, stays.
    `field`
        `step` gets this field in place of the content, and is not called if it is None.
    `merge`
        `merge(accumulator, other)` returns the accumulator of the events of both. It allows
        `partial=True`, and must not depend on their order.
    `result`
        Makes the result of the last accumulator. By default, that is the result.
    `type`
        The annotation of the result, which may also be None. By default, any JSON value.
    """

    initial: Any
    step: Callable[[Any, Any], Any]
    _: KW_ONLY
    field: str | None = None
    merge: Callable[[Any, Any], Any] | None = None
    result: Callable[[Any], Any] | None = None
    type: Any = Json
    _needs_field = False

    def __post_init__(self) -> None:
        super().__post_init__()
        for name in ("step", "merge", "result"):
            given = getattr(self, name)
            if not callable(given) and (name == "step" or given is not None):
                raise InvalidFilter(
                    f"The {name} of a Fold is a function, as in "
                    f"Fold(0, lambda total, p: total + p.cents); got {given!r}."
                )

    def _layout(self) -> tuple[Any, ...]:
        return ("Fold",)

    def _reducer(self, type_: EventType, scale: TimeScale) -> Reducer:
        initial = self.initial if callable(self.initial) else partial(copy.deepcopy, self.initial)
        field = self._field(type_, raw=False)
        made = folds.Folder(field, optional(self.type), initial, self.step, self.merge, self.result)
        made.may_mutate = True
        return made
