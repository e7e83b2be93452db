"""Sinks that a broker's configuration declares for channels that do not exist yet.

The request that creates such a channel is answered when its sinks are there, and sources do not
start before then (`source_holds.awaits_sink`).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from activebroker.core.errors import ActiveBrokerError, Cause
from activebroker.core.timeouts import EXPECTED_SINK_TIMEOUT
from activebroker.directory.engine import gaps
from activebroker.directory.engine.context import Context, Done
from activebroker.directory.engine.request_queue import gather
from activebroker.directory.engine.supplier_notices import upstream
from activebroker.directory.handlers.sources import Sources
from activebroker.protocol.gaps import GapRecord
from activebroker.protocol.requests import Derive, OpenChannel
from activebroker.protocol.sources import ExpectSinks


@dataclass(slots=True, eq=False)
class _Answer:
    channel: str
    until: float
    send: Callable[[], None]


class ExpectedSinks:
    def __init__(self, context: Context, sources: Sources) -> None:
        self._context, self._sources = context, sources
        self._answers: list[_Answer] = []

    def expect(self, caller: str, body: ExpectSinks, done: Done) -> None:
        before = self._context.expected_sinks.pop(caller, None)
        if body.channels:
            self._context.expected_sinks[caller] = body
        if body != before:
            self._sources.review()
            self.review()
        done(None, None)

    def concern(self, body: Derive | OpenChannel, caller: str) -> bool:
        """Whether a request may create a channel for which another process has a sink."""
        if caller in self._context.expected_sinks or not self._expecting(body.name or ""):
            return False
        known = self._context.graph.channels.get(body.name or "")
        return known is None or known.closed

    def create(
        self, body: Derive | OpenChannel, submit: Callable[[Done], None], done: Done
    ) -> None:
        """Stop the sources that would begin to read for the channel, and submit its request."""
        known = self._context.graph.channels
        parents = list(dict(body.branches)) or [body.channel] if isinstance(body, Derive) else []
        roots = [r for e in parents if e in known for r in upstream(known[e]) if not r.inlets]
        names = [root.name for root in roots]
        self._context.held_roots += names
        created = partial(self._created, body.name or "", names, done)
        stops = [partial(self._sources.stop, name) for root in roots for name in root.sources]
        if gather(stops, (), lambda *_: submit(created)) is not None:
            submit(created)

    def _created(
        self,
        name: str,
        roots: list[str],
        done: Done,
        result: object,
        error: ActiveBrokerError | None,
    ) -> None:
        for root in roots:
            self._context.held_roots.remove(root)
            self._sources.review(root)
        if error is None:
            until = self._context.now + EXPECTED_SINK_TIMEOUT
            self._answers.append(_Answer(name, until, partial(done, result, None)))
        else:
            done(None, error)

    def review(self) -> None:
        """Send the answers that need not wait any longer."""
        context = self._context
        lost = [node for node in context.expected_sinks if node not in context.members]
        for answer in list(self._answers):
            nodes = self._expecting(answer.channel)
            if context.now >= answer.until or all(node in lost for node in nodes):
                self._answers.remove(answer)
                for node in nodes:
                    gap = GapRecord(answer.channel, Cause.CONSUMER_AWAY.value, consumer=node)
                    gaps.found(context, gap)
                answer.send()
        for node in lost:
            del context.expected_sinks[node]
            self._sources.review()

    def _expecting(self, channel: str) -> list[str]:
        return [node for node, e in self._context.expected_sinks.items() if channel in e.channels]
