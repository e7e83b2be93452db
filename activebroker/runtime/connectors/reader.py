"""The thread of a source: reads what is wanted, publishes it, and commits what is acknowledged.

A source that is exactly once keeps each partition's stream, and its records' own numbers, from one
start to the next. What it reads again after a crash is thus dropped by whoever has had it.
"""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from activebroker.core.errors import ActiveBrokerError, Closed, ConnectorFailed
from activebroker.core.names import fitted
from activebroker.events import EventType
from activebroker.io import Context, Records, Source, Url
from activebroker.io.schemes import source_at
from activebroker.matching import EVERYTHING
from activebroker.node.inputs import SourceDriven
from activebroker.protocol.requests import CloseSupplier, OpenSupplier
from activebroker.protocol.sources import NEW, Cursor, StartSource
from activebroker.runtime.connectors.committer import PATIENCE, Committer, Host
from activebroker.runtime.connectors.instances import OWN, unpack
from activebroker.runtime.connectors.monitor import Monitor, is_final
from activebroker.runtime.connectors.parsing import Numbered, predicate_of
from activebroker.runtime.connectors.partition import Demand, Offer, Partition, covers
from predicate_extract import TRUE, Predicate

READ = 0.05  # seconds that a source may wait for records: a new subscriber waits as long
LOOK = 0.25  # seconds between looks at the clock
STOPPING = 8.0  # seconds that a source that stops waits for acknowledgements


class _Interrupted(BaseException):
    """The reader is to stop. Connectors that catch Exception do not catch this."""


class _Refused(Exception):
    """The fabric has not taken, or not acknowledged, what was read; its cause says why."""


class _Outdated(Exception):
    """The source has left out records that are wanted now."""


