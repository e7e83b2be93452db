"""An exact filter as a mere predicate of its subscribers: narrow parts go past its stage.

The state of a stage is spread over dozens of objects. With thousands of stages these are in no CPU
cache, and to look at them costs many times what the event does. So a stage is examined once, when
its bypass begins, and brought up to date when that ends. The node ends a bypass before anything
else reads or changes the stage, its inlet or its outlet.
"""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass, field

from activebroker.matching import EVERYTHING
from activebroker.node.dataplane.flow.shared_batch import To
from activebroker.node.dataplane.stage.stage import Stage
from activebroker.protocol.specs import NOWHERE, Offset, Offsets

Route = tuple[str, To]  # the node of a subscriber, its flow and its inlet


@dataclass(slots=True)
class Bypass:
    """What has gone past a stage, to all of its subscribers."""

    stage: Stage
    routes: tuple[Route, ...]
    credit: float  # bytes: the least that one of its subscribers had at the beginning
    flow: int = -1  # that has brought the last part, with this supplier and offset
    supplier: str = ""
    upto: Offset = NOWHERE
    earlier: Offsets = field(default_factory=dict)  # of the other suppliers
    events: int = 0
    nbytes: int = 0
    batches: int = 0

    @classmethod
    def of(cls, stage: Stage, here: str, stages: Container[int]) -> Bypass | None:
        """None if the stage has to see its events, or a subscriber cannot take them at once."""
        if not stage.is_transparent:
            return None
        routes, credit = [], float("inf")
        for each in stage.outlet.subscribers.data.values():
            flow = each.open_flow()
            if flow is None or each.interest != EVERYTHING:
                return None
            spec, credit = flow.spec, min(credit, flow.credit)
            if spec.target == here and spec.inlet in stages:
                return None
            routes.append((spec.target, (spec.id, spec.inlet)))
        return cls(stage, tuple(routes), credit)

    def take(self, flow: int, supplier: str, upto: Offset, events: int, nbytes: int) -> bool:
        """Count a part, if it can go past the stage."""
        if self.nbytes >= self.credit:
            return False
        if flow != self.flow or supplier != self.supplier:
            if self.stage.inlet.takes_at_once(flow) is None:
                return False
            if self.batches:
                self.earlier[self.supplier] = self.upto
            self.flow, self.supplier = flow, supplier
        self.upto = upto
        self.events += events
        self.nbytes += nbytes
        self.batches += 1
        return True

    def end(self) -> None:
        """Leave the stage as if all parts had gone through it."""
        if not self.batches:
            return
        upto = self.earlier | {self.supplier: self.upto}
        self.stage.bypassed(upto, self.events, self.nbytes)
        self.stage.outlet.count_sent(self.events, self.nbytes, len(self.routes))
        for each in self.stage.outlet.subscribers.data.values():
            assert each.flow is not None
            each.sent.update(upto)
            each.flow.count(self.events, self.nbytes, self.batches)
            each.flow.credit -= self.nbytes
