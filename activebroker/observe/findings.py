"""What needs an operator's attention, found in a status.

To add a kind of finding, write a function from a `Look` to findings, and list it in `CHECKS`.
Describe the kind in the docstring of `Finding`, which is part of docs/reference/metrics.md.
A finding has a `command` only if that command would work at the time of the status.
"""

import shlex
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Literal

import msgspec

from activebroker.core.errors import Cause, NameTaken
from activebroker.core.names import is_port, member_of
from activebroker.observe.devices import by_name
from activebroker.observe.times import duration, offset, timestamp
from activebroker.protocol.members import EXPIRED
from activebroker.protocol.status import ConnectorStatus, DeviceStatus, StageStatus, Status

HOUR, DAY = 3600.0, 86400.0
WRONG_CLOCK = 60.0  # seconds of offset from which a device's clock is reported
RECENT_GAP = HOUR
# Seconds before its end at which a token is reported: one that is in use, and any other.
EXPIRY_IN_USE, EXPIRY = 7 * DAY, DAY
HUB = "activebroker+"  # begins the URL of a site's sink
BAD_TOKEN = Cause.UNKNOWN_TOKEN, Cause.REVOKED, Cause.EXPIRED, Cause.REPLACED, Cause.NOT_ALLOWED


class Finding(msgspec.Struct, frozen=True):
    """Something that needs attention. Programs go by `kind` and `subject`, not by `text`.

    `device_silent`
        A device has missed a heartbeat or is absent. One that has closed is reported after a day.
    `wrong_clock`
        The clock of a device or broker differs from the brokers' by a minute or more.
    `wrong_times`
        A window, join or pattern does not believe a supplier's event times. It is a warning from
        30 s after the last such time, and ends after 10 min.
    `name_taken`, `device_refused`
        A device was refused in the last 75 s: a clone, or one without its channel or its right.
    `token_expiring`, `token_expired`
        A member's token ends within a week, if it is in use, or else within a day; or has ended.
    `old_token_in_use`
        A member's replaced token is still in use.
    `hub_unreachable`, `hub_token_refused`, `spool_lost`
        The sink of a site cannot deliver to its hub, or has lost events of its spool.
    `stalled`
        A filter has waited over 30 s for a supplier or a table.
    `gap`, `dead_letters`
        A channel has had a gap in the last hour, or keeps dead letters.
    `filter_waits`, `log_failed`, `connector_failed`, `actor_failed`
        A filter, log, source, sink or pool does not run.
    `no_answer`, `data_directory`, `no_majority`
        A process hangs; a broker is absent or cannot store changes; no majority of them works.
    `link_down`
        A broker and another process have not reached each other directly for 5 s.
    `not_finalized`, `other_versions`
        An upgrade is not finalised; a filter runs with other versions of its packages.
    """

    kind: str
    severity: Literal["error", "warning"]  # an error holds events up, or loses them
    subject: str  # the name of the device, member, broker, channel or connector to look at
    channel: str  # empty if it concerns none
    text: str
    remedy: str = ""
    command: str = ""  # that carries the remedy out