class Reader:
    def __init__(self, order: StartSource, host: Host, key: bytes) -> None:
        self.partitions: dict[str, Partition] = {}
        self.thread = threading.Thread(target=self._run, name="activebroker source", daemon=True)
        self._order, self._name = order, order.spec.name
        self._host = host
        self._key = key, host.name, self._name
        self._awake = threading.Event()
        self._monitor = Monitor(order.spec, host.post, order.run)
        self._committer = Committer(order, host, self._awake.set)
        self._source: Source | None = None
        self._is_open = False
        self._listed: Iterable[str] = ()
        self._ended: set[str] = set()  # partitions that stay closed until they have records
        self._demand: Demand = frozenset()
        self._predicate: Predicate = TRUE
        self._applied: Demand | None = None  # the source has been told
        self._is_stale = True  # `_demand` is
        self._asks: deque[int] = deque()  # the numbers of `AwaitDemand`
        self._stops: deque[int] = deque()  # and of `StopSource`
        self._stop_at = math.inf  # it reads no more if this is finite, and ends then
        self._is_stopping = self._ends = self._is_over = False

    # --- for the node's thread ----------------------------------------------------------------

    def await_demand(self, number: int) -> None:
        applied, demand = self._applied, self._wanted()
        if self._monitor.activity.state == "retrying" or (applied and covers(applied, demand)):
            self._host.post(SourceDriven(number))
        else:
            self._queue(self._asks, number)

    def stop(self, number: int, ends: bool) -> None:
        self._ends, self._stop_at = ends, time.monotonic() + STOPPING
        self._queue(self._stops, number)

    def abort(self) -> None:
        """The node has ended."""
        self._stop_at = 0.0
        self._awake.set()

    def _queue(self, numbers: deque[int], number: int) -> None:
        numbers.append(number)
        self._awake.set()
        if self._is_over:  # its thread sets that, and then empties the queue
            self._answer(numbers)

    def _changed(self, demand: bool) -> None:
        self._is_stale |= demand
        self._awake.set()

    # --- the thread ---------------------------------------------------------------------------

    def _run(self) -> None:
        self._monitor.works("starting", guarantee=self._order.spec.guarantee)
        try:
            with suppress(_Interrupted):
                self._until_done()
            self._is_stopping = True
            with suppress(_Interrupted, Exception):  # the next start repeats what is not committed
                self._stop()
        finally:
            self._shut()
            self._drop_partitions()
            self._monitor.end()
            self._is_over = True
            self._answer(self._asks)
            self._answer(self._stops)

    def _until_done(self) -> None:
        """Read until the source has finished or failed, and store that."""
        wait = 0.0
        while True:
            try:
                self._sleep(wait)
                self._session()
                return
            except _Outdated:
                wait = 0.0
            except _Refused as refusal:
                wait = self._recover(refusal)
            except Exception as error:  # noqa: BLE001 - whatever the other system does
                wait = self._monitor.failed(error, self._source, final=False)
            self._shut()

    def _session(self) -> None:
        try:
            self._open()
            self._read()
            self._commit()
            self._end([] if self._order.keep else list(self.partitions))
            outcome = replace(self._monitor.activity, state="finished", error="", cause="")
        except Exception as error:
            if not is_final(error):
                raise
            self._shut()
            outcome = self._monitor.outcome(error, self._source)
        self._commit()
        self._shut()
        self._await_all(self._close(name) for name in list(self.partitions))
        self._committer.store({}, outcome)
        self._until(lambda: self._committer.rests)

    def _recover(self, refusal: _Refused) -> float:
        """Go back to what is committed. Returns the seconds to wait."""
        error = refusal.__cause__
        assert isinstance(error, ActiveBrokerError)
        self._drop_partitions()
        unsure = self._committer.abandon()
        if unsure is not None and isinstance(error, Closed):
            self._stop_at = 0.0  # the directory has given it up
            raise _Interrupted
        if unsure is None:
            self._committer.store({})  # to hear whether it has
        else:
            self._committer.resend(unsure)
        return 0.0 if isinstance(error, Closed) else self._monitor.failed(error, None, final=False)

    def _stop(self) -> None:
        if self.partitions:
            self._commit()
            if self._ends and self._is_open and self._source is not None:
                with suppress(Exception):  # its server is away, and lets the session expire
                    self._source.remove()
            self._end(list(self.partitions) if self._ends else [])
            self._await_all(self._close(name) for name in list(self.partitions))

    def _open(self) -> None:
        if self._source is None:
            self._make()
        assert self._source is not None
        self._until(lambda: self._committer.rests or bool(self.partitions))
        ending = [name for name, each in self._committer.cursors.items() if each.ending]
        self._supply(ending)
        self._end(ending)
        cursors = self._committer.cursors | {n: each.cursor for n, each in self.partitions.items()}
        stored = {name: each.position for name, each in cursors.items() if each.position}
        self._committer.reopened()
        self._is_open, self._applied, self._listed = True, None, ()
        self._is_stale = True
        context = Context(self._name, self._order.spec.id, self._type)
        self._source.open(context, {n: msgspec.msgpack.decode(p) for n, p in stored.items()})

    def _make(self) -> None:
        cls, given = unpack(self._order.spec)
        if cls is not None:
            self._host.registry.register(EventType.of(cls))
        self._type = self._host.registry.resolve(self._order.type)
        if (given := given or OWN.get(self._key)) is None:
            raise ConnectorFailed("Its program has to add it again.")
        self._source = source_at(given) if isinstance(given, Url) else given

    def _shut(self) -> None:
        if self._is_open:
            self._is_open, self._applied = False, None
            self._monitor.close(self._source)

    # --- reading ------------------------------------------------------------------------------

    def _read(self) -> None:
        """Returns when the source has ended."""
        source = self._source
        assert source is not None
        while True:
            if (listed := tuple(source.partitions())) != self._listed:
                self._listed, self._ended = listed, self._ended.intersection(listed)
                self._supply(each for each in listed if each not in self._ended)
            self._apply()
            self._attend()
            if self.partitions and not self._demand:
                self._monitor.works("waiting")
                self._pause()
                continue
            if self._monitor.activity.state != "retrying":  # else the first read shows that
                self._monitor.works("running")
            demand, found = self._demand, source.read(READ)
            self._monitor.works("running")
            if found is None:
                return
            for records in found:
                self._publish(records, demand)

    def _wanted(self) -> Demand:
        return frozenset().union(*(each.demand for each in list(self.partitions.values())))

    def _apply(self) -> None:
        """Tell the source what is wanted now."""
        assert self._source is not None
        asked = len(self._asks)
        is_known = bool(self.partitions) or self._applied is None
        if is_known and (self._is_stale or not self._demand):  # a hold may have run out
            self._is_stale = False
            demand = self._wanted() if self.partitions else frozenset([EVERYTHING])
            if demand != self._demand or self._applied is None:
                self._demand, self._predicate = demand, predicate_of(demand, self._type)
        if self._applied != self._demand:
            self._applied = None
            self._source.want(self._predicate)
            self._applied = self._demand
            self._monitor.set(predicate=str(self._predicate), guarantee=self._source.guarantee)
        self._answer(self._asks, asked)

    def _publish(self, records: Records, read_for: Demand) -> None:
        name = records.partition
        if name not in self.partitions:
            self._supply([name])
        partition = self.partitions[name]
        cursor, repeats = partition.cursor, partition.cursor.stream is not None
        numbered = Numbered.of(records, partition.supplier, cursor.seq, repeats)
        position = b"" if records.position is None else msgspec.msgpack.encode(records.position)
        while True:
            self._until(lambda: bool(self._demand and partition.demand), "waiting", partition)
            if repeats and not records.complete and not covers(read_for, self._demand):
                raise _Outdated
            demand, decoded = self._demand, records.block.decode(self._type, self._predicate)
            partition.offer(Offer(numbered.batch(decoded, self._type), numbered.after, demand))
            try:
                self._until(lambda: partition.offered is None, "running", partition)
            finally:  # what the node has taken counts, whatever has happened meanwhile
                partition.withdraw()
                if partition.accepted:
                    partition.cursor = replace(cursor, position=position, seq=numbered.after)
                    self._committer.published(name, partition, records.position, records.urgent)
                    letters = partial(numbered.letter, decoded, self._name)
                    self._committer.bad(len(decoded.bad), letters)
                    partition.lag = records.lag
                    self._count(records, decoded.read, len(decoded.rows), len(decoded.bad))
            if partition.accepted:
                break
        if records.last and not (position and self._order.keep):
            self._commit()
            self._end([name])

    def _count(self, records: Records, read: int, parsed: int, failed: int) -> None:
        so_far = self._monitor.activity
        lags = [each.lag for each in self.partitions.values() if each.lag is not None]
        self._monitor.set(
            read=so_far.read + read,
            parsed=so_far.parsed + parsed + failed,
            failed=so_far.failed + failed,
            lag=sum(lags) if lags else None,
            progress=so_far.progress if records.progress is None else records.progress,
        )

    # --- suppliers ----------------------------------------------------------------------------

    def _supply(self, names: Iterable[str]) -> None:
        """Open the suppliers of partitions that have none."""
        assert self._source is not None
        cursors, order, host = self._committer.cursors, self._order, self._host
        new = {name: cursors.get(name, Cursor()) for name in names if name not in self.partitions}
        repeats = self._source.guarantee == "exactly once"
        if repeats and (begun := [name for name, each in new.items() if each.stream is None]):
            self._commit({name: Cursor(new[name].position, NEW) for name in begun})
        for name, cursor in new.items():
            cursor = cursors[name] if repeats or cursor.ending else Cursor(cursor.position)
            supplier = fitted(f"{self._name}/{name}") if name else self._name
            partition = Partition(order.channel, supplier, self._type, cursor, self._changed)
            seq = None if cursor.stream is None else cursor.seq
            body = OpenSupplier(order.channel, supplier, host.name, cursor.stream, False, True, seq)
            opened = host.ask(body, PATIENCE)
            opened.add_done_callback(partial(self._attach, partition))
            self.partitions[name] = partition
            self._await_all([opened], applies=False)
            self._until(lambda: partition.seen, partition=partition, applies=False)  # noqa: B023
            self._monitor.set(partitions=len(self.partitions))

    def _attach(self, partition: Partition, opened: Future[int]) -> None:
        if opened.exception() is None:
            self._host.publish_to(opened.result(), partition)

    def _end(self, names: list[str]) -> None:
        """End the streams of partitions, all of whose records are committed."""
        if not names:
            return
        ended = {name: self.partitions[name] for name in names}
        # First: records that a later start finds must not take the number of that end.
        numbered = {n: e.cursor for n, e in ended.items() if e.cursor.stream is not None}
        self._commit({name: replace(each, ending=True) for name, each in numbered.items()})
        for partition in ended.values():
            partition.keep = False
        self._await_all(self._close(name) for name in names)
        self._await_all(map(self._host.ask_sync, ended.values()))
        positions = {name: each.cursor.position for name, each in ended.items()}
        self._commit({name: Cursor(at) if at else None for name, at in positions.items()})
        self._ended.update(names if self._is_open else ())

    def _close(self, name: str) -> Future[Any]:
        partition, self._is_stale = self.partitions.pop(name), True
        closing = CloseSupplier(partition.channel, partition.supplier, partition.keep)
        return self._host.ask(closing, PATIENCE)

    def _drop_partitions(self) -> None:
        for name, partition in list(self.partitions.items()):
            if partition.error is None:  # else its name may be another reader's by now
                self._close(name)
        self.partitions = {}

    # --- waiting ------------------------------------------------------------------------------

    def _commit(self, cursors: dict[str, Cursor | None] | None = None) -> None:
        """Wait until all that was published is committed, and these."""
        if cursors or not self._committer.rests:
            self._committer.store(cursors or {})
            self._until(lambda: self._committer.rests, applies=bool(self._applied))

    def _await_all(self, futures: Iterable[Future[Any]], applies: bool = True) -> None:
        for future in list(futures):
            future.add_done_callback(lambda _: self._awake.set())
            self._until(future.done, applies=applies)
            with _of_the_fabric():
                future.result()

    def _sleep(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while (left := end - time.monotonic()) > 0:
            self._answer(self._asks)
            self._attend()
            self._pause(left)

    def _until(
        self,
        done: Callable[[], bool],
        state: str = "",
        partition: Partition | None = None,
        applies: bool = True,
    ) -> None:
        """Wait for something, perhaps of a partition, and do all else meanwhile."""
        while True:
            if applies and self._applied is not None and not self._is_stopping:
                self._apply()
            self._attend()
            if done():
                return
            if partition is not None and partition.error is not None:
                raise _Refused from partition.error
            if state:
                self._monitor.works(state)
            self._pause()

    def _attend(self) -> None:
        stops = self._stop_at < (time.monotonic() if self._is_stopping else math.inf)
        if stops or self._host.orphaned:
            raise _Interrupted
        with _of_the_fabric():
            positions = self._committer.step()
        if positions and self._is_open and self._source is not None:
            self._source.commit(positions)

    def _pause(self, most: float = LOOK) -> None:
        self._awake.wait(min(most, LOOK))
        self._awake.clear()

    def _answer(self, numbers: deque[int], count: int | None = None) -> None:
        with suppress(IndexError):
            for _ in range(len(numbers) if count is None else count):
                self._host.post(SourceDriven(numbers.popleft()))


@contextmanager
def _of_the_fabric() -> Iterator[None]:
    try:
        yield
    except ActiveBrokerError as error:
        raise _Refused from error
