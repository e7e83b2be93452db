"""Gives a repaired filter the ends of the streams that were not retained for it.

Otherwise a supplier's next stream would continue the state of the closed one, in that filter and
below it. The replacement is an empty stream, whose number lies between those two.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.msgpack import encode

from activebroker.core.decoding import decode
from activebroker.core.limits import MAX_ABSENT_SUPPLIERS
from activebroker.directory.engine.context import Context
from activebroker.directory.model.channels import Derived, Root, inputs_of
from activebroker.directory.model.parts import Outlet
from activebroker.directory.model.roles import Log, Partitioner
from activebroker.directory.persistence.format import MISSED_END, RETAINED_END
from activebroker.protocol.numbered import is_numbered
from activebroker.protocol.specs import NOWHERE, Offsets


def stream_ended(context: Context, root: Root, outlet: Outlet) -> None:
    for each in context.graph.below(root):
        if each.stopped and each.recovers and not each.closed:
            record(context, each, root, outlet)


def record(context: Context, channel: Derived, root: Root, outlet: Outlet) -> None:
    """Record the end of a stream that a stopped filter has yet to take."""
    number, stream = root.ends.get(outlet.supplier or "", NOWHERE)
    if stream != outlet.stream or outlet.rereads or is_numbered((stream, 0)):
        return
    kinds = (context.records.of(kind, channel.name) for kind in (RETAINED_END, MISSED_END))
    has_room = sum(map(len, kinds)) < MAX_ABSENT_SUPPLIERS
    for name in _names(channel, root.name, outlet.supplier or ""):
        if has_room or name in inputs_of(channel):
            context.records.put(RETAINED_END, channel.name, name, encode(number))


def lose(context: Context, channel: Derived, root: str, supplier: str) -> None:
    """Record that a supplier's events are no longer retained for a filter."""
    for name in _names(channel, root, supplier):
        if value := context.records.of(RETAINED_END, channel.name).get(name):
            context.records.put(MISSED_END, channel.name, name, value)


def lose_all(context: Context, channel: Derived) -> None:
    for name, value in context.records.of(RETAINED_END, channel.name).items():
        context.records.put(MISSED_END, channel.name, name, value)


def due(context: Context, channel: Derived) -> Offsets:
    """The missed ends that a filter's checkpoint lacks. The others are forgotten."""
    ends = Offsets()
    for name, value in sorted(context.records.of(MISSED_END, channel.name).items()):
        if (end := (decode(value, type=int), 1)) > inputs_of(channel).get(name, NOWHERE):
            ends[name] = end
        else:
            context.records.delete(MISSED_END, channel.name, name)
    return ends


def _names(channel: Derived, root: str, supplier: str) -> Iterator[str]:
    """The names of a supplier's stream in a filter's input."""
    for source in channel.sources:
        if isinstance(source, Root):
            yield from [supplier] if source.name == root else ()
        elif not (source.own_stream or isinstance(source, Log | Partitioner)):
            above = _names(source.entry, root, supplier)
            yield from (source.prefix + name for name in above if source.passes_on(name))
