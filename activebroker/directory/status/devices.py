"""The devices of a channel, for the status and for metrics."""

from __future__ import annotations

import math

from activebroker.directory.model.channels import Root
from activebroker.matching.offers import text_of
from activebroker.protocol.status import DeviceStatus
from activebroker.protocol.totals import DeviceTotals


def device_rows(root: Root) -> list[DeviceStatus]:
    rows = [
        DeviceStatus(root.name, name, each.node, since, *counts, offers, each.saved or 0)
        for name, each in ({} if root.closed else root.devices).items()
        for since, offers in [(None if each.is_open else each.seen, text_of(each.offer))]
        for counts in [(each.backlog, each.dropped)]
    ]
    return sorted(rows, key=lambda row: (row.absent_since or math.inf, -row.dropped, -row.backlog))


def device_totals(root: Root, time: float) -> DeviceTotals:
    devices = root.devices.values()
    absences = [time - each.seen for each in devices if not each.is_open]
    return DeviceTotals(
        len(devices),
        len(absences),
        max([0.0, *absences]),
        sum(float(each.backlog) for each in devices),
        sum(float(each.dropped) for each in devices),
    )
