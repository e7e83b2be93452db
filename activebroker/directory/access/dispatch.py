"""What the directory sends to the processes of invited members, and what it takes of their answers.

Such a process runs only its own member's filters. Of any other it would see the code and the state,
and it could forge its output and the checkpoints that others unpickle.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Any

from activebroker.core.errors import ActiveBrokerError, Cause, PayloadRefused
from activebroker.core.names import is_port, member_of
from activebroker.directory.engine.context import Context, Done
from activebroker.directory.model.channels import Root
from activebroker.filters import Envelope
from activebroker.protocol.members import FlowPermitted
from activebroker.protocol.messages import Body, CallBody, PrepareMove, SwapFlows
from activebroker.protocol.orders import CopyAhead, Deploy, OpenFlow
from activebroker.protocol.sources import StartSource
from activebroker.protocol.specs import FlowSpec
from derivation.protocol import Refused

NOT_OWN = "the process of an invited member runs only that member's filters"


class Dispatch:
    """Stands between a context and its node."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._outside = context.outside

    def call(self, node: str, body: CallBody, patience: float, done: Done) -> None:
        if self._context.invited:
            if why := self._why_not(node, body):
                text = f"{node!r} cannot run it: {why}."
                done(None, PayloadRefused(text, cause=Cause.CANNOT_LOAD, node=node, error=why))
                return
            if member_of(node):
                self._permit(node, [body.spec] if isinstance(body, OpenFlow) else ())
                outlet = self._context.outlet(getattr(getattr(body, "spec", body), "outlet", 0))
                if outlet is not None and outlet.supplier is not None:
                    done = partial(_own_offsets, outlet.supplier, done)
        self._outside.call(node, body, patience, done)

    def tell(self, node: str, body: Body) -> None:
        if isinstance(body, PrepareMove) and (why := self._why_not(node, body)):
            self._outside.tell(self._context.me, Refused(body.prepare.plan.move, node, why))
            return
        if isinstance(body, PrepareMove | SwapFlows) and member_of(node):
            self._permit(node, [body.spec] if isinstance(body, SwapFlows) else body.outputs)
        self._outside.tell(node, body)

    def _why_not(self, node: str, body: object) -> str:
        """Why a node is not given what this would place there; empty if it is."""
        envelope: Envelope | None = None
        if isinstance(body, CopyAhead):
            envelope = body.envelope
        elif isinstance(body, Deploy | PrepareMove) and body.stage is not None:
            envelope = body.stage.envelope
        elif not isinstance(body, StartSource):
            return ""
        author = "" if envelope is None else envelope.author
        if (invited := self._context.invited.get(author)) is not None and invited.ended:
            return f"the token of member {author!r} is {invited.ended}"
        if member_of(node) and is_port(node):  # it is in a key holder's process, unconfined
            return "an HTTP port runs no filters for an invited member"
        return "" if member_of(node) in ("", author) else NOT_OWN

    def _permit(self, node: str, flows: Iterable[FlowSpec]) -> None:
        members, graph = self._context.members, self._context.graph
        for spec in flows:
            if spec.target != node and node in members and spec.target in members:
                roots = (each for each in graph.with_outlet(spec.outlet) if isinstance(each, Root))
                type_ = next((each.type.name for each in roots), "")
                permit = FlowPermitted(spec, members[node].incarnation, type_)
                self._outside.tell(spec.target, permit)


def _own_offsets(supplier: str, done: Done, result: Any, error: ActiveBrokerError | None) -> None:
    """A supplier's outlet speaks of no other supplier."""
    if isinstance(result, dict):
        result = {name: offset for name, offset in result.items() if name == supplier}
    done(result, error)