class Look:
    """A status, with what several checks need of it."""

    def __init__(self, status: Status, address: str) -> None:
        self.status = status
        self.now = status.time or time.time()  # an earlier release's directory gives no time
        brokers = (each.address for each in status.members if each.broker and each.address)
        self._address = address or next(brokers, "")
        self.channels = {each.name: each for each in status.channels}
        self.devices = sorted((e for each in status.channels for e in each.devices), key=by_name)
        self.stages = [stage for node in status.nodes.values() for stage in node.stages]
        self._devices = {(each.channel, each.supplier): each for each in self.devices}

    def findings(self) -> list[Finding]:
        found = dict.fromkeys(each for check in CHECKS for each in check(self))
        return sorted(found, key=lambda each: each.severity != "error")

    def command(self, name: str, *arguments: str) -> str:
        """Return a command line for this fabric; empty if no broker can be dialled."""
        dashes = ["--"] * any(each.startswith("-") for each in arguments)
        words = ["activebroker", name, self._address, *dashes, *arguments]
        return shlex.join(words) if self._address else ""

    def forget(self, device: DeviceStatus | None) -> tuple[str, str]:
        """Return the remedy and the command that give a device up, if that is possible now."""
        if device is None or not (device.can_forget or device.absent_since is not None):
            return "", ""
        command = self.command("forget", device.channel, device.supplier)
        return f"If {device.supplier!r} will not return, forget it.", command

    def device(self, channel: str, supplier: str) -> DeviceStatus | None:
        """Return the device that a filter's supplier stands for. Steps prefix its name."""
        parts, seen = supplier.split("/"), {channel}
        for name in (upstream := [channel]):
            for start in range(len(parts)):
                if found := self._devices.get((name, "/".join(parts[start:]))):
                    return found
            if own := self.channels.get(name):
                parents = sorted({own.parent or name, *own.branches} - seen)
                seen.update(parents)
                upstream += parents
        return None

    def heard(self, device: DeviceStatus) -> str:
        if not (last := device.last_heard or device.absent_since):
            return "is open"
        return f"was last heard {duration(max(0, self.now - last))} ago, at {timestamp(last)}"


def findings(status: Status, address: str = "") -> list[Finding]:
    """Return what needs attention, errors first. Commands name the broker at `address`."""
    return Look(status, address).findings()


def _brokers(look: Look) -> Iterator[Finding]:
    status = look.status
    for name, node in status.nodes.items():
        if node.error:
            yield Finding("no_answer", "error", name, "", f"{name} does not answer: {node.error}")
    if (data := status.data) is not None:
        if not data.works:
            text = "No majority of the data directories works, so no event is acknowledged."
            yield Finding("no_majority", "error", "", "", text)
        for copy in data.copies:
            if copy.trouble:
                yield Finding("data_directory", "error", copy.name, "", copy.trouble)
    brokers = [each for each in status.members if each.broker]
    for name in (each.name for each in brokers):
        if abs(ahead := status.nodes[name].clock_offset or 0) >= WRONG_CLOCK:
            text = f"Broker {name!r} has a clock that is {offset(ahead)}, by the other brokers'."
            yield Finding("wrong_clock", "warning", name, "", text, "Set its clock.")
    if any(each.protocol > status.protocol > 0 for each in brokers):
        is_away = data is not None and any(each.state == "absent" for each in data.copies)
        is_ready = not is_away and all(each.protocol > status.protocol for each in brokers)
        remedy = "Finalise it once you will not go back." if is_ready else "Upgrade all brokers."
        text, command = "The upgrade is not finalised.", look.command("finalize") * is_ready
        yield Finding("not_finalized", "warning", "", "", text, remedy, command)


def _links(look: Look) -> Iterator[Finding]:
    status = look.status
    members = {e.name: e for e in status.members if not status.nodes[e.name].error}
    cuts = ((name, peer) for name in members for peer in status.nodes[name].cut_from)
    for pair in sorted({tuple(sorted(cut)) for cut in cuts if cut[1] in members}):
        one, other = sorted((members[name] for name in pair), key=lambda each: not each.broker)
        if not one.broker:
            continue  # programs need not be able to dial each other
        effect = "Another broker forwards between them."
        if {*pair} <= {*status.registrars}:
            effect = "Both have a copy of the directory, so the fabric stops if the third one dies."
        text = f"{one.name!r} and {other.name!r} do not reach each other. {effect}"
        places = " and ".join(each.address for each in (one, other) if each.address)
        remedy = f"Check the network and the firewalls{f' for {places}' * bool(places)}."
        yield Finding("link_down", "warning", other.name, "", text, remedy)


