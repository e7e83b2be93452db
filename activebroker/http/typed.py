"""Keeps pickles away from the port."""

from __future__ import annotations

from activebroker.core.errors import AccessDenied, Cause
from activebroker.events import ANY
from activebroker.fabric import Channel, Fabric


def typed_channel(fabric: Fabric, name: str) -> Channel:
    """A channel whose events can be read and written without pickle. This blocks."""
    if (channel := fabric.channel(name)).type is ANY:
        raise AccessDenied(
            f"Channel {name!r} is untyped: its events are pickles, which the HTTP port does not "
            "handle. Use a channel of a class with fields, or of Json.",
            cause=Cause.NOT_ALLOWED,
            channel=name,
        )
    return channel
