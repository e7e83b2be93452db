"""Leases: a derived channel lives as long as its owner or a consumer does, and a while more.

The owner is the process that derived it. Without leases, each consumer that crashes would leave a
filter that runs for ever.
"""

from __future__ import annotations

from activebroker.directory.engine.context import Context
from activebroker.directory.model.channels import Channel, Derived
from activebroker.directory.model.derivation import Orphaned
from activebroker.directory.model.roles import Keeper


class Leases:
    """The leases of derived channels; each that runs has a timer `lease CHANNEL`."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._graph = context.graph
        self._orphans: dict[Derived, Orphaned] = {}  # only their leases may run

    def taken(self, channel: Channel) -> bool:
        """Whether the channel has a subscription, or an open channel derived from it; or is a
        table with a reader."""
        if self._graph.readers(channel.name):
            return True
        return bool(channel.inlets) or any(not c.closed for c in self._graph.children(channel))

    def disown(self, node: str) -> None:
        """A process is gone; another one of its name does not own what it derived."""
        for channel in self._graph.derived:
            if isinstance(channel, Keeper):
                channel.holders.pop(node, None)
                if channel.owner == node:
                    channel.definition.owner = next(iter(channel.holders), node)
            if channel.owner == node:
                self.orphan(channel)

    def orphan(self, channel: Derived) -> None:
        channel.orphaned = channel.orphaned or Orphaned()
        if channel.definition.lease is not None:
            self._orphans[channel] = channel.orphaned

    def review(self) -> None:
        """After a change: begin the leases of channels that nobody holds now, and stop the
        others."""
        for channel, orphaned in list(self._orphans.items()):
            there = self._graph.channels.get(channel.name) is channel
            if channel.closed or not channel.orphaned or not there:
                del self._orphans[channel]
            if channel.definition.lease is None or not there:
                continue
            runs = not (channel.closed or not channel.orphaned or self.taken(channel))
            if runs and orphaned.runs_out is None:
                orphaned.runs_out = self._context.now + channel.definition.lease
                self._context.set_timer(("lease", channel.name), channel.definition.lease)
            elif not runs and orphaned.runs_out is not None:
                orphaned.runs_out = None
                self._context.set_timer(("lease", channel.name), None)

    def has_run_out(self, channel: Derived) -> str:
        """Why a channel ends whose lease has run out; empty if somebody holds it again."""
        if channel.orphaned is None or channel.orphaned.runs_out is None:
            return ""
        return (
            f" {channel.owner!r}, which derived it, is gone, and nobody has taken it for "
            f"{channel.definition.lease:g} s."
        )
