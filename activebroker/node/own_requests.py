"""Sends the requests of a node's own program, and hands their answers back."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from activebroker.core.errors import (
    ActiveBrokerError,
    Cause,
    Unreachable,
)
from activebroker.node.components import Components
from activebroker.node.effects import (
    Reply,
)
from activebroker.node.inputs import (
    RequestMade,
)
from activebroker.node.totals import totals
from activebroker.protocol.requests import Join, Leave
from activebroker.protocol.totals import ReportTotals


def make_request(node: Components, request: RequestMade) -> None:
    def done(result: Any, error: ActiveBrokerError | None) -> None:
        if isinstance(request.body, Join) and error is None:
            node.peers.members = {member.name: member for member in result}
        if isinstance(request.body, Leave) and node.orphaned:
            error = None  # it is in no fabric, as it asked; the last broker hears no more
        node.context.effects.append(Reply(request.id, result, error))

    body = request.body
    if isinstance(body, Leave) and body.name == node.name:
        body = replace(body, totals=totals(node.plane, node.outlets))
    if isinstance(body, ReportTotals):
        node.orders.carry_out(body, done)
    elif node.orphaned:
        done(None, Unreachable(node.orphaned, cause=Cause.FABRIC_LOST))
    elif request.helper and not node.peers.is_there(request.helper):
        done(None, Unreachable(f"{request.helper!r} is not in the fabric."))
    else:
        to = request.helper or node.context.directory
        node.calls.call(to, body, request.patience, done)
