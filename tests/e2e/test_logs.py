"""Logs of channels, at brokers in processes of their own that are killed under load."""

import itertools
import random
import signal
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil
import pytest
from brokers_for_tests import until
from gaps_for_tests import expects_gaps
from processes_for_tests import Program, Programs

import activebroker as ab
from activebroker.core.errors import (
    DeadlineExceeded,
    LogDamaged,
    LogUnavailable,
    MoveFailed,
    NotInLog,
)

PATIENCE = 60.0
SUPPLIERS = ("NYSE", "LSE")


@dataclass(frozen=True)
class Trade:
    n: int


@pytest.fixture
def programs(tmp_path: Path) -> Iterator[Programs]:
    with Programs(tmp_path, ab.generate_key()) as programs:
        yield programs


class Brokers:
    """The directory's broker and that of the log, each of which can be killed and restarted."""

    def __init__(self, programs: Programs) -> None:
        self._programs = programs
        self.hub, self.address = programs.broker("hub")
        self.disk = self._start()

    @property
    def key(self) -> str:
        return self._programs._env["ACTIVEBROKER_KEY"]

    def _start(self) -> Program:
        return self._programs.broker("disk", self.address, replace=True)[0]

    def kill_disk(self) -> None:
        self.disk.kill()
        self.disk = self._start()

    def kill_hub(self) -> None:
        self.hub.kill()
        self.hub, _ = self._programs.broker("hub", listen=self.address)


@pytest.fixture
def pair(programs: Programs) -> Brokers:
    return Brokers(programs)


class Publishing:
    """Each supplier publishes 0, 1, 2… until the block ends; then all of it is acknowledged."""

    def __init__(self, fabric: ab.Fabric, names: tuple[str, ...] = SUPPLIERS) -> None:
        self._channel = fabric.channel("trades", Trade)
        self._counts = dict.fromkeys(names, 0)
        self._more = threading.Condition()
        self._over = threading.Event()
        self._pool = ThreadPoolExecutor(len(names))

    def __enter__(self) -> Publishing:
        self._done = [self._pool.submit(self._publish, name) for name in self._counts]
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        for each in self._done:
            each.result(PATIENCE)
        self._pool.shutdown()

    @property
    def published(self) -> dict[str, list[int]]:
        return {name: list(range(count)) for name, count in self._counts.items()}

    @property
    def total(self) -> int:
        return sum(self._counts.values())

    def wait_for(self, events: int) -> None:
        """Wait until each has published so many more."""
        with self._more:
            goals = {name: count + events for name, count in self._counts.items()}
            assert self._more.wait_for(
                lambda: all(self._counts[name] >= goal for name, goal in goals.items()), PATIENCE
            )

    def _publish(self, name: str) -> None:
        with self._channel.supplier(name) as supplier:
            for n in itertools.count():
                if self._over.wait(0.01 if n % 100 == 0 else 0.0):  # 10,000 a second at most
                    break
                supplier.publish(Trade(n), timeout=PATIENCE)
                with self._more:
                    self._counts[name] = n + 1
                    self._more.notify_all()
            supplier.flush(PATIENCE, acknowledged=True)


def of_each(events: Any) -> dict[str, list[int]]:
    found: dict[str, list[int]] = {}
    for event in events:
        found.setdefault(event.supplier, []).append(event.content.n)
    return found


@pytest.mark.slow
def test_a_log_survives_the_death_of_its_broker_under_load(
    pair: Brokers, tmp_path: Path, pytestconfig: pytest.Config
) -> None:
    """Nothing that was acknowledged is lost, nothing is there twice, and who takes its events
    meanwhile, from the begin or from now on, misses nothing."""
    draw = random.Random(1)
    with ab.connect(pair.address, pair.key, name="user") as fabric:
        trades = fabric.channel("trades", Trade)
        log = trades.log(tmp_path / "trades", at="disk", segment_bytes=1 << 16)
        live = log.subscribe(timeout=PATIENCE)
        with Publishing(fabric) as publishing:
            for _ in range(pytestconfig.getoption("rounds") or 2):
                publishing.wait_for(draw.randrange(1, 2000))
                late = trades.subscribe(since=0, timeout=PATIENCE)
                publishing.wait_for(draw.randrange(1, 200))
                pair.kill_disk()
            publishing.wait_for(500)
        everything, total = publishing.published, publishing.total
        assert of_each(itertools.islice(live, total)) == everything
        assert of_each(itertools.islice(late, total)) == everything
        assert of_each(trades.subscribe(since=0, follow=False, timeout=PATIENCE)) == everything


