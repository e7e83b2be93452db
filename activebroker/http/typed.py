"""Opens channels for clients, and keeps pickles away from the port."""

from __future__ import annotations

from activebroker.core.errors import AccessDenied, Cause, UnknownChannel
from activebroker.events import ANY
from activebroker.fabric import Channel, Fabric


def known_channel(fabric: Fabric, name: str) -> Channel:
    """With a remedy for clients, who have no `fabric.channel`. This blocks."""
    try:
        return fabric.channel(name)
    except UnknownChannel:
        raise UnknownChannel(
            f"There is no channel {name!r}. GET /channels lists them, and PUT /channels/NAME "
            "creates one of JSON objects.",
            channel=name,
        ) from None


def typed_channel(fabric: Fabric, name: str) -> Channel:
    """A channel whose events can be read and written without pickle. This blocks."""
    if (channel := known_channel(fabric, name)).type is ANY:
        raise AccessDenied(
            f"Channel {name!r} is untyped: its events are pickles, which the HTTP port does not "
            "handle. Use a channel of a class with fields, or of Json.",
            cause=Cause.NOT_ALLOWED,
            channel=name,
        )
    return channel
