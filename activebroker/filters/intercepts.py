"""What a filter is told of its surroundings, if it asks: the intercept interface of ECho/JECho."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property

from predicate_extract import Predicate, union

# The hooks, each with the name of its argument.
INTERCEPTS = {
    "on_emitted": "counts",
    "on_flows": "flows",
    "on_load": "load",
    "on_subscribers": "subscribers",
}


@dataclass(frozen=True, slots=True)
class Flow:
    """The way from a filter to one of its subscribers."""

    subscriber: str  # the name of a derived channel, or "inlet N" for a subscription
    node: str  # the process where the subscriber is
    # Bytes of events a second that the link to that process has taken, of all channels, in the last
    # half second. That is the link's bandwidth while it is full. Infinite within a process.
    rate: float
    waiting: int  # bytes of events that have not got over the link yet
    credit: int  # bytes that the subscriber may still be sent; at 0 it holds the filter up

    @property
    def delay(self) -> float:
        """Seconds that what is waiting takes at the present rate."""
        return self.waiting / self.rate if self.rate else math.inf if self.waiting else 0.0


@dataclass(frozen=True, slots=True)
class Load:
    """How busy the process is in which a filter runs. Cores are the mean of the last half second,
    in hundredths."""

    cores: float  # that all its filters use
    own: float  # that this filter uses
    waiting: int  # events that wait for this filter


@dataclass(frozen=True)
class Subscribers:
    """The subscriptions and filters that take a filter's events."""

    wants: Mapping[str, Predicate]  # by subscriber

    @cached_property
    def wanted(self) -> Predicate:
        """What they want together; FALSE if there are none."""
        return union(dict.fromkeys(self.wants.values()))


@dataclass(frozen=True, slots=True)
class Interception:
    """A call of a filter's hooks."""

    facts: Mapping[str, object]  # by hook: its argument
    suppliers: frozenset[str]  # whose instances are told
    compares: bool  # find out whether the hooks change the filter's state