@pytest.mark.slow
def test_a_log_survives_the_fabric(pair: Brokers, tmp_path: Path) -> None:
    """The directory's broker is killed: the program and the log's broker join again."""
    with ab.connect(pair.address, pair.key, name="user") as fabric:
        trades = fabric.channel("trades", Trade)
        trades.log(tmp_path / "trades", at="disk")
        late = trades.subscribe(since=0, timeout=PATIENCE)
        even = trades.subscribe(since=0, where="n % 2 = 0", timeout=PATIENCE)
        with Publishing(fabric) as publishing:
            for _ in range(2):
                publishing.wait_for(1000)
                pair.kill_hub()
                publishing.wait_for(1000)
        everything, total = publishing.published, publishing.total
        assert of_each(itertools.islice(late, total)) == everything
        assert of_each(trades.subscribe(since=0, follow=False, timeout=PATIENCE)) == everything
        halves = {name: numbers[::2] for name, numbers in everything.items()}
        assert of_each(itertools.islice(even, sum(map(len, halves.values())))) == halves


@pytest.mark.slow
@expects_gaps("consumer_away")
def test_a_name_that_has_outlived_a_fabric_begins_a_new_stream_when_it_is_opened_again(
    pair: Brokers, tmp_path: Path
) -> None:
    with ab.connect(pair.address, pair.key, name="user") as fabric:
        trades = fabric.channel("trades", Trade)
        trades.log(tmp_path / "trades", at="disk")
        live = trades.subscribe(timeout=PATIENCE)
        with trades.supplier("A") as source:
            source.publish(Trade(0))
            source.flush(PATIENCE, acknowledged=True)
            pair.kill_hub()
            fabric.status()  # it waits until this process is back
            source.publish(Trade(1))
        with trades.supplier("A") as source:
            source.publish_batch([Trade(n) for n in range(2, 9)])
            source.flush(PATIENCE, acknowledged=True)
        for events in (trades.subscribe(since=0, follow=False, timeout=PATIENCE), live):
            assert of_each(itertools.islice(events, 9)) == {"A": list(range(9))}


@pytest.mark.slow
def test_a_reader_of_what_there_is_ends_there_though_the_broker_dies(
    pair: Brokers, tmp_path: Path
) -> None:
    with ab.connect(pair.address, pair.key, name="user") as fabric:
        blobs = fabric.channel("blobs", object)
        blobs.log(tmp_path / "blobs", at="disk")
        for number in range(9):
            if number == 8:  # more than the credit of its flow is there
                past = blobs.subscribe(since=0, follow=False, timeout=PATIENCE)
            blobs.publish_once([bytes([number]) * (1 << 20)], supplier="A", number=number)
        pair.kill_disk()
        assert blobs.positions() == range(9)
        assert [event.content[0] for event in past] == list(range(8))


NUMBERED = """
import pyarrow as pa

with ab.connect(sys.argv[1], name="job") as fabric:
    channel, number = fabric.channel("trades"), 0
    while True:
        rows = pa.table({"n": range(number * 20_000, (number + 1) * 20_000)})
        try:
            if channel.publish_once(rows, supplier="job", number=number):
                say(number)
            number += 1
        except ab.ActiveBrokerError:
            pass
"""


@pytest.mark.slow
def test_numbered_batches_are_in_the_log_once_and_whole_whoever_dies(
    programs: Programs, pair: Brokers, tmp_path: Path, pytestconfig: pytest.Config
) -> None:
    """The job begins with its first batch each time."""
    draw = random.Random(1)
    with ab.connect(pair.address, pair.key, name="user") as fabric:
        trades = fabric.channel("trades", Trade)
        trades.log(tmp_path / "trades", at="disk")
        kills = itertools.cycle([lambda: None, pair.kill_disk, pair.kill_hub])
        for kill in itertools.islice(kills, pytestconfig.getoption("rounds") or 1):
            job = programs.run(NUMBERED, pair.address)
            for die in (kill, job.kill):
                last = [int(job.line()) for _ in range(10)][-1]
                time.sleep(draw.uniform(0, 0.02))  # at any point of a batch
                die()
        batches = trades.subscribe(since=0, follow=False, timeout=PATIENCE).batches()
        found = [(len(each), each.columns["n"][0].as_py()) for each in batches]
        assert len(found) > last and found == [(20_000, n * 20_000) for n in range(len(found))]


class Running(ab.FIFOFilter):
    """With state: the count of the events so far."""

    def __init__(self) -> None:
        self.count = 0

    def enqueue(self, event: ab.Event) -> None:
        self.count += 1
        super().enqueue(event.replace(Trade(self.count)))