def _filters(look: Look) -> Iterator[Finding]:
    for each in look.status.channels:
        name = each.name
        if each.waits:
            text = f"The filter of {name!r} does not run: {each.waits}."
            yield Finding("filter_waits", "error", name, name, text)
        for node, has in each.other_versions.items():
            text = f"{name} runs at {node} with {has}."
            yield Finding("other_versions", "warning", name, name, text)
    for stage in look.stages:
        if stage.failure:
            text = f"The log {stage.channel!r} takes no events: {stage.failure}"
            yield Finding("log_failed", "error", stage.channel, stage.channel, text)
    for pool in look.status.pools:
        if pool.report.error:
            text = f"{pool.channel or pool.name}: {pool.report.error}"
            yield Finding("actor_failed", "error", pool.name, pool.channel, text)
    for one in look.status.connectors:
        if one.error and one.url.startswith(HUB) and one.state == "retrying":
            yield _site(one)
        elif one.error:
            text = f"{one.kind.capitalize()} {one.name!r} is {one.state}: {one.error}"
            yield Finding("connector_failed", "error", one.name, one.channel, text)


def _site(sink: ConnectorStatus) -> Finding:
    about, site = (sink.name, sink.channel), f"Sink {sink.name!r}"
    if sink.cause in BAD_TOKEN:
        text = f"{site} has a token that its hub does not accept. {sink.error}"
        remedy = "Give it a token of the hub with the role publish, and restart its broker."
        return Finding("hub_token_refused", "error", *about, text, remedy)
    if sink.cause == Cause.SPOOL_LOST:
        remedy = "Keep the spool on a disk that lasts."
        return Finding("spool_lost", "error", *about, f"{site}: {sink.error}", remedy)
    text = f"{site} does not get its events to its hub. {sink.error}"
    return Finding("hub_unreachable", "error", *about, text)


def _stalls(look: Look) -> Iterator[Finding]:
    for stage in look.stages:
        if stage.stall:
            yield _stall(look, stage)


def _stall(look: Look, stage: StageStatus) -> Finding:
    device = None if stage.tables else look.device(stage.channel, stage.waits_for)
    remedy, command = look.forget(device)
    if device is not None and not remedy and (device.clock_offset or 0) <= -WRONG_CLOCK:
        # It keeps publishing, so an idle_timeout would not help.
        text = (
            f"Events of {stage.channel!r} wait for device {device.supplier!r}, which holds the "
            f"watermark back, has a clock that is {offset(device.clock_offset or 0)}, and "
            f"{look.heard(device)}."
        )
        return Finding("stalled", "error", device.supplier, stage.channel, text, "Set its clock.")
    if device is None or not remedy:
        subject = stage.tables or (device.supplier if device else stage.waits_for)
        text = stage.stall + (f" The device {look.heard(device)}." if device else "")
        return Finding("stalled", "error", subject, stage.channel, text)
    text = (
        f"Events of {stage.channel!r} wait for device {device.supplier!r}, which holds the "
        f"watermark back and {look.heard(device)}."
    )
    if device.state == "present" and device.heartbeat:
        text += f" It may only be idle: its heartbeat is {duration(device.heartbeat)}."
    remedy = f"Give the filter an idle_timeout. {remedy}"
    return Finding("stalled", "error", device.supplier, stage.channel, text, remedy, command)


def _wrong_times(look: Look) -> Iterator[Finding]:
    found = {(e.channel, wrong.supplier): wrong for e in look.stages for wrong in e.wrong_clocks}
    for (channel, supplier), wrong in found.items():
        device, text = look.device(channel, supplier), f"In {channel!r}: {wrong.cause}"
        about = device.supplier if device else supplier, channel
        yield Finding(
            "wrong_times", "warning" if wrong.is_over else "error", *about, text, wrong.remedy
        )


def _losses(look: Look) -> Iterator[Finding]:
    for each in look.status.channels:
        if gaps := [gap for gap in each.gaps if look.now - gap.time < RECENT_GAP]:
            more = f" It has had {len(gaps):,} gaps in the last hour." * (len(gaps) > 1)
            text = f"At {timestamp(gaps[-1].time)}: {gaps[-1]}.{more}"
            yield Finding("gap", "warning", each.name, each.name, text)
        if count := each.dead_letters:
            text = f"Channel {each.name!r} has {count:,} dead letter{'s' * (count > 1)}."
            remedy = "Read them; then replay or discard them."
            command = look.command("errors", each.name)
            yield Finding("dead_letters", "warning", each.name, each.name, text, remedy, command)


