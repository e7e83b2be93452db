"""Many subscribers that each want a few rows of a batch, at a cost that goes with peers and rows.

A *narrow* part is never made into a batch at its outlet. Its flow is charged for it, and its row
numbers join the one message that its peer gets of the batch. An exact filter beside the outlet is
only a predicate of its subscribers then; see `Bypass`.

Flows keep their own offsets and credit, and this way is chosen for each part anew. So a subscriber
that lacks credit, resumes, moves or switches takes the ordinary way, and needs no protocol to leave
or to return. Its neighbours do not notice.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from activebroker.events.slices import SEVERAL, SHORT, sizes_of
from activebroker.matching import COUNTED, Chunk, Wanted
from activebroker.node.dataplane.flow.outlet import Outlet
from activebroker.node.dataplane.flow.shared_batch import Part
from activebroker.node.dataplane.flow.subscribers import Subscriber
from activebroker.node.dataplane.plane import Plane
from activebroker.node.dataplane.stage.bypass import Bypass, Route
from activebroker.protocol.numbered import is_numbered
from activebroker.protocol.specs import Offset

Ship = Callable[[Outlet, Chunk, str, list[Part]], None]  # (outlet, whole batch, target, parts)


class NarrowFlows:
    """Serves the subscribers of a node's outlets that can take a narrow part at once."""

    def __init__(self, plane: Plane, ship: Ship) -> None:
        self._plane = plane
        self._here = plane.context.here
        self._ship = ship

    def serve(self, outlet: Outlet, chunk: Chunk, wanted: list[Wanted]) -> list[Wanted]:
        """Send the narrow parts of a chunk; return what is left of `wanted` for the outlet."""
        supplier, upto, subscribers = chunk.batch.supplier, chunk.upto, outlet.subscribers.data
        # Items that are under way within this node must not be overtaken.
        if self._plane.under_way or is_numbered(upto) or chunk.positions is not None:
            return wanted
        narrow: list[Wanted] = []
        left: list[Wanted] = []
        for each in wanted:
            (narrow if len(each.rows) <= SHORT and each.decided else left).append(each)
        if len(narrow) < SEVERAL and sum([len(each.names) for each in narrow]) < SEVERAL:
            return wanted
        sizes = sizes_of(chunk.batch, [each.rows for each in narrow])
        parts: dict[str, list[Part]] = {}  # by target
        events = total = 0
        for each, nbytes in zip(narrow, sizes, strict=True):
            rows, others = np.asarray(each.rows), []
            for name in each.names:
                routes = self._charge(subscribers[name], each, supplier, upto, nbytes)
                if routes is None:
                    others.append(name)
                    continue
                for target, to in routes:
                    its = parts.get(target) or parts.setdefault(target, [])
                    if its and its[-1].rows is rows:
                        its[-1].to.append(to)
                    else:
                        its.append(Part([to], rows, each.certain, nbytes))
            served = len(each.names) - len(others)
            events, total = events + len(rows) * served, total + nbytes * served
            if others:
                left.append(Wanted(each.interest, others, each.rows, each.certain))
        outlet.count_sent(events, total)
        for target, its in parts.items():
            self._ship(outlet, chunk, target, its)
        return left

    def _charge(
        self, subscriber: Subscriber, part: Wanted, supplier: str, upto: Offset, nbytes: int
    ) -> tuple[Route, ...] | None:
        """Count a part as sent to a subscriber; return the flows that have to carry it. None if it
        has to take the ordinary way: then nothing has changed."""
        if (flow := subscriber.open_flow()) is None:
            return None
        spec, events, plane = flow.spec, len(part.rows), self._plane
        if spec.target != self._here or spec.inlet not in plane.stages:
            subscriber.count(supplier, upto, events, nbytes)
            flow.credit -= nbytes
            return ((spec.target, (spec.id, spec.inlet)),)
        if not part.certain or upto[1] >= COUNTED:
            return None
        if (bypass := plane.bypasses.get(spec.inlet)) is None:
            if (bypass := Bypass.of(plane.stages[spec.inlet], self._here, plane.stages)) is None:
                return None
            plane.bypasses[spec.inlet] = bypass
        if not bypass.take(spec.id, supplier, upto, events, nbytes):
            return None
        subscriber.count(supplier, upto, events, nbytes)
        return bypass.routes
