"""What the directory remembers, as records: the part of it that a data directory stores.

A record belongs to a channel, and ends with it. Its value is msgpack of a struct that is not
`array_like` and has no tag made of a class name, so that later releases can add fields and rename
classes; docs/data-directory.md lists the kinds. Without a data directory records are only here.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from activebroker.core.errors import ActiveBrokerError

Done = Callable[[Any, ActiveBrokerError | None], None]


class Records:
    """Values by kind, channel and name. Changes that one input leads to are stored together."""

    def __init__(self) -> None:
        self._values: dict[str, dict[str, dict[str, bytes]]] = {}  # by channel, kind and name

    def of(self, kind: str, channel: str) -> Mapping[str, bytes]:
        """A channel's records of one kind, by name, in no particular order."""
        return self._values.get(channel, {}).get(kind, {})

    def put(self, kind: str, channel: str, name: str, value: bytes) -> None:
        self._values.setdefault(channel, {}).setdefault(kind, {})[name] = value

    def delete(self, kind: str, channel: str, name: str) -> None:
        self._values.get(channel, {}).get(kind, {}).pop(name, None)

    def drop(self, channel: str) -> None:
        """Delete all records of a channel."""
        self._values.pop(channel, None)

    def when_stored(self, done: Done, result: Any = None) -> None:
        """Call `done` with the result when no restart can undo the changes so far; or with an
        error, if they cannot be stored now."""
        done(result, None)
