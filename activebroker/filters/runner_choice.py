"""Chooses the runner for a filter that is neither aligned nor partitioned."""

from __future__ import annotations

from activebroker.filters.keyed import KeyedFilter
from activebroker.filters.runners.join_runner import JoinRunner
from activebroker.filters.runners.keyed_runner import keyed_runner
from activebroker.filters.runners.runner import FilterRunner
from activebroker.filters.shipping.payload import Payload
from activebroker.filters.shipping.signed_envelope import Envelope


def make_runner(payload: Payload, envelope: Envelope, channel: str) -> FilterRunner:
    """What runs a filter in this process, with its events in the order in which they come."""
    if issubclass(payload.cls, KeyedFilter):
        return keyed_runner(payload, envelope, channel)
    if envelope.calls is not None:  # imported here, since asyncio takes a while
        from activebroker.filters.calls.runner import AsyncJoinRunner, AsyncRunner

        return (AsyncJoinRunner if payload.parents else AsyncRunner).of(payload, envelope, channel)
    return (JoinRunner if payload.parents else FilterRunner).of(payload, envelope, channel)
