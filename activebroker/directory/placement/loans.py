"""Lends filters at `"supplier"` to small devices.

Such a filter has its stage at a broker. A device borrows its source and the state of its own
stream, sends results in place of events, and hands the state back. The device knows what it holds;
its record here serves `status`, and the refusal of changes that its state could not follow.
"""

from __future__ import annotations

import hashlib
import math

from activebroker.core.combinations import Feature
from activebroker.core.decoding import decode
from activebroker.core.encoding import encoded
from activebroker.core.errors import ActiveBrokerError, DeadlineExceeded, Unreachable
from activebroker.core.timeouts import ORDER_TIMEOUT
from activebroker.directory.devices import device_filters, devices
from activebroker.directory.placement.moves import MoveCoordinator
from activebroker.directory.requests import pipeline_steps
from activebroker.directory.requests.context import DirectoryContext
from activebroker.directory.requests.steps import Ask, Attempt, Calls, Change
from activebroker.directory.topology.channels import Derived, Root
from activebroker.directory.topology.names import broker_named, channel_named
from activebroker.directory.topology.parts import SUPPLIER
from activebroker.directory.topology.spools import HAS_SMALL_DEVICES, has_small_devices, holders
from activebroker.matching import EVERYTHING
from activebroker.protocol.loans import (
    MOST_LOANS,
    BorrowFilter,
    OffloadFilters,
    Review,
    ReviewLoans,
    TryState,
)
from activebroker.protocol.specs import DIRECT
from activebroker.protocol.states import ReportState
from activebroker.runners.loans import FilterLoan, upgrades_in, version_of
from activebroker.shipping.envelopes.signed_envelope import Envelope
from activebroker.shipping.source_program import unfit

IS_STEP = "It is a step of a pipeline, whose next revision needs all its state."


def review(context: DirectoryContext, body: ReviewLoans) -> Change[Review]:
    """Record which filters a device holds, has returned or declines, and return those that it may
    run. Raises UnknownChannel."""
    yield from ()
    root = channel_named(context.graph, body.channel).root
    if (device := root.devices.get(body.supplier)) is None:
        return Review({}, {})
    offered = _offered(context, root, body.supplier, body.type)
    filters, loans = device.filters or {}, device.loans or {}
    lent = (context.graph.channels.get(name) for name in filters | loans)
    known = {_id(context, e): e for e in lent if isinstance(e, Derived) and not e.closed} | offered
    for id, reason in body.declined.items():
        if id in known:
            known[id].placement.unlent = f"Device {body.supplier!r} has handed it back: {reason}"
    held = {known[id].name: version for id, version in body.held.items() if id in known}
    for unheld in (each for each in known.values() if each.name not in held):
        unheld.placement.stuck.discard(body.supplier)
    # A delayed upload may lack a filter, or name one that has been handed back since.
    loans = {name: id for name, id in loans.items() if id in known and id not in body.returned}
    loans |= {known[id].name: id for id in body.held if id in known and known[id].name in filters}
    devices.holds(context, root, body.supplier, held, loans)
    versions = {id: version_of(each.envelope) for id, each in offered.items()}
    return Review(versions, {id: e.name for id, e in known.items() if id in offered | body.held})


def borrow(context: DirectoryContext, body: BorrowFilter) -> Change[bytes | None]:
    """Lend a filter to a device. Returns the encoded `FilterLoan`, which may be a refusal, or None
    if the filter is not available now. Raises UnknownChannel, and what the filter's constructor
    raises."""
    root = channel_named(context.graph, body.channel).root
    if (channel := _offered(context, root, body.supplier).get(body.filter)) is None or len(
        channel.places
    ) != 1:
        return None
    ((node, stage),) = places = channel.places
    if channel.name in pipeline_steps.owners(context):
        loan = FilterLoan(refusal=IS_STEP)
    else:
        try:
            (found,) = yield from Ask[bytes | None](
                [(node, ReportState(stage, b"", body.supplier))]
            )
        except (Unreachable, DeadlineExceeded):
            return None
        except ActiveBrokerError as error:
            found = encoded(FilterLoan(refusal=str(error)))
        if not found or places != channel.places or body.supplier not in root.devices:
            return None
        loan = decode(found, type=FilterLoan)
    channel.placement.unlent = loan.refusal
    if not loan.refusal:
        device = root.devices[body.supplier]
        held = (device.filters or {}) | {channel.name: loan.version}
        devices.holds(context, root, body.supplier, held, device.loans or {})
    return encoded(loan)


