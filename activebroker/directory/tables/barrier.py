"""Finds the present end of a table: follows what its suppliers and sources have now to the keeper.

It runs beside the queue, since a change there may wait for a reader of the table. So an attempt
counts only if no stage on the way has moved or restarted meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field

from activebroker.core.timeouts import ORDER_TIMEOUT, SUPPLIER_RETURN_TIMEOUT
from activebroker.directory.engine.changes import Attempt, Calls, Change
from activebroker.directory.engine.move_plan import PlannedMove
from activebroker.directory.handlers.idleness import Inquiry
from activebroker.directory.model.channels import Channel, Derived, Made, Relay, Root
from activebroker.directory.model.graph import Graph
from activebroker.directory.model.roles import Keeper, Log
from activebroker.filters.event_time.placeholders import SOURCE, shown
from activebroker.protocol.orders import AwaitBacklog, ReportSent
from activebroker.protocol.specs import Offsets
from activebroker.protocol.tables import AwaitInput


@dataclass(slots=True, eq=False)
class Barrier:
    """`shared` are the channels that feed the waiting reader, too. Its back-pressure may hold them
    up, so only what they have sent counts."""

    keeper: Keeper
    shared: tuple[Channel, ...]
    begun: bool = False
    running: bool = False
    passed: bool = False
    supplied: bool = False  # the table had had a supplier when the last attempt began
    retry_at: float = 0.0
    obstacle: str = "its rows are being read"
    _read: set[tuple[str, str]] = field(default_factory=set)  # roots and suppliers, to their end

    def attempt(
        self, graph: Graph, inquiry: Inquiry, moves: Callable[[], list[PlannedMove]]
    ) -> Change[None]:
        def is_steady(made: Made) -> bool:
            """A new relay is no hop before its offload has ended."""
            moving = [each.channel for each in moves()]
            offloaded = [each.parent for each in moving if isinstance(each, Relay)]
            is_rerouted = made.parent in offloaded and made.parent not in self.shared
            return not (
                made.name in (each.name for each in moving) or is_rerouted or _restarts(made)
            )

        self.supplied = is_supplied(self.keeper)
        for root in lineage(self.keeper, self.shared):
            while isinstance(root, Root) and (names := self._unread(root)):
                busy = yield from inquiry.at_suppliers(root, names, names[0])
                self._read.update((root.name, name) for name in names if name not in busy)
                if busy:
                    self.obstacle = f"{shown(min(busy))!r} has unread input, or does not run"
                    return
        hops = list(self._hops(graph))
        places = [list(made.stages) for made in hops]
        for made in hops:
            self.obstacle = f"its rows have yet to pass {made.name!r}"
            if not is_steady(made) or not (yield from _flush(graph, made)):
                return
        is_same = places == [list(made.stages) for made in self._hops(graph)]
        self.passed = is_same and all(map(is_steady, hops))

    def _unread(self, root: Root) -> list[str]:
        names = [name + SOURCE for name, has_input in root.sources.items() if has_input]
        names += [outlet.supplier for outlet in root.outlets.values() if outlet.supplier]
        return [name for name in names if (root.name, name) not in self._read]

    def _hops(self, graph: Graph) -> Iterator[Made]:
        for made in lineage(self.keeper, self.shared):
            if isinstance(made, Derived):
                relays = () if made.parent in self.shared else graph.relays_of(made.parent)
                yield from (relay for relay in relays if made.name in relay.subscribers)
                yield made


def lineage(channel: Channel, without: Collection[Channel] = ()) -> list[Channel]:
    """A channel and all that feed it, in the order in which events pass them."""
    if channel in without:
        return []
    sources = channel.sources if isinstance(channel, Derived) else ()
    return [*{above: None for source in sources for above in lineage(source, without)}, channel]


def is_supplied(keeper: Keeper) -> bool:
    """Whether a table has, or has had, a supplier or a source."""
    roots = (channel for channel in lineage(keeper) if isinstance(channel, Root))
    return any(root.outlets or root.former or root.sources for root in roots)


def _restarts(made: Made) -> bool:
    is_replaced = any(stage <= made.recovery.fenced for stage in made.stages)
    return made.recovers and (made.recovery.connecting or is_replaced or not made.stages)


def _flush(graph: Graph, made: Made) -> Change[bool]:
    """Whether all that is on its way to a filter or relay has passed it."""
    stages = list(made.stages.values())
    flows = [flow for stage in stages for flow in graph.into(stage.id)]
    if isinstance(made.parent, Log):
        calls: Calls = [(f.outlet.node, AwaitBacklog(f.outlet.id, made.name)) for f in flows]
        if None in (yield from Attempt[bool](calls, SUPPLIER_RETURN_TIMEOUT)):
            return False
    calls = [(flow.outlet.node, ReportSent(flow.outlet.id, made.name)) for flow in flows]
    after: dict[int, dict[int, Offsets]] = {stage.id: {} for stage in stages}
    for flow, upto in zip(flows, (yield from Attempt[Offsets](calls)), strict=True):
        if upto is None:
            return False
        after[flow.inlet.id][flow.outlet.id] = upto
    calls = [(stage.node, AwaitInput(stage.id, after[stage.id], ORDER_TIMEOUT)) for stage in stages]
    answers = yield from Attempt[bool](calls)
    has_ended = (outlet.id for outlet in made.outlets.values() if outlet.drained)
    passed = {stage.id for stage, answer in zip(stages, answers, strict=True) if answer}
    return passed.union(has_ended) >= after.keys()
