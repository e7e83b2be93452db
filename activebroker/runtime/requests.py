"""The requests that other threads make through a node, and the futures of their answers."""

import itertools
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from activebroker.core.errors import (
    AccessDenied,
    Cause,
    Closed,
    DeadlineExceeded,
    Unreachable,
    flatten,
)
from activebroker.core.timeouts import NAME_CLAIM_TIMEOUT
from activebroker.node.effects import Reply
from activebroker.node.inputs import BlocksAsked, BlocksOffered, Input, RequestMade, SyncAsked
from activebroker.protocol.messages import CallBody
from activebroker.protocol.portions import Help
from activebroker.protocol.requests import ClaimName
from activebroker.runtime.publish.buffer import PublishBuffer

if TYPE_CHECKING:
    from activebroker.transport import Claim, Told
    from activebroker.transport.hello import Refusal

GRACE = 1.0  # seconds beyond a caller's patience, in which the node reports that it has run out
STALLED = 0.25  # seconds between looks for what holds up an acknowledgement
FORGOTTEN = 60.0  # seconds after which an answer is not awaited any more


class Requests:
    """Any thread may ask; the node's thread answers. `post` gives the node an input, and `refusal`
    returns the error for new requests once the node is ending."""

    def __init__(
        self, name: str, post: Callable[[Input], None], refusal: Callable[[], Exception | None]
    ) -> None:
        self.name, self._post, self._refusal = name, post, refusal
        self._futures: dict[int, Future[Any]] = {}
        self._ids = itertools.count(1)
        self.look: Callable[[CallBody], str] = lambda body: ""  # for what holds up a call

    def call(self, body: CallBody, patience: float) -> Any:
        """See `Runtime.request`."""
        request, future = self._ask(lambda id: RequestMade(id, body, patience))
        try:
            # The node gives up first, with a message that names the node that did not answer.
            late = f"Node {self.name!r} itself did not answer"
            return _result(future, patience, late, lambda: self.look(body), GRACE)
        finally:
            self._futures.pop(request, None)

    def ask(self, body: CallBody, patience: float) -> Future[Any]:
        """`call`, without waiting. The future's callbacks run in the node's thread."""
        return self._ask(lambda id: RequestMade(id, body, patience))[1]

    def ask_helper(self, helper: str, body: Help, patience: float) -> Future[Any]:
        return self._ask(lambda id: RequestMade(id, body, patience, helper))[1]

    def tell(self, body: CallBody) -> None:
        self._post(RequestMade(next(self._ids), body, FORGOTTEN))

    def offer_blocks(self, blocks: dict[str, bytes]) -> None:
        self._post(BlocksOffered(blocks))

    def read_blocks(self, names: Sequence[str], patience: float) -> dict[str, bytes] | None:
        """Return blocks of the directory by name; None if one is gone. Raises as `call` does."""
        request, future = self._ask(lambda id: BlocksAsked(id, tuple(names)))
        try:
            late = "The directory did not send a part of a file"
            blocks: dict[str, bytes] | None = _result(future, patience, late, str)
            return blocks
        finally:
            self._futures.pop(request, None)

    def sync(self, outlet: int | None, buffer: PublishBuffer, patience: float) -> None:
        """See `Runtime.sync`. The buffer of a supplier that has ended has no outlet."""
        late = "Not all that was published was acknowledged"
        if outlet is not None:
            request, future = self._ask(lambda id: SyncAsked(id, outlet))
            try:
                _result(future, patience, late, lambda: buffer.look(True))
            finally:
                self._futures.pop(request, None)
        elif buffer.last_sync is not None:
            _result(buffer.last_sync, patience, late, lambda: buffer.look(True))

    def ask_sync(self, outlet: int, hurries: bool = True) -> Future[Any]:
        """`sync`, without waiting."""
        return self._ask(lambda id: SyncAsked(id, outlet, hurries))[1]

    def claim(self, claim: Claim, told: Told) -> None:
        """Claim a name at the directory, for a process that is about to join.

        `told` is called in the node's thread, with None or the error.
        """
        body = ClaimName(claim.name, claim.replace, claim.again, claim.key)
        future = self.ask(body, NAME_CLAIM_TIMEOUT)
        future.add_done_callback(lambda done: told(_flat(self._for_others(done.exception()))))

    def _for_others(self, error: BaseException | None) -> BaseException | None:
        """That this node is closed is not final for another process, which may try again."""
        if not isinstance(error, Closed):
            return error
        text = f"Broker {self.name!r} is stopping."
        return Unreachable(text, cause=Cause.PROCESS_LOST, node=self.name)

    def _ask(self, make: Callable[[int], Input]) -> tuple[int, Future[Any]]:
        request = next(self._ids)
        future = self._futures[request] = Future()
        # An ending node first refuses and then fails the futures, which is the opposite order. So
        # one of the two threads sees what the other did.
        if (error := self._refusal()) is not None:
            self._futures.pop(request, None)
            future = Future()
            future.set_exception(error)
        else:
            self._post(make(request))
        return request, future

    def answer(self, reply: Reply) -> None:
        if (future := self._futures.pop(reply.request, None)) is None:
            return
        if reply.error is not None:
            future.set_exception(reply.error)
        else:
            future.set_result(reply.result)

    def fail(self, why: Callable[[], BaseException]) -> None:
        """The node has ended: each future gets an error of its own."""
        for future in list(self._futures.values()):
            if not future.done():
                future.set_exception(why())

    def disown(self) -> None:
        """In the child of a fork, where no thread waits."""
        self._futures.clear()


def _result(
    future: Future[Any], patience: float, late: str, look: Callable[[], str], grace: float = 0.0
) -> Any:
    """Wait for a result, and `look` for the cause of a long wait."""
    end, cause = time.monotonic() + patience + grace, ""
    while True:
        left = max(0.0, end - time.monotonic())
        with suppress(TimeoutError):
            future.exception(min(left, STALLED))
        if future.done():
            return future.result()
        if time.monotonic() >= end:
            raise DeadlineExceeded(f"{late} within {patience:g} s{cause and ': '}{cause or '.'}")
        cause = look()


def _flat(error: BaseException | None) -> Refusal | None:
    if error is None:
        return None
    return flatten(error) if isinstance(error, AccessDenied) else flatten(error)[:2]
