"""A partition of a source as a supplier: its reader offers one batch at a time to the node.

A batch was parsed for what subscribers wanted then. Only the node's thread knows what they want
now, so it takes the batch or sends it back, and no subscriber gets one that lacks its events.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

from activebroker.core.errors import ActiveBrokerError
from activebroker.directory.demand import MOST_INTERESTS
from activebroker.directory.pushdown import ANSWER
from activebroker.events import Batch, EventType
from activebroker.matching import EVERYTHING, Interest
from activebroker.node.dataplane.outlet import Outlet
from activebroker.node.inputs import Input, RecordsRead
from activebroker.protocol.sources import Cursor
from activebroker.runtime.publishing import PublishBuffer
from predicate_extract import FALSE

Demand = frozenset[Interest]  # empty: nobody listens


def covers(one: Demand, other: Demand) -> bool:
    return EVERYTHING in one or other <= one


class Offer(NamedTuple):
    batch: Batch | None
    seq: int  # after the records that it was made of
    demand: Demand


class Partition(PublishBuffer):
    """`cursor` is how far the node has taken it. `changed` is called in the node's thread when its
    demand, or anything else that the reader may wait for, has changed."""

    def __init__(
        self,
        channel: str,
        supplier: str,
        type: EventType,
        cursor: Cursor,
        changed: Callable[[bool], None],
    ) -> None:
        super().__init__(channel, supplier, type, stream=cursor.stream or 0)
        self.cursor = cursor
        self.keep = True
        self.lag: int | None = None
        self.seen = False  # by the node's thread
        self.offered: Offer | None = None
        self.accepted = False  # the last offer
        self._changed = changed
        self._version = -1
        self._wanted: Demand = frozenset()
        # Its first subscriber is pushed upstream before it is connected: what is read until the
        # directory says so would pass that subscriber by.
        self._released_at: float | None = None

    @property
    def demand(self) -> Demand:
        is_held = self._released_at is not None and time.monotonic() < self._released_at
        return frozenset() if is_held else self._wanted

    @property
    def is_held(self) -> bool:
        return self._released_at is not None and bool(self._wanted)

    @property
    def error(self) -> ActiveBrokerError | None:
        """Why it takes nothing any more."""
        return self._closed

    def offer(self, offer: Offer) -> None:
        self.offered = offer
        self._filled()

    def withdraw(self) -> None:
        """Take an offer back, unless the node has answered it."""
        with self._lock:
            if self.offered is not None:
                self.offered, self.accepted = None, False

    # --- in the node's thread -----------------------------------------------------------------

    def attach(self, filled: Callable[[], None]) -> None:
        self._filled = filled
        filled()

    def see(self, outlet: Outlet, connected: bool = False) -> None:
        """Learn what the subscribers want. `connected`: no change of them is under way."""
        if outlet.subscribers.version == self._version and not (connected and self.is_held):
            return
        interests = outlet.subscribers.interests(MOST_INTERESTS)
        wanted = frozenset(e for e in interests if FALSE not in (e.predicate, e.further))
        if connected or not self.seen:
            self._released_at = None
        elif wanted and not self._wanted:
            self._released_at = time.monotonic() + ANSWER
        self._version, self._wanted, self.seen = outlet.subscribers.version, wanted, True
        self._changed(True)

    def inputs(self, outlet: Outlet) -> Iterator[Input]:
        self.see(outlet)
        with self._lock:
            if (offer := self.offered) is None or self._closed is not None:
                return
            demand = self.demand
            fits = bool(demand) and covers(offer.demand, demand)
            if fits and not outlet.ready:
                return
            self._taken += fits
            self.accepted, self.offered = fits, None
        if fits:
            yield RecordsRead(outlet.id, offer.batch, offer.seq)
        self._changed(False)
