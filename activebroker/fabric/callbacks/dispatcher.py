"""Calls a callback with each event of a subscription."""

from __future__ import annotations

import inspect
import logging
import threading
from collections.abc import Callable

from activebroker.core.errors import DeadlineExceeded
from activebroker.events import Batch, Event
from activebroker.fabric.callbacks.signature import unawaited
from activebroker.runtime import EventQueue
from activebroker.runtime.threads.pool import POOL

log = logging.getLogger(__name__)


class CallbackTask:
    """Takes events as they come, on a thread that other callbacks and filters share.

    `timeout` returns how long to wait for the next event; `close` is called when the callback
    raises.

    With many narrow subscriptions most batches are one event, for a callback that has nothing else
    to do. The way through the queue would be a third of its cost, so it is handed over directly.
    """

    def __init__(
        self,
        events: EventQueue,
        callback: Callable[[Event], object],
        timeout: Callable[[], float | None],
        close: Callable[[], None],
    ) -> None:
        self._queue = events
        self._callback = callback
        self._timeout = timeout
        self._close = close
        self._strand = POOL.strand()
        self._due = False
        self._rests = False  # unless a run is due, it has had all events so far
        self._lone: tuple[int, Batch, int] | None = None  # comes before all that is in the queue
        self._thread: int | None = None  # the one in the callback
        self._over = False
        self._ended = threading.Event()
        self._failure: BaseException | None = None
        events.attend, events.called = self._attend, True
        if events.policy.when_slow == "block":
            events.offer = self._offer
        self._attend()

    @property
    def here(self) -> bool:
        """Whether this thread is in the callback."""
        return self._thread == threading.get_ident()

    def join(self, timeout: float | None) -> None:
        """See `Subscription.join`."""
        if not self._ended.wait(timeout):
            channel = self._queue.channel
            if self._queue.ended:
                raise DeadlineExceeded(
                    f"The callback on channel {channel!r} has not finished the events that had "
                    f"arrived within {timeout} s, and continues. Call join() to wait for it."
                )
            raise DeadlineExceeded(f"Channel {channel!r} has not ended within {timeout} s.")
        if self._failure is not None:
            failure, self._failure = self._failure, None
            raise failure

    def _attend(self) -> None:
        # `_run` resets the flag before it looks, so it sees all that came before.
        if not self._due:
            self._due = True
            self._strand.do(self._run)

    def _offer(self, flow: int, batch: Batch, nbytes: int) -> bool:
        # `_run` writes these two in the opposite order, so a run that has begun is never missed.
        if self._due or not self._rests:
            return False
        self._rests, self._lone = False, (flow, batch, nbytes)
        self._strand.do(self._run_lone)
        return True

    def _run(self) -> None:
        self._rests = False
        self._due = False
        self._guard(self._call)

    def _run_lone(self) -> None:
        self._guard(self._call_lone)
        if self._timeout() is None:
            self._rests = not self._over
        else:
            self._attend()  # to wait that long

    def _guard(self, call: Callable[[], bool]) -> None:
        if self._over:
            return
        self._thread = threading.get_ident()
        try:
            self._over = call()
        except BaseException as failure:
            channel = self._queue.channel
            log.exception("the callback on channel %r gets no more events", channel)
            self._failure, self._over = failure, True
            self._close()
        finally:
            self._thread = None
            if self._over:
                self._ended.set()
                self._strand.end()

    def _call_lone(self) -> bool:
        """Call the callback for the event that was offered, if that is still to be done."""
        if self._lone is not None:
            (flow, batch, nbytes), self._lone = self._lone, None
            self._queue.taken(flow, nbytes)
            _, events, unreadable = batch.read()
            if unreadable:
                self._queue.unreadable(batch, unreadable)
            elif (result := self._callback(events[0])) is not None and inspect.isawaitable(result):
                raise unawaited(self._callback, result)
        return False

    def _call(self) -> bool:
        """Call the callback for the events of a batch; return whether the stream has ended."""
        queue, callback, timeout = self._queue, self._callback, self._timeout()
        # Events are built just before their calls. If those of all subscriptions waited as objects,
        # they would grow old together, and the garbage collector would take half of the time.
        fetched = queue.fetch()
        self._call_lone()  # a run that closing has caused may come before the task for it
        while fetched:
            for event in queue.rows:
                if (result := callback(event)) is not None and inspect.isawaitable(result):
                    raise unawaited(callback, result)
            fetched = bool(queue.ahead) and queue.fetch()
        if queue.release() and timeout is None:
            self._rests = True
            return False
        if not queue.wait(timeout):
            return True
        self._attend()  # after other tasks of this thread
        return False
