"""The answers of a node for which the user's threads wait."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from activebroker.node.effects import Reply


class Replies:
    """A future for each request that is awaited. Any thread may ask; the node's thread answers."""

    def __init__(self) -> None:
        self._futures: dict[int, Future[Any]] = {}
        self._ids = itertools.count(1)

    def new_id(self) -> int:
        """An id for a request whose answer is not awaited."""
        return next(self._ids)

    def expect(self) -> tuple[int, Future[Any]]:
        """An id for a request, and the future of its answer."""
        request = self.new_id()
        future = self._futures[request] = Future()
        return request, future

    def forget(self, request: int) -> None:
        self._futures.pop(request, None)

    def give(self, reply: Reply) -> None:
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
