"""What this process has in its fabric, so that it can be made there again."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator
from typing import Any

from msgspec import structs

from activebroker.core.errors import (
    ActiveBrokerError,
    DeadlineExceeded,
    NameTaken,
    UnknownChannel,
    UnknownPlace,
    Unreachable,
)
from activebroker.protocol.messages import CallBody
from activebroker.protocol.requests import (
    Attach,
    Derive,
    Distribute,
    OpenChannel,
    OpenSupplier,
    Subscribe,
)
from activebroker.runtime import EventQueue, PublishBuffer, Runtime

log = logging.getLogger(__name__)
PATIENCE = 60.0  # seconds that the directory may take to answer
RETURNING = 10.0  # seconds for the others to join a fabric again that has restarted
LOOK_UP = 0.1  # seconds between attempts


class Program:
    """The channels, filters, subscriptions and suppliers of this process, as it asked for them."""

    def __init__(self) -> None:
        self.suppliers: dict[int, PublishBuffer] = {}
        self.trees: dict[int, Distribute] = {}  # by the keys of `suppliers`
        self.subscriptions: dict[int, EventQueue] = {}  # by their first inlets
        self.router = ""  # the broker that it has chosen, if any
        self._opened: dict[str, OpenChannel] = {}
        self._derived: dict[str, Derive] = {}  # parents before children
        self._parents: dict[str, str | None] = {}  # the first of several

    def knows(self, channel: str, parent: str | None) -> None:
        self._parents[channel] = parent

    def opened(self, opening: OpenChannel) -> None:
        self._opened[opening.name] = opening

    def derived(self, channel: str, deriving: Derive) -> None:
        self._derived[channel] = structs.replace(deriving, name=channel, gated=False)

    def changed(self, channel: str, **how: Any) -> None:
        """A filter that was derived here has another place, or other parameters."""
        if (known := self._derived.get(channel)) is not None:
            self._derived[channel] = structs.replace(known, **how)

    def closed(self, channel: str) -> None:
        """A channel was closed, with all that is derived from it."""
        for laid in (self._opened, self._derived):
            for name in [each for each in laid if channel in self.above(each)]:
                del laid[name]

    def above(self, channel: str) -> Iterator[str]:
        """A channel and those that it is derived from, as far as they are known here."""
        yield channel
        branches = self._derived[channel].branches if channel in self._derived else ()
        for parent in filter(None, dict(branches) or [self._parents.get(channel)]):
            yield from self.above(parent)

    def lay(self, runtime: Runtime) -> None:
        """Make all of it in the fabric of this runtime. Subscriptions and suppliers that the fabric
        refuses end with the reason.

        Consumers come before suppliers, so that they miss nothing that is published next.

        Raises Unreachable and DeadlineExceeded.
        """
        if self.router:  # if that broker is away, the process is given another one
            _ask(runtime, Attach(runtime.name, self.router), lambda error: log.info("%s", error))
        for opening in self._opened.values():
            _ask(runtime, opening, _unopened)
        # Brokers, and the processes that make channels and logs, may not be back yet.
        until = time.monotonic() + RETURNING
        for deriving in self._derived.values():
            _insist(runtime, deriving, until, _underived)
        for queue in list(self.subscriptions.values()):
            inlet = queue.inlet
            runtime.open_inlet(inlet, queue)
            subscribing = Subscribe(
                queue.channel, runtime.name, inlet, None, queue.interest, runtime.had(inlet)
            )
            if (since := queue.since) is not None:
                since = structs.replace(since, had=runtime.received(inlet))
                subscribing = structs.replace(subscribing, since=since)
            _insist(runtime, subscribing, until, queue.end)
        for buffer in list(self.suppliers.values()):
            opening_one = OpenSupplier(buffer.channel, buffer.supplier, runtime.name, again=True)
            outlet = _insist(runtime, opening_one, until, buffer.fail)
            if outlet is not None:
                runtime.publish_to(outlet, buffer)
                if (tree := self.trees.get(id(buffer))) is not None:
                    _ask(runtime, tree, lambda error: log.error("%s", error))

    def give_up(self, error: ActiveBrokerError) -> None:
        """End everything: it will not be made again."""
        for queue in list(self.subscriptions.values()):
            queue.end(error)
        for buffer in list(self.suppliers.values()):
            buffer.fail(error)


def _ask(runtime: Runtime, body: CallBody, refused: Callable[[ActiveBrokerError], object]) -> Any:
    try:
        return runtime.request(body, PATIENCE)
    except (Unreachable, DeadlineExceeded):
        raise
    except ActiveBrokerError as error:
        refused(error)
        return None


def _insist(
    runtime: Runtime,
    body: CallBody,
    until: float,
    refused: Callable[[ActiveBrokerError], object],
) -> Any:
    """Ask again until a monotonic time, as long as a place or a channel is missing."""
    while True:
        refusals: list[ActiveBrokerError] = []
        answer = _ask(runtime, body, refusals.append)
        if not refusals:
            return answer
        if not isinstance(refusals[0], UnknownPlace | UnknownChannel) or time.monotonic() > until:
            refused(refusals[0])
            return None
        time.sleep(LOOK_UP)


def _unopened(error: ActiveBrokerError) -> None:
    if not isinstance(error, UnknownChannel):  # else it is another process's to make
        log.error("%s", error)


def _underived(error: ActiveBrokerError) -> None:
    if isinstance(error, NameTaken):
        log.info("a derived channel has outlived the connection: %s", error)
    else:
        log.error("a filter cannot be derived again: %s", error)
