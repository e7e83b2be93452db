"""Tells users when what their suppliers have published is acknowledged.

Subscribers that are gone acknowledge nothing, and nobody waits for them. That must not hold for a
log: once a supplier knows of one, an acknowledgement requires it, until it is closed on purpose. If
events may have passed it by, the answer is an error.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping

from msgspec.structs import replace

from activebroker.core.errors import ActiveBrokerError, LogUnavailable
from activebroker.node.dataplane.outlet import Outlet
from activebroker.node.dataplane.plane import Plane
from activebroker.node.effects import Reply, RequiredLog
from activebroker.protocol.orders import LogNotice
from activebroker.protocol.specs import NOWHERE

log = logging.getLogger(__name__)


class Syncs:
    """The waits for acknowledgements at a node, and the logs that these require."""

    def __init__(self, plane: Plane) -> None:
        self._plane = plane
        self._context = plane.context
        # All by outlet. A wait is (id, all before this number is to be acknowledged).
        self._waits: dict[int, list[tuple[int, int]]] = {}
        self._logs: dict[int, dict[str, RequiredLog]] = {}
        self._failed: dict[int, ActiveBrokerError] = {}  # outlets that have ended in that way

    def wait(self, id: int, outlet_id: int) -> None:
        """Reply when all that an outlet has been given so far is acknowledged."""
        outlet = self._plane.outlets.get(outlet_id)
        if outlet is None or outlet.supplier is None or outlet_id in self._failed:
            self._context.effects.append(Reply(id, error=self._failed.get(outlet_id)))
        else:
            self._waits.setdefault(outlet_id, []).append((id, _published(outlet)))
            self._plane.touch(outlet_id)

    def go_on(self, outlet: Outlet) -> None:
        """Answer the waits that are over."""
        if waits := self._waits.pop(outlet.id, None):
            acknowledged = outlet.acknowledged
            for id, upto in waits:
                if (error := self._refusal(outlet, upto)) is not None or upto <= acknowledged:
                    self._context.effects.append(Reply(id, error=error))
                else:
                    self._waits.setdefault(outlet.id, []).append((id, upto))
            if outlet.id in self._waits:
                outlet.hurry()

    def fail(self, outlet: Outlet, error: ActiveBrokerError) -> None:
        """An outlet ends at once: what is not acknowledged by now never will be."""
        self.go_on(outlet)
        if outlet.supplier is not None and outlet.acknowledged < _published(outlet):
            self._failed[outlet.id] = error
        self._context.effects += [
            Reply(id, error=error) for id, _ in self._waits.pop(outlet.id, ())
        ]

    def remove(self, outlet: Outlet) -> None:
        """An outlet has ended, and retains nothing."""
        self.go_on(outlet)
        if (error := self._refusal(outlet, _published(outlet))) is not None:
            self._failed[outlet.id] = error
        self._logs.pop(outlet.id, None)

    # --- logs ---------------------------------------------------------------------------------

    def logs_of(self, outlet: Outlet) -> Mapping[str, RequiredLog]:
        return self._logs.get(outlet.id, {})

    def note(self, notice: LogNotice) -> None:
        """Take the directory's news of a log."""
        if (outlet := self._plane.outlets.get(notice.outlet)) is None:
            return
        logs, name = self._logs.setdefault(outlet.id, {}), notice.log
        known = logs.pop(name, None)
        outlet.awaited.pop(name, None)
        self._plane.touch(outlet.id)
        if notice.closed or (notice.lost and known is None):
            return
        now = outlet.stream, _published(outlet)
        known = known or RequiredLog(notice.number, now, notice.direct)
        logs[name] = replace(known, number=notice.number, absent=False, unacknowledged=None)
        if notice.lost:
            self._lacks(outlet, name, outlet.acknowledged, notice.lost)
        elif known.number != notice.number and known.unacknowledged is not None:
            # A new sequencer takes nothing that was published before: consumers may have had it.
            self._lacks(outlet, name, known.unacknowledged, "its sequencer has been restarted")

    def published(self, outlet: Outlet, seq: int) -> None:
        """Events leave an outlet, from a sequence number on."""
        for name, each in self.logs_of(outlet).items():
            if each.absent and name not in outlet.subscribers:
                self._lacks(outlet, name, seq, "the fabric was restarted without it")

    def left_by(self, outlet: Outlet) -> dict[str, RequiredLog]:
        """The logs of an outlet whose node has lost its fabric."""
        logs, first = dict(self.logs_of(outlet)), outlet.acknowledged
        for name, each in logs.items():
            if not each.direct and first < _published(outlet) and each.unacknowledged is None:
                logs[name] = replace(each, unacknowledged=first)
        return logs

    def inherit(self, outlet: Outlet, logs: Mapping[str, RequiredLog]) -> None:
        """A supplier continues at this node, and requires the logs that it had."""
        self._logs[outlet.id] = {name: replace(each, absent=True) for name, each in logs.items()}

    def _lacks(self, outlet: Outlet, name: str, seq: int, why: str) -> None:
        logs = self._logs[outlet.id]
        if logs[name].lacks is None:
            logs[name] = replace(logs[name], lacks=seq, why=why)
            log.warning("%s", self._refusal(outlet, seq + 1))

    def _refusal(self, outlet: Outlet, upto: int) -> LogUnavailable | None:
        """Why the events before a sequence number cannot be acknowledged, if so."""
        for name, each in self.logs_of(outlet).items():
            if each.lacks is not None and each.lacks < upto:
                return LogUnavailable(
                    f"The log {name!r} may lack events of supplier {outlet.supplier!r} from "
                    f"sequence number {each.lacks:,} on: {each.why}. They cannot be acknowledged. "
                    "Call channel.log(...) again, then publish them with a new supplier.",
                    log=name,
                    first=each.lacks,
                )
        return None


def _published(outlet: Outlet) -> int:
    """How far a supplier's stream has come."""
    return outlet.offsets.get(outlet.supplier or "", NOWHERE)[1]