def try_state(context: DirectoryContext, body: TryState) -> Change[str]:
    """Check that a filter upgraded since its loan can take the state that a device hands back.
    Returns why not, or an empty string. Raises UnknownChannel."""
    root = channel_named(context.graph, body.channel)
    channel = context.graph.channels.get(body.filter)
    if not isinstance(channel, Derived) or channel.parent is not root or channel.stopped:
        return ""
    if body.supplier not in holders(channel):
        return ""
    if upgrades_in(body.version) == upgrades_in(version_of(channel.envelope)):
        return ""
    order = encoded((body.version, body.state)), body.supplier
    calls: Calls = [(node, ReportState(stage, *order)) for node, stage in channel.places]
    found = yield from Attempt[bytes | None](calls, ORDER_TIMEOUT)
    if not (found and found[0]):
        return f"The filter of channel {channel.name!r} is moving."
    if not (why := decode(found[0], type=FilterLoan).refusal):
        return ""
    channel.placement.stuck.add(body.supplier)
    channel.placement.unlent = (
        f"The last upgrade of {channel.name!r} cannot take the state of device {body.supplier!r}, "
        f"whose events wait: {why}. Upgrade the filter again."
    )
    return channel.placement.unlent


def offload(
    context: DirectoryContext, moves: MoveCoordinator, body: OffloadFilters
) -> Change[None]:
    """Move the filters that a channel's devices may run to the broker that a device names. Raises
    UnknownPlace, and as a move does."""
    root = channel_named(context.graph, body.channel).root
    to = broker_named(context.members, body.to)

    def displace(step: Derived) -> Change[None]:
        if step.at != to and not step.closed:
            for child in context.graph.children(step):
                if child.at == SUPPLIER:
                    yield from displace(child)
            why = f"Device {body.supplier!r} has offloaded it."
            yield from moves.displace(step, to, body.patience, why)

    for offered in _offered(context, root, "").values():
        yield from displace(offered)


def _offered(
    context: DirectoryContext, root: Root, supplier: str, type: str = ""
) -> dict[str, Derived]:
    """The filters that a device may run, by id. `type` is the version that its events have."""
    found: dict[str, Derived] = {}
    for child in context.graph.children(root):
        if supplier and not child.serves(supplier):
            continue
        if len(found) < MOST_LOANS and _has_program(child) and not _obstacle(child):
            is_recalled = context.now < child.placement.recalled.get(supplier, -math.inf)
            own = None if is_recalled else child.envelope.input
            found |= {_id(context, child): child} if own and type in ("", own.fingerprint) else {}
    return found


def _has_program(channel: Derived) -> bool:
    findings = channel.envelope.findings
    is_wanted = channel.placement.asked == SUPPLIER and not (channel.closed or channel.stopped)
    return is_wanted and findings is not None and bool(findings.program)


def _obstacle(channel: Derived) -> str:
    """Why a filter with a program is not offered; empty if it is."""
    onward, definition = channel.onward, channel.definition
    if channel.parent is not channel.root or type(channel) is not Derived:
        return "Only the first filter below the devices' channel runs at them."
    is_hashed = channel.shard and not channel.shard.zones
    if channel.root.routing != DIRECT or definition.replay or definition.gated or is_hashed:
        return "Its events do not come straight from the devices, from its start on."
    if onward.paced or onward.json != EVERYTHING.json:
        return "The devices apply its subscribers' predicates instead."
    return unfit(channel.envelope)


def _id(context: DirectoryContext, channel: Derived) -> str:
    """Return an id that tells a filter from earlier ones of its name, even in a fabric that has
    restarted without its data."""
    fabric = "" if context.records.durable else context.members[context.me].incarnation
    text = f"{fabric} {channel.stay.generation} {channel.name}"
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()[:12]


def explained(channel: Derived, is_step: bool = False) -> str:
    """Say, for `status`, why a filter is not at the place that was asked for, and how many small
    devices run it."""
    placement, findings = channel.placement, channel.envelope.findings
    if not (placement.asked == SUPPLIER != channel.at and has_small_devices(channel.root)):
        return placement.instead
    if not _has_program(channel):
        why = (findings and findings.why_no_program) or "Derive it again, to give it its source."
    elif is_step and not holders(channel):
        why = IS_STEP
    elif not (why := _obstacle(channel)):
        count = len(holders(channel))
        why = f"{count:,} of them run it." if count else "Those with run_filters=True may run it."
        why += f" {placement.unlent}".rstrip()
    return f"{HAS_SMALL_DEVICES} {why}"


def check_change(channel: Derived, envelope: Envelope) -> None:
    """Raise InvalidFilter unless the state at each device can go to this version in one step."""
    if not (held := holders(channel)):
        return
    before = channel.envelope
    keys = {each.findings and each.findings.key for each in (before, envelope)}
    if envelope.findings and envelope.findings.is_timed:
        what, names = "cannot begin to use event time, as with timers or a ttl", list(held)
    elif unfit(envelope) or len(keys) > 1:
        what, names = "cannot become another kind of filter", list(held)
    elif envelope.lineage.migration or before.lineage.migration:
        number = upgrades_in(version_of(before))
        what = "has yet to complete its last upgrade"
        names = [name for name, version in held.items() if upgrades_in(version) != number]
        if envelope.lineage.number > before.lineage.number:  # which may repair the migration
            names = [name for name in names if name not in channel.placement.stuck]
    else:
        return
    device_filters.refuse(channel, what, Feature.UPGRADE, names, Feature.LENT)
