"""The stage of a log: it runs no filter, and passes events on when they are on disk."""

from __future__ import annotations

from activebroker.matching import Chunk
from activebroker.node.dataplane.inbox import Item, size_of
from activebroker.node.dataplane.inlet import Inlet, supplier_of
from activebroker.node.dataplane.logged import LogOutlet
from activebroker.node.dataplane.stage import Stage
from activebroker.node.dataplane.states import StageState
from activebroker.node.effects import AppendLog
from activebroker.node.inputs import LogState
from activebroker.protocol.flows import Mark
from activebroker.protocol.specs import Offset, StageSpec
from derivation.protocol import Error

LOG_BYTES = 4 << 20  # that come to disk together


class LogStage(Stage):
    outlet: LogOutlet

    def __init__(self, spec: StageSpec, inlet: Inlet, outlet: LogOutlet) -> None:
        super().__init__(spec, inlet, outlet)
        self._appending: tuple[Item, ...] = ()  # on their way to the log

    @property
    def exact(self) -> bool:
        return True

    def begin_log(self, log: LogState) -> None:
        """Go on after what the log has, even if that is beyond the checkpoint."""
        self.take_over(log.offsets, log.offsets)
        self.outlet.begin(log)

    def appended(self, first: int, error: Error | None = None) -> None:
        """The items in hand are in the log, which keeps what comes from a position on; they may
        leave. Or the log is broken."""
        items, self._appending = self._appending, ()
        if error is None:
            self.outlet.first = first
            self._emit(items)
            self.saving.covered(self._in_hand, self._bytes_in_hand)
            self.saving.urge()  # suppliers may wait for the acknowledgement
        self._in_hand, self._bytes_in_hand = {}, 0
        if error is not None:
            self._end(finished=True, error=error)
        else:
            self._enter(StageState.IDLE)

    def _passes(self, item: Item | Mark) -> bool:
        return isinstance(item, Mark)

    def _work(self) -> AppendLog:
        """What has arrived, up to a bound: it comes to disk together."""
        self._enter(StageState.WORKING)
        items: list[Item] = []
        while self._next() and self._bytes_in_hand < LOG_BYTES:
            flow, item = self.inbox.items.popleft()
            if isinstance(item, Mark):
                continue  # no switch leads through a log
            self._bytes_in_hand += size_of(item)
            items.append(item)
            if isinstance(item, Chunk):
                self.taken_events += item.batch.num_rows
                self.inbox.give_back(flow, item)
            self._in_hand[supplier_of(item)] = item.upto
        self._appending = tuple(items)
        return AppendLog(self.spec.id, self._appending)

    def _next(self) -> bool:
        return self.inbox.skip(self._has, counts=True)

    def _has(self, supplier: str) -> Offset | None:
        """A log drops whatever it has, or has in hand."""
        return self._in_hand.get(supplier, self.saving.inputs.get(supplier))
