"""The page's list of all devices."""

from collections import defaultdict
from collections.abc import Callable
from typing import Literal

from pydantic import BaseModel, Field

from activebroker.http.views.topology import Topology
from activebroker.observe.devices import by_name
from activebroker.observe.finding import Finding
from activebroker.observe.times import duration, offset
from activebroker.protocol.status import DeviceStatus

PAGE = 100
Order = Literal["attention", "name", "heard", "backlog", "clock", "saved"]


class DeviceRow(BaseModel):
    channel: str
    supplier: str
    is_site: bool
    state: str = Field(description="present, silent, absent or closed.")
    last_heard: float | None = Field(description="Seconds since 1970.")
    heard: str = Field(description="How long ago that is.")
    backlog: int = Field(description="Unacknowledged events in its spool, as last reported.")
    dropped: int
    clock_offset: float | None = Field(description="Seconds by which its clock is ahead.")
    clock: str = Field(description="The same in words.")
    saved: int = Field(description="Bytes that it has not had to send.")
    findings: list[str] = Field(description="The kinds of the findings about it.")


class DeviceList(BaseModel):
    count: int = Field(description="Of all that match.")
    start: int
    rows: list[DeviceRow]


def troubles(topology: Topology) -> dict[tuple[str, str], list[Finding]]:
    """Return the findings about each device that has any, by channel and supplier."""
    found = defaultdict(list)
    for each in topology.findings:
        if device := topology.look.device(each.channel, each.subject):
            found[device.channel, device.supplier].append(each)
    return found


def matching(topology: Topology, text: str, channel: str = "") -> list[DeviceStatus]:
    """Return the devices that have each word in their name, channel or state."""
    words = text.casefold().split()
    return [
        each
        for each in topology.look.devices
        for known in [f"{each.supplier} {each.channel} {each.state}".casefold()]
        if channel in ("", each.channel) and all(word in known for word in words)
    ]


def device_list(
    topology: Topology, text: str, channel: str, order: Order, start: int
) -> DeviceList:
    """Return a page of the matching devices. Each order but that by name has the worst first."""
    about, now = troubles(topology), topology.look.now
    ranks: dict[Order, Callable[[DeviceStatus], float]] = {
        "attention": lambda each: (each.channel, each.supplier) not in about,
        "name": lambda each: 0,
        "heard": lambda each: each.last_heard or each.absent_since or now,
        "backlog": lambda each: -each.backlog,
        "clock": lambda each: -abs(each.clock_offset or 0),
        "saved": lambda each: each.saved,
    }
    found = sorted(matching(topology, text, channel), key=lambda e: (ranks[order](e), by_name(e)))
    start = min(start, max(0, len(found) - 1) // PAGE * PAGE)
    rows = [
        DeviceRow(
            channel=each.channel,
            supplier=each.supplier,
            is_site=each.is_site,
            state=each.state,
            last_heard=last,
            heard=f"{duration(max(0, now - last))} ago" if last else "",
            backlog=each.backlog,
            dropped=each.dropped,
            clock_offset=each.clock_offset,
            clock=offset(each.clock_offset),
            saved=each.saved,
            findings=[e.kind for e in about.get((each.channel, each.supplier), ())],
        )
        for each in found[start : start + PAGE]
        for last in [each.last_heard or each.absent_since]
    ]
    return DeviceList(count=len(found), start=start, rows=rows)
