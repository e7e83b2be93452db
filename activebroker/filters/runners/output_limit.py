"""Interrupts a call of a filter whose output has passed its limit, before that output is encoded.

The output is measured whenever its number of events has doubled, so a repeated call is interrupted
at the same point. The measure is a lower bound; the runner checks the exact size after the call.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterable, Iterable, Mapping
from contextlib import suppress
from functools import lru_cache
from itertools import islice
from typing import Any

import numpy as np

from activebroker.core.errors import EventTypeError, LimitExceeded
from activebroker.events import Event
from activebroker.events.columns.libraries import model_of
from activebroker.filters.runners.watch import WATCH

FIRST_CHECK = 16  # events
_HEADER_BYTES = 16
_DEEPEST = 8


def collected(contents: Iterable[Any]) -> list[Any]:
    """Return the output for one event as a list. Raises LimitExceeded."""
    rest, due = iter(contents), FIRST_CHECK
    made = list(islice(rest, due))
    while len(made) == due:
        _check(made)
        made += islice(rest, due)
        due *= 2
    return made


async def collected_async(contents: AsyncIterable[Any]) -> list[Any]:
    """Like `collected`, for an async generator."""
    made: list[Any] = []
    async for content in contents:
        made.append(content)
        if len(made) >= FIRST_CHECK and len(made).bit_count() == 1:
            _check(made)
    return made


def limited(forwarded: list[Event]) -> list[Event]:
    """Return a list of these events whose `append` enforces the limit, if there is a limit."""
    if WATCH.get().output == math.inf or isinstance(forwarded, _Limited):
        return forwarded
    return _Limited(forwarded)


class _Limited(list[Event]):
    __slots__ = ("_contents",)

    def __init__(self, events: list[Event]) -> None:
        super().__init__(events)
        self._contents: dict[tuple[str, int], list[Any]] = {}  # by header

    def append(self, event: Event) -> None:
        list.append(self, event)
        if isinstance(event, Event):  # the runner reports anything else
            made = self._contents.setdefault((event.supplier, event.seq), [])
            made.append(event.content)
            if len(made) >= FIRST_CHECK and len(made).bit_count() == 1:
                _check(made)

    def clear(self) -> None:
        del self[:]

    def __delitem__(self, index: Any) -> None:
        super().__delitem__(index)
        self._contents.clear()


def _check(contents: list[Any]) -> None:
    if (most := WATCH.get().output) == math.inf:
        return
    sample = contents[:: -max(FIRST_CHECK + 1, len(contents) // 16 + 1)]
    if sum(map(_least_bytes, sample)) * len(contents) <= most * len(sample):
        return
    total = 0
    for content in contents:
        if (total := total + _least_bytes(content)) > most:
            raise LimitExceeded(
                f"The filter forwarded at least {total:_} bytes for one event, more than output = "
                f"{most:_}, and was interrupted. Declare more in its needs."
            )


def _least_bytes(content: Any) -> int:
    return _HEADER_BYTES + _size(content, set(), _DEEPEST)


def _size(value: Any, seen: set[int], depth: int) -> int:
    if value is None or isinstance(value, int | float) or id(value) in seen or not depth:
        return 1
    seen.add(id(value))  # a pickle has a shared object once
    if isinstance(value, str | bytes | bytearray):
        return len(value)
    if isinstance(value, np.ndarray):
        return value.size
    parts: Iterable[Any]
    if isinstance(value, Mapping):
        parts = value.values()
    elif isinstance(value, list | tuple | set | frozenset):
        parts = value
    else:
        parts = _fields(value)
    return sum(_size(part, seen, depth - 1) for part in parts)


def _fields(value: Any) -> Iterable[Any]:
    """The values that are stored of a record or of a plain object."""
    if (names := _field_names(value.__class__)) is None:
        return getattr(value, "__dict__", {}).values()
    return [getattr(value, name, None) for name in names]


@lru_cache(maxsize=64)
def _field_names(cls: type) -> tuple[str, ...] | None:
    with suppress(EventTypeError):
        if (model := model_of(cls)) is not None:
            return tuple(model.fields)
    hooks = "__getstate__", "__reduce__", "__reduce_ex__"
    return None if all(getattr(cls, name) is getattr(object, name) for name in hooks) else ()
