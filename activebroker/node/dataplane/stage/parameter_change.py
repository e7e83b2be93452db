"""Gives a stage's filter other parameters, or other code, at one event.

The filter continues as it is until it has filtered all that was sent for the old parameters. If it
was recovered, it has also made again by then all that its subscribers have already. Then it takes
the new parameters, between two pieces of work.

A filter that is recovered when its node is lost filters nothing more until the directory has its
new state. So what it makes with the new parameters is never made again with the old ones.

New code may fail, and so it is *prepared* first, beside the old filter. The stage then waits until
the directory has heard from all stages of the filter.
"""

from __future__ import annotations

from collections.abc import Collection

from activebroker.filters import Envelope
from activebroker.matching import COUNTED
from activebroker.node.dataplane.flow.inlet import InFlow, Item, offsets_after
from activebroker.node.dataplane.flow.outlet import Outlet
from activebroker.protocol.orders import SOURCE_LOST
from activebroker.protocol.specs import NOWHERE, Offsets

Waiting = Collection[tuple[InFlow | None, Item]]


class FilterChange:
    """A change that is under way at a stage."""

    def __init__(
        self,
        id: int,
        envelope: Envelope | None,  # None: the filter stays as it is
        after: dict[int, Offsets],  # by outlet: how far the filter has to come first
        passed: Offsets,  # what was not sent up to here, the filter did not want
        ending: frozenset[int],  # flows from other outlets, which come first as a whole
        inbox: Waiting,  # what waits for the filter, and comes first, too
        prepares: bool = False,
    ) -> None:
        self.id = id
        self.envelope = envelope
        self.passed = passed
        self.prepares = prepares
        self.outcome: bool | str | None = None  # the answer to `ChangeStage`, once it is known
        self._after = dict(after)
        self._ending = ending
        self._arrived = _end(inbox)

    def due(self, inputs: Offsets, flows: dict[int, InFlow], inbox: Waiting) -> bool:
        """Whether the filter can take its parameters now.

        `inputs` is how far it has come, `flows` are those that can still bring something, and
        `inbox` is what waits for it.
        """
        if self.outcome is not None:
            return False
        if self._ending:
            if not self._ending.isdisjoint(flows):
                return False
            self._ending, self._arrived = frozenset(), _end(inbox)
        feeding = {flow.outlet for flow in flows.values()}
        for outlet, upto in list(self._after.items()):
            if _reached(inputs, upto):
                del self._after[outlet]
            elif outlet not in feeding and not inbox:
                self.outcome = SOURCE_LOST
                return False
        return not self._after and _reached(inputs, self._arrived)

    def awaits_repeats(self, outlet: Outlet, suppliers: Collection[str] | None) -> bool:
        """Whether the filter has yet to make again what a subscriber has of these suppliers: after
        the change, it would not give the same events the same offsets."""
        if not outlet.in_step or outlet.left_step:
            return outlet.repeats(suppliers)
        # Sequence numbers mean the same after the change, unless the filter counts from then on.
        leaves = self.envelope is not None and not self.envelope.in_step
        return any(
            at[1] >= COUNTED or (leaves and at > each.acknowledged.get(supplier, NOWHERE))
            for each in outlet.subscribers.values()
            if not each.closed
            for supplier, at in each.since.items()
            if suppliers is None or supplier in suppliers
            if outlet.offsets.get(supplier, NOWHERE) < at
        )


def _end(inbox: Waiting) -> Offsets:
    """How far the filter has come when it has filtered what waits for it."""
    return offsets_after(item for _, item in inbox)


def _reached(inputs: Offsets, upto: Offsets) -> bool:
    return all(inputs.get(name, NOWHERE) >= at for name, at in upto.items())
