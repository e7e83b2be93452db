"""Upgrades from one process while another one publishes: each event meets the right version."""

import threading
import time
from dataclasses import dataclass
from itertools import dropwhile

import pytest
from processes_for_tests import Programs

import activebroker as ab

KEY = ab.generate_key()
SUPPLIER = """
import threading, time
import numpy as np, pyarrow as pa

@dataclass(frozen=True)
class Numbered:
    n: int
    phase: int

address, rate = sys.argv[1], int(sys.argv[2])
phase = 0

def listen():
    global phase
    for line in sys.stdin:
        with turn:
            phase = int(line)
            say("noted")

turn = threading.Lock()
threading.Thread(target=listen, daemon=True).start()
with ab.connect(address) as fabric, fabric.channel("numbers", Numbered).supplier() as supplier:
    say("ready")
    began, n = time.monotonic(), 0
    while True:
        with turn:
            if phase < 0:
                break
            first, n = n, int((time.monotonic() - began) * rate)
            columns = {"n": np.arange(first, n), "phase": np.full(n - first, phase)}
            supplier.publish_batch(pa.record_batch(columns))
        time.sleep(0.01)
    supplier.flush(acknowledged=True)
    say(n, n / (time.monotonic() - began))
"""


@dataclass(frozen=True)
class Numbered:
    n: int
    phase: int  # 2v: the upgrade to version v has returned; 2v + 1: the next one may have begun


@dataclass(frozen=True)
class Handled:
    n: int
    phase: int
    version: int
    count: int
    migrations: int


class Version(ab.FIFOFilter):
    """The predicate becomes wider twice, and then narrower."""

    output = Handled

    def __init__(self, version):
        self.version, self.most = version, version % 3
        self.count = self.migrations = 0

    def enqueue(self, event):
        each = event.content
        if each.n % 16 <= self.most:
            self.count += 1
            made = Handled(each.n, each.phase, self.version, self.count, self.migrations)
            super().enqueue(event.replace(made))


def migrate(old):
    return old | {"migrations": old["migrations"] + 1}


def wants(version, n):
    return n % 16 <= version % 3


def check(handled, published, upgrades):
    assert [each.count for each in handled] == list(range(1, len(handled) + 1))
    assert {each.version for each in handled} == set(range(upgrades + 1))
    last = Handled(-1, 0, 0, 0, 0)
    for each in handled:
        assert last.n < each.n and last.version <= each.version == each.migrations
        assert each.phase // 2 <= each.version <= (each.phase + 1) // 2
        assert wants(each.version, each.n)
        # What is not there, the version before it did not want up to a point, nor the one after it.
        between = range(last.n + 1, each.n)
        rest = dropwhile(lambda n, old=last.version: not wants(old, n), between)
        assert not any(wants(each.version, n) for n in rest)
        last = each
    assert not any(wants(upgrades, n) for n in range(last.n + 1, published))


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("at", "upgrades", "rate"),
    [
        ("atlanta", 3, 1_000),
        pytest.param("atlanta", 100, 10_000, marks=pytest.mark.slow),
        pytest.param("supplier", 100, 10_000, marks=pytest.mark.slow),
    ],
)
def test_no_event_is_lost_repeated_or_handled_by_the_wrong_version(tmp_path, at, upgrades, rate):
    (scripts := tmp_path / "scripts").mkdir()
    with Programs(scripts, KEY) as programs:
        _, address = programs.broker("atlanta", options=["--data", str(tmp_path / "data")])
        with ab.connect(address, KEY) as consumer, ab.connect(address, KEY) as operator:
            numbers = consumer.channel("numbers", Numbered)
            derived = numbers.derive((Version, 0), at=at, name="handled", keep=True)
            events, handled = derived.subscribe(timeout=60), []
            taking = threading.Thread(target=lambda: handled.extend(e.content for e in events))
            taking.start()
            supplier = programs.run(SUPPLIER, address, str(rate))
            assert supplier.line() == "ready"

            def enter(phase):
                supplier.tell(str(phase))
                assert supplier.line() == "noted"

            def await_version(version):
                while not handled or handled[-1].phase < 2 * version:
                    assert taking.is_alive()
                    time.sleep(0.005)

            for version in range(1, upgrades + 1):
                await_version(version - 1)
                enter(2 * version - 1)
                assert operator.channel("handled").upgrade((Version, version), migrate=migrate)
                enter(2 * version)
            await_version(upgrades)
            enter(-1)
            published, reached = supplier.line().split()
            print(f"{published} events, {float(reached):,.0f} a second")
            numbers.close()
            taking.join()
    check(handled, int(published), upgrades)
