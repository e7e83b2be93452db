"""The event loop of one async filter.

It has no thread: it runs while its stage has the runner do a job. So a coroutine is in the same
position as any other filter code for limits, CPU time, logging, tables and shared objects.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context, ContextVar, copy_context
from dataclasses import dataclass, field
from random import Random
from selectors import BaseSelector
from typing import Any, TypeVar

from activebroker.core.errors import DeadlineExceeded, InvalidFilter
from activebroker.events import Event
from activebroker.filters.calls.options import Calls
from activebroker.filters.runners.results import Failure
from activebroker.filters.runners.watch import WATCH

log = logging.getLogger(__name__)
T = TypeVar("T")
BEAT = 0.025  # seconds between two signs to a worker's monitor that the loop is not blocked
STALL = 0.5  # seconds without a turn of the loop that count as a pause, or as blocking
FIRST_BACK_OFF, LONGEST_BACK_OFF = 0.1, 5.0  # seconds


@dataclass(slots=True, eq=False)
class Call:
    """The filter's work on one event."""

    event: Event | None  # None: it cannot be decoded
    failures: list[Failure] = field(default_factory=list)
    forwarded: list[Event] = field(default_factory=list)
    supplier: str = ""
    position: int = 0  # among the events of the job at hand
    begun: bool = False
    done: bool = False


CALL: ContextVar[Call] = ContextVar("call")


class CallLoop(asyncio.SelectorEventLoop):
    def __init__(self, name: str, options: Calls, selector: BaseSelector | None = None) -> None:
        super().__init__(selector)
        self.options = options
        self._name = name
        self._random = Random(self.clock())
        self._watch = WATCH.get()
        self._left_at, self._paused = self.clock(), 0.0
        self._has_warned = False
        self._running: set[asyncio.Task[Any]] = set()  # the loop itself has weak references
        # For `asyncio.to_thread`, which by default has about as many threads as cores.
        self.set_default_executor(ThreadPoolExecutor(options.concurrency + 4, "activebroker call"))

    def clock(self) -> float:
        return time.monotonic()

    def time(self) -> float:
        return self.clock() - self._paused

    def call_soon(self, callback: Any, *args: Any, context: Context | None = None) -> Any:
        """Every step of a task comes through here, also of the tasks that a call creates."""
        if context is not None and (call := context.get(CALL)) is not None:
            callback, args = self._step, (call, callback, *args)
        return super().call_soon(callback, *args, context=context)

    def _step(self, call: Call, callback: Callable[..., object], *args: Any) -> None:
        began = self.clock()
        if not call.done:
            self._watch.event(call.position)
        callback(*args)
        self._watch.rest()
        if (seconds := self.clock() - began) > STALL and not self._has_warned:
            self._has_warned = True
            log.warning(
                "filter %s ran for %.1f s without an await, which delays all its other calls. Use "
                "an async client, or await asyncio.to_thread(...).",
                *(self._name, seconds),
            )

    def spawn(self, work: Any, context: Context | None = None) -> asyncio.Task[Any]:
        self._running.add(task := self.create_task(work, context=context))
        task.add_done_callback(self._running.discard)
        return task

    def resume(self) -> None:
        """A long pause between two jobs does not count against the calls under way."""
        if (pause := self.clock() - self._left_at) > STALL:
            self._paused += pause

    def run_while(self, condition: Callable[[], bool]) -> None:
        """The condition is tested at each beat, and after each `stop`."""
        if asyncio._get_running_loop() is not None:  # as in a notebook; loops do not nest
            with ThreadPoolExecutor(1) as thread:
                return thread.submit(copy_context().run, self.run_while, condition).result()
        self._watch = WATCH.get()
        while condition():
            beat = self.call_later(BEAT, self.stop)
            with suppress(SystemExit):  # of a task, whose caller gets it too
                self.run_forever()
            beat.cancel()
            self._watch.tick()
        self._left_at = self.clock()
        return None

    def complete(self, action: Callable[[], Awaitable[T]], retries: int = 0) -> T:
        """Run a hook to its end."""
        task = self.spawn(self.insist(action, retries))
        task.add_done_callback(lambda _: self.stop())
        self.run_while(lambda: not task.done())
        result: T
        result, error = task.result()
        if error is not None:
            raise error
        return result

    async def insist(
        self, action: Callable[[], Awaitable[Any]], retries: int
    ) -> tuple[Any, BaseException | None]:
        """The result of an action, or the error of its last attempt."""
        timeout, back_off = self.options.timeout, FIRST_BACK_OFF
        while True:
            # Not `asyncio.timeout`, which waits for ever for a call that ignores its cancellation.
            attempt = self.spawn(_outcome(action))
            try:
                await asyncio.wait([attempt], timeout=timeout)
            finally:
                is_late = attempt.cancel()
            if is_late or attempt.cancelled():
                result, error = None, self._overdue() if is_late else asyncio.CancelledError()
            else:
                result, error = attempt.result()
            if error is None or not retries or isinstance(error, InvalidFilter):
                return result, error
            await asyncio.sleep(back_off * self._random.uniform(0.5, 1))
            retries, back_off = retries - 1, min(2 * back_off, LONGEST_BACK_OFF)

    def _overdue(self) -> DeadlineExceeded:
        return DeadlineExceeded(
            f"A call of {self._name} took more than timeout = {self.options.timeout:g} s. Check "
            "the service, or raise timeout= or retries=."
        )

    def cancel(self, tasks: list[asyncio.Task[Any]]) -> None:
        """Cancel tasks, and give them a moment to clean up."""
        until = self.time() + STALL
        for task in tasks:
            task.cancel()
        self.run_while(lambda: self.time() < until and not all(each.done() for each in tasks))

    def shut_down(self) -> None:
        try:
            self.cancel(list(asyncio.all_tasks(self)))
            self.complete(self.shutdown_asyncgens)
        finally:
            self.close()


async def _outcome(action: Callable[[], Awaitable[Any]]) -> tuple[Any, BaseException | None]:
    try:
        return await action(), None
    except BaseException as error:  # noqa: BLE001 - even SystemExit must not end a broker
        return None, error


LOOP: ContextVar[type[CallLoop]] = ContextVar("loop", default=CallLoop)  # the simulator has its own
