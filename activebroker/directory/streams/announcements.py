"""Announces a supplier to the filters that its events will reach, before the first event can
arrive."""

from collections.abc import Collection, Iterator, Mapping

from activebroker.directory.requests.context import DirectoryContext
from activebroker.directory.requests.steps import Attempt, Calls, Change
from activebroker.directory.topology.channels import Derived
from activebroker.directory.topology.graph import Graph
from activebroker.directory.topology.roles import Log
from activebroker.directory.topology.streams import announced_to
from activebroker.filters.event_time.placeholders import PARENT, is_placeholder
from activebroker.protocol.orders import ReportOffsets
from activebroker.protocol.specs import NOWHERE, Offsets
from activebroker.protocol.watermarks import TellSuppliers

Streams = Mapping[str, int]  # their numbers, by name


def announce(context: DirectoryContext, channels: list[Derived], streams: Streams) -> Change[None]:
    """Announce new streams into these filters to all aligned filters, here or downstream, which
    then wait for them."""
    told: dict[Derived, dict[str, int]] = {}
    for channel, its in reached(context.graph, channels, streams):
        told.setdefault(channel, {}).update(its)
    calls: Calls = []
    for channel, opened in told.items():
        stages = channel.stages.values() if opened else ()
        calls += [
            (e.node, TellSuppliers(e.id, opened)) for e in stages if e.node in context.members
        ]
    if calls:
        yield from Attempt[object](calls)


def excuse(context: DirectoryContext, channels: list[Derived], suppliers: Collection[str]) -> None:
    """Tell the aligned filters, here or downstream, not to wait for suppliers that send these
    filters nothing."""
    streams = dict.fromkeys(suppliers, 0)
    for channel, its in reached(context.graph, channels if streams else [], streams):
        for stage in channel.stages.values():
            context.ask(stage.node, TellSuppliers(stage.id, {}, excused=tuple(its)))


def announce_first(context: DirectoryContext, channel: Derived) -> Change[None]:
    """Announce the streams of a filter that is about to get its first input: the open suppliers,
    and those in the log that it replays."""
    if not heeded(context.graph, [channel]):
        return
    streams, replay = announced_to(channel), channel.definition.replay
    if channel.unfed:
        streams = {name: 0 for name in streams if name == PARENT}
    elif replay is not None and isinstance(channel.parent, Log):
        logs = (each for each in channel.parent.stages.values() if each.node in context.members)
        for logged in (yield from Attempt[Offsets]([(e.node, ReportOffsets(e.id)) for e in logs])):
            later = (
                e for e in (logged or {}).items() if e[1] > replay.start.had.get(e[0], NOWHERE)
            )
            streams = {name: stream for name, (stream, _) in later} | streams
    if streams:
        yield from announce(context, [channel], streams)


def heeded(graph: Graph, channels: list[Derived]) -> bool:
    """Whether it matters to any of these filters, or to one downstream, which suppliers it has."""
    return next(reached(graph, channels, {}), None) is not None


def reached(
    graph: Graph, channels: list[Derived], streams: Streams
) -> Iterator[tuple[Derived, Streams]]:
    """Yield the filters, here or downstream, that need to know their suppliers, each with the
    streams under their names there."""
    for channel in channels:
        if channel.closed:
            continue
        if channel.aligns:
            yield channel, streams
        if not channel.own_stream and (children := graph.children(channel)):
            onward = {
                channel.output_name(name): at
                for name, at in streams.items()
                if channel.passes_on(name) and not (channel.aligns and is_placeholder(name))
            }
            yield from reached(graph, children, onward)
