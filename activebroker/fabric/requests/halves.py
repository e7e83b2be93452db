"""Partial aggregation is two channels: one at the suppliers, and below it the one that users hold.

The first is known by its name, so that any process can close and upgrade both.
"""

from __future__ import annotations

from activebroker.core.errors import InvalidFilter
from activebroker.core.names import PARTIAL, fitted, is_partial
from activebroker.events import EventType
from activebroker.fabric.session.membership import Membership
from activebroker.filters import FilterSpec
from activebroker.filters.event_time.operator import Operator


def halves_of(filter: object, events: EventType) -> tuple[Operator, Operator] | None:
    """The two filters, if this one is to run as two."""
    if not isinstance(filter, Operator):
        return None
    return filter.halves(FilterSpec.of(filter).input_type(events))


def name_above(name: str | None) -> str | None:
    """The name of the first channel. Without one, the directory names it after its filter."""
    return fitted(f"{name}.{PARTIAL}") if name else None


def first_half(parent: str | None) -> str | None:
    """A channel's parent, if that has its partial results."""
    return parent if parent is not None and is_partial(parent) else None


def successors(membership: Membership, first: str, filter: object) -> tuple[Operator, Operator]:
    """The halves that an upgrade gives the two channels. Raises InvalidFilter."""
    running = membership.describe_filter(first)
    events = membership.type_of(running.parents[0])
    halves = halves_of(filter, events)
    if not halves:
        raise InvalidFilter(
            "This channel merges partial results, so its next version must be an Aggregate with "
            "partial=True, and the same window, key and time. For another filter, "
            "derive a new channel."
        )
    return halves
