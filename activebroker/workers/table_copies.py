"""A worker's copies of tables. A job names the versions that it reads, and the worker fetches the
segments that it lacks, once for all its filters."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from typing import Any
from weakref import WeakValueDictionary

from activebroker.filters.tables.segment import Segment
from activebroker.filters.tables.store import Generation, Pin
from activebroker.workers.messages import FetchSegments

AT_ONCE = 16  # segments


def named(pins: Mapping[str, Pin]) -> dict[str, Any]:
    return {name: (generation.serial, version) for name, (generation, version) in pins.items()}


def segments_for(asked: FetchSegments, pins: Mapping[str, Pin]) -> list[Segment]:
    """A worker gets only the tables of its present job."""
    return pins[asked.table].generation.segments[asked.first : asked.first + AT_ONCE]


class TableCopies:
    def __init__(self) -> None:
        self._generations: WeakValueDictionary[int, Generation] = WeakValueDictionary()
        self._lock = threading.Lock()

    def pins(self, named: Mapping[str, Any], ask: Callable[[FetchSegments], Any]) -> dict[str, Pin]:
        pins = {}
        for name, (serial, version) in named.items():
            with self._lock:
                copy = self._generations.setdefault(serial, Generation())
                while copy.version < version:
                    copy.extend(ask(FetchSegments(name, len(copy.segments))))
            pins[name] = Pin(copy, version)
        return pins