@pytest.mark.slow
def test_a_filter_that_takes_from_a_log_goes_on_after_the_death_of_the_log(
    pair: Brokers, tmp_path: Path
) -> None:
    with ab.connect(pair.address, pair.key, name="user") as fabric:
        log = fabric.channel("trades", Trade).log(tmp_path / "trades", at="disk")
        counted = log.derive(Running, at="hub").subscribe(timeout=PATIENCE)
        with Publishing(fabric, ("NYSE",)) as publishing:
            for _ in range(2):
                publishing.wait_for(1000)
                pair.kill_disk()
            publishing.wait_for(1000)
        got = of_each(itertools.islice(counted, publishing.total))
        assert got == {"NYSE": list(range(1, publishing.total + 1))}


@pytest.mark.slow
def test_one_who_reads_the_past_holds_up_nobody(pair: Brokers, tmp_path: Path) -> None:
    """It takes nothing for a while, longer than a flow's credit lasts, then all."""
    with ab.connect(pair.address, pair.key, name="user") as fabric:
        blobs = fabric.channel("blobs", object)
        log = blobs.log(tmp_path / "blobs", at="disk")
        lazy = blobs.subscribe(since=0, timeout=PATIENCE)
        swift: list[bytes] = []
        taking = log.subscribe(lambda event: swift.append(event.content))
        sent = [bytes([n]) * (1 << 20) for n in range(30)]
        with blobs.supplier("A") as supplier:
            for each in sent:
                supplier.publish(each)
            supplier.flush(PATIENCE, acknowledged=True)
        assert [event.content for event in itertools.islice(lazy, len(sent))] == sent
        log.close()
        taking.join(PATIENCE)
        assert swift == sent


@pytest.mark.slow
def test_old_events_go_and_who_wants_them_is_told(pair: Brokers, tmp_path: Path) -> None:
    with ab.connect(pair.address, pair.key, name="user") as fabric:
        blobs = fabric.channel("blobs", object)
        blobs.log(tmp_path / "blobs", at="disk", segment_bytes=1 << 20, keep_bytes=4 << 20)
        with blobs.supplier("A") as supplier:
            for n in range(20):
                supplier.publish(bytes([n]) * (1 << 19))
                supplier.flush(PATIENCE, acknowledged=True)
        left = [event.content[0] for event in blobs.subscribe(since=0, follow=False, timeout=5)]
        assert left == list(range(left[0], 20)) and 0 < left[0] < 14
        with pytest.raises(NotInLog, match="from position"):
            list(blobs.subscribe(since=1, follow=False, timeout=5))


@pytest.mark.slow
def test_a_log_stays_where_its_disk_is(pair: Brokers, tmp_path: Path) -> None:
    with ab.connect(pair.address, pair.key, name="user") as fabric:
        trades = fabric.channel("trades", Trade)
        log = trades.log(tmp_path / "trades", at="disk")
        assert trades.log(tmp_path / "trades", at="disk").name == log.name
        with pytest.raises(MoveFailed, match="it stays at 'disk'"):
            log.move("hub")


def failure_of(fabric: ab.Fabric) -> str:
    stages = fabric.status()["nodes"].get("disk", {}).get("stages", ())
    return "".join(each["failure"] for each in stages)


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(psutil, "RLIMIT_FSIZE"), reason="limits another process's files")
def test_a_log_resumes_when_its_disk_has_space_again(pair: Brokers, tmp_path: Path) -> None:
    process, unlimited = psutil.Process(pair.disk.process.pid), psutil.RLIM_INFINITY
    with ab.connect(pair.address, pair.key, name="user") as fabric:
        trades = fabric.channel("trades", Trade)
        trades.log(tmp_path / "trades", at="disk")
        late = trades.subscribe(since=0, timeout=PATIENCE)
        with Publishing(fabric) as publishing:
            publishing.wait_for(1000)
            process.rlimit(psutil.RLIMIT_FSIZE, (1 << 18, unlimited))
            until(lambda: "File too large" in failure_of(fabric), "the disk is full")
            publishing.wait_for(1000)
            process.rlimit(psutil.RLIMIT_FSIZE, (unlimited, unlimited))
        assert of_each(itertools.islice(late, publishing.total)) == publishing.published
        assert len(trades.positions()) == publishing.total