def _devices(look: Look) -> Iterator[Finding]:
    for each in look.devices:
        about, device = (
            (each.supplier, each.channel),
            f"Device {each.supplier!r} of {each.channel!r}",
        )
        # A device that has closed may wake on a schedule.
        is_asleep = each.state == "closed" and look.now - (each.last_heard or 0) < DAY
        is_away = each.absent_since is not None and each.state != "present"
        if (each.state == "silent" or is_away) and not is_asleep:
            backlog = f" Its backlog was {each.backlog:,}." * bool(each.backlog)
            text = f"{device} {look.heard(each)}.{backlog}"
            yield Finding("device_silent", "warning", *about, text, *look.forget(each))
        if each.clock_offset is not None and abs(each.clock_offset) >= WRONG_CLOCK:
            reads = timestamp(look.now + each.clock_offset)
            text = f"{device} has a clock that is {offset(each.clock_offset)}: it reads {reads}."
            yield Finding("wrong_clock", "warning", *about, text, "Set its clock.")


def _refusals(look: Look) -> Iterator[Finding]:
    for each in look.status.refusals:
        about, source = (each.supplier, each.channel), each.address and f" at {each.address}"
        if each.error == NameTaken.__name__:
            text = (
                f"A second device{source} is refused the name {each.supplier!r} of "
                f"{each.channel!r}, and keeps its events. It may be a clone or a replacement."
            )
            remedy, command = look.forget(holder := look.device(each.channel, each.supplier))
            if holder is None or holder.state == "present":
                remedy = "Give each its own name, and leave spools out of disk images."
                if holder and command:  # a dead device is present until it misses a heartbeat
                    remedy += f" If it replaces the first, which {look.heard(holder)}, forget that."
            elif remedy:
                remedy = "The first is silent. If it will not return, forget it."
            yield Finding("name_taken", "error", *about, text, remedy, command)
        else:
            text = f"Device {each.supplier!r}{source} is refused: {each.message}"
            yield Finding("device_refused", "error", *about, text)


def _user(node: str) -> str:
    """A port joins once for each token, under a name that means nothing to an operator."""
    if not is_port(node):
        return node
    host = node.removeprefix(f"~{member_of(node)}:").rpartition("/")[0]
    return f"clients of the HTTP port of {host!r}"


def _tokens(look: Look) -> Iterator[Finding]:
    devices: defaultdict[str, dict[str, None]] = defaultdict(dict)
    for device in look.devices:
        devices[member_of(device.node)][device.supplier] = None
    connected = {member_of(each.name) for each in look.status.members}
    for token in look.status.tokens:
        own, left = list(devices[token.member]), token.expires - look.now
        if token.old_users:
            own = list({e.supplier: None for e in look.devices if e.node in token.old_users})
        names = ", ".join(map(repr, own[:3])) + f" and {len(own) - 3:,} more" * (len(own) > 3)
        users = f" It is used by device{'s' * (len(own) > 1)} {names}." * bool(own)
        about, when = (token.member, ""), f"at {timestamp(token.expires)}.{users}"
        whose = f"The token of member {token.member!r}"
        remedy = "Give the member a new token with `activebroker replace-token`."
        if token.old_users:
            users = "" if own else f" It is used by {', '.join(map(_user, token.old_users[:3]))}."
            text = f"The old token of member {token.member!r} ends in {duration(left)}, {when}"
            remedy = "Restart each of its users with the new token."
            yield Finding("old_token_in_use", "warning", *about, text + users, remedy)
        elif left <= 0 or token.ended == EXPIRED:
            if own or -left < DAY:
                text = f"{whose} expired {duration(left)} ago, {when}"
                yield Finding("token_expired", "error" if own else "warning", *about, text, remedy)
        elif left < (EXPIRY_IN_USE if own or token.member in connected else EXPIRY):
            text = f"{whose} expires in {duration(left)}, {when}"
            yield Finding("token_expiring", "warning", *about, text, remedy)


CHECKS: tuple[Callable[[Look], Iterator[Finding]], ...] = (
    _brokers,
    _links,
    _filters,
    _tokens,
    _refusals,
    _wrong_times,
    _stalls,
    _devices,
    _losses,
)
