"""Suppliers that an aligned filter lets wait, since they are far ahead of another one."""

from __future__ import annotations

import logging

from activebroker.core.timeouts import SUPPLIER_HOLD_TIMEOUT
from activebroker.node.dataplane.flow.spool_outlet import SpoolOutlet
from activebroker.node.dataplane.plane import Plane
from activebroker.node.effects import CancelTimer, SetTimer
from activebroker.protocol.watermarks import HoldSupplier

log = logging.getLogger(__name__)


class Holds:
    def __init__(self, plane: Plane) -> None:
        self._plane = plane
        self._warned: dict[int, bool] = {}  # by outlet that has had a timer

    def hold(self, order: HoldSupplier) -> None:
        if (outlet := self._plane.outlets.get(id := order.outlet)) is None:
            return
        self._plane.touch(id)
        if isinstance(outlet, SpoolOutlet) and outlet.hold_history(order):
            self._warned.setdefault(id, False)
        elif not order.reason:
            outlet.held.pop(order.channel, None)
            return
        else:
            if not self._warned.get(id):
                what = "supplier %r of channel %r has to wait: %s"
                log.warning(what, outlet.supplier, outlet.channel, order.reason)
            outlet.held[order.channel], self._warned[id] = order.reason, True
        self._plane.context.effects.append(SetTimer(("held", id), SUPPLIER_HOLD_TIMEOUT))

    def expire(self, id: int) -> None:
        if (outlet := self._plane.outlets.get(id)) is not None:
            self._plane.touch(id)
            outlet.release()

    def remove(self, id: int) -> None:
        if self._warned.pop(id, None) is not None:
            self._plane.context.effects.append(CancelTimer(("held", id)))
