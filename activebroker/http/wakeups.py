"""Wakes all streams that have events in one turn of the event loop.

`Subscription` wakes only a few coroutines in each turn, so that a program's other tasks do not
wait. A port with a thousand streams then spends a third more time on each event.
"""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress
from functools import lru_cache


class Wakeups:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._due: deque[asyncio.Event] = deque()
        self._is_told = False

    def wake(self, arrived: asyncio.Event) -> None:
        """For any thread."""
        self._due.append(arrived)
        if not self._is_told:
            self._is_told = True
            with suppress(RuntimeError):  # the port has ended
                self._loop.call_soon_threadsafe(self._run)

    def _run(self) -> None:
        self._is_told = False
        while self._due:
            self._due.popleft().set()


@lru_cache(maxsize=8)  # a second one for a loop does no harm
def wakeups_of(loop: asyncio.AbstractEventLoop) -> Wakeups:
    return Wakeups(loop)
