"""Sources and sinks for asyncio."""

from __future__ import annotations

from typing import TypeVar

import activebroker.fabric.connectors as blocking
from activebroker.aio.blocking_calls import Calls
from activebroker.aio.dead_letters import DeadLetters
from activebroker.aio.wrapper import CloseableWrapper, awaited

H = TypeVar("H", blocking.SourceHandle, blocking.SinkHandle)


class _Handle(CloseableWrapper[H]):
    @property
    def name(self) -> str:
        return self.sync.name

    @property
    def channel(self) -> str:
        return self.sync.channel


class SourceHandle(_Handle[blocking.SourceHandle]):
    """A source of a channel."""

    status = awaited(blocking.SourceHandle.status)
    pause = awaited(blocking.SourceHandle.pause)
    resume = awaited(blocking.SourceHandle.resume)
    move = awaited(blocking.SourceHandle.move)
    wait = awaited(blocking.SourceHandle.wait)


class SinkHandle(_Handle[blocking.SinkHandle]):
    """A sink of a channel."""

    status = awaited(blocking.SinkHandle.status)
    move = awaited(blocking.SinkHandle.move)
    wait = awaited(blocking.SinkHandle.wait)
    gaps = awaited(blocking.SinkHandle.gaps)

    @property
    def errors(self) -> DeadLetters:
        """The events that the sink has refused."""
        return DeadLetters(self.sync.errors, self._calls)


def handle_of(
    found: blocking.SourceHandle | blocking.SinkHandle, calls: Calls
) -> SourceHandle | SinkHandle:
    if isinstance(found, blocking.SourceHandle):
        return SourceHandle(found, calls)
    return SinkHandle(found, calls)