@pytest.mark.slow
@pytest.mark.parametrize("restarted", ["broker", "fabric"])
def test_a_damaged_log_can_be_read_and_resumes_once_it_is_restored(
    pair: Brokers, tmp_path: Path, restarted: str
) -> None:
    with ab.connect(pair.address, pair.key, name="user") as fabric:
        trades = fabric.channel("trades", Trade)
        trades.log(tmp_path / "trades", at="disk", segment_bytes=4096)
        supplier = trades.supplier("A")
        for n in range(50):
            supplier.publish(Trade(n))
            supplier.flush(PATIENCE, acknowledged=True)
        last = max((tmp_path / "trades").glob("*.log"))
        intact = last.read_bytes()
        last.write_bytes(intact[:-20] + bytes([intact[-20] ^ 4]) + intact[-19:])
        pair.kill_disk() if restarted == "broker" else pair.kill_hub()
        until(lambda: last.name in failure_of(fabric), "the damage is reported")
        supplier.publish(Trade(50))
        with pytest.raises(DeadlineExceeded, match=last.name):
            supplier.flush(2, acknowledged=True)
        read = []
        with pytest.raises(LogDamaged, match=last.name):
            read.extend(e.content.n for e in trades.subscribe(since=0, timeout=PATIENCE))
        assert read == list(range(49))
        last.write_bytes(intact)
        supplier.flush(PATIENCE, acknowledged=True)
        assert of_each(trades.subscribe(since=0, follow=False)) == {"A": list(range(51))}


@pytest.mark.slow
@pytest.mark.parametrize("order", ["supplier", "causal"])
def test_a_supplier_is_told_that_a_new_fabric_lacks_its_log(
    pair: Brokers, tmp_path: Path, order: Any
) -> None:
    with ab.connect(pair.address, pair.key) as setup:
        setup.channel("trades", Trade, order=order).log(tmp_path / "trades", at="disk")
    with ab.connect(pair.address, pair.key, name="user") as fabric:
        trades = fabric.channel("trades", Trade, order=order)
        supplier = trades.supplier("A")
        supplier.publish(Trade(0))
        supplier.flush(PATIENCE, acknowledged=True)
        pair.kill_hub()
        fabric.status()
        supplier.publish(Trade(1))
        with pytest.raises(LogUnavailable, match="from sequence number 1 on") as told:
            supplier.flush(PATIENCE, acknowledged=True)
        assert told.value.details == {"log": "trades.log", "first": 1}
        until(lambda: fabric._membership.is_member("disk"), "the log's broker is back")
        log = trades.log(tmp_path / "trades", at="disk")
        with pytest.raises(LogUnavailable):  # the log still lacks that event
            supplier.flush(PATIENCE, acknowledged=True)
        with trades.supplier("B") as other:
            other.publish(Trade(1))
            other.flush(PATIENCE, acknowledged=True)
        assert of_each(trades.subscribe(since=0, follow=False)) == {"A": [0], "B": [1]}
        log.close()
        supplier.flush(PATIENCE, acknowledged=True)


@pytest.mark.slow
@pytest.mark.parametrize("offloaded", [False, True])
def test_the_first_events_of_a_stream_reach_the_log_through_a_restart(
    pair: Brokers, tmp_path: Path, offloaded: bool
) -> None:
    with ab.connect(pair.address, pair.key, name="user") as fabric:
        trades = fabric.channel("trades", Trade)
        trades.log(tmp_path / "trades", at="hub")
        with trades.supplier("A") as supplier:
            if offloaded:
                supplier.offload(to="disk")
            pair.hub.process.send_signal(signal.SIGSTOP)
            supplier.publish_batch([Trade(0), Trade(1)])
            supplier.flush(PATIENCE)
            pair.kill_hub()
            supplier.flush(PATIENCE, acknowledged=True)
        assert of_each(trades.subscribe(since=0, follow=False)) == {"A": [0, 1]}


@pytest.mark.slow
@pytest.mark.parametrize("then", ["returns", "is closed"])
def test_a_restored_log_waits_for_its_broker(pair: Brokers, tmp_path: Path, then: str) -> None:
    with ab.connect(pair.address, pair.key, name="user") as fabric:
        trades = fabric.channel("trades", Trade)
        log = trades.log(tmp_path / "trades", at="disk")
        late, live = trades.subscribe(since=0, timeout=PATIENCE), trades.subscribe(timeout=PATIENCE)
        with trades.supplier("A") as supplier:
            supplier.publish(Trade(0))
            assert next(iter(late)).content == Trade(0)
            pair.disk.kill()
            supplier.publish(Trade(1))
            assert of_each(itertools.islice(live, 2)) == {"A": [0, 1]}
            pair.kill_hub()
            fabric.status()  # it waits until this process is back
            with pytest.raises(DeadlineExceeded, match="'disk', which is away"):
                supplier.flush(1, acknowledged=True)
            pair.kill_disk() if then == "returns" else log.close()
            supplier.flush(PATIENCE, acknowledged=True)
        if then == "returns":
            assert next(iter(late)).content == Trade(1)
        else:
            with pytest.raises(ConnectionError, match="closed while its broker"):
                next(iter(late))
