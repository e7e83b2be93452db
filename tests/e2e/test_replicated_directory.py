"""A fabric whose directory is at three brokers outlives any one of them."""

from __future__ import annotations

import itertools
import os
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from statistics import median
from typing import Any

import pytest
from brokers_for_tests import Brokers, OnRay, Plain, leader, until

import activebroker as ab
from activebroker.core.errors import NameTaken, UnknownPlace, Unreachable
from activebroker.fabric import serve

NAMES = "atlanta", "dallas", "houston"


class Count(ab.FIFOFilter):
    def __init__(self) -> None:
        self.count = 0

    def enqueue(self, event: ab.Event) -> None:
        super().enqueue(event.replace((event.content, self.count)))
        self.count += 1


@pytest.fixture(
    params=["plain", pytest.param("ray", marks=[pytest.mark.ray, pytest.mark.xdist_group("ray")])]
)
def three(request: pytest.FixtureRequest, tmp_path: Any) -> Iterator[Brokers]:
    """Each is started again when it dies."""
    if request.param == "plain":
        with closing(Plain(tmp_path, *NAMES, replicated=True)) as plain:
            yield plain
        return
    from ray_deploy import RayFabric

    request.getfixturevalue("ray_cluster")
    with RayFabric(NAMES, replicated=True) as fabric:
        yield OnRay(fabric)


def strike(brokers: Brokers, how: str, fabric: ab.Fabric, channel: ab.Channel) -> float:
    """Strike the leader while a filter moves; returns the seconds until a request is answered."""
    victim = leader(fabric)
    pid, (place,) = (
        brokers.pid(victim),
        (c["at"] for c in fabric.status()["channels"] if c["name"] == channel.name),
    )

    def move() -> None:
        try:
            channel.move(to=next(each for each in NAMES if each not in (place, victim)))
        except (ab.errors.MoveFailed, Unreachable) as error:
            assert victim in str(error)  # the filter was there

    (moving := threading.Thread(target=move)).start()
    os.kill(pid, signal.SIGKILL if how == "kill" else signal.SIGSTOP)
    began = time.monotonic()
    try:
        with pytest.raises(ab.errors.UnknownChannel):
            fabric.story("a question that waits for no other broker")
        away = time.monotonic() - began
        if how == "long freeze":
            until(lambda: victim not in fabric.status()["registrars"], "it is taken for lost")
    finally:
        if how != "kill":
            os.kill(pid, signal.SIGCONT)
    moving.join()
    if how == "kill":
        until(lambda: brokers.pid(victim) != pid, "it is back")
    return away


def outlive(brokers: Brokers, strikes: list[str]) -> list[float]:
    """A filter with a state counts all events of a supplier, each once and in order."""
    with (
        ab.connect(brokers.address, brokers.key, reconnect=False) as consuming,
        ab.connect(brokers.address, brokers.key, reconnect=False, listen=False) as device,
    ):
        numbers = device.channel("numbers", object)
        counted = consuming.channel("numbers").derive(Count, at=leader(consuming))
        came: list[object] = []
        events = counted.subscribe(lambda event: came.append(event.content))
        supplier, enough = numbers.supplier("S"), threading.Event()

        def publish() -> None:
            for first in itertools.takewhile(
                lambda _: not enough.wait(0.02), itertools.count(0, 10)
            ):
                supplier.publish_batch(list(range(first, first + 10)))

        (publishing := threading.Thread(target=publish)).start()
        try:
            away = [strike(brokers, how, consuming, counted) for how in strikes]
        finally:
            enough.set()
            publishing.join()
        until(lambda: len(came) >= supplier.published, "all has come")
        events.close()
        assert came == [(n, n) for n in range(supplier.published)] != []
        with ab.connect(consuming.address or "", brokers.key) as late:
            late.channel("numbers").close()
    return away


@pytest.mark.slow
def test_the_first_broker_dies_and_then_its_successor(three: Brokers) -> None:
    outlive(three, ["kill", "kill"])
    if isinstance(three, OnRay):  # nothing starts this one again
        three.fabric.stop_broker(leader(three.fabric))
        assert len(three.fabric.status()["registrars"]) == 2


def tickets(consistency: Any) -> type[ab.FIFOFilter]:
    class Tickets(ab.FIFOFilter):
        output = object
        taken = ab.Shared(0, consistency)

        def enqueue(self, event: ab.Event) -> None:
            self.taken.update(1)
            super().enqueue(event.replace(self.taken.value))

    return Tickets


@pytest.mark.slow
@pytest.mark.parametrize("at", ["supplier", "home"])
@pytest.mark.parametrize("consistency", ["eventual", "sequential", "lease"])
def test_a_shared_object_outlives_its_home(three: Brokers, consistency: str, at: str) -> None:
    with (
        ab.connect(three.address, three.key, reconnect=False) as north,
        ab.connect(three.address, three.key, reconnect=False) as south,
    ):
        numbers, home = north.channel("numbers", object), leader(north)
        pid = three.pid(home)
        derived = numbers.derive(tickets(consistency), at=home if at == "home" else at)
        suppliers = [numbers.supplier("north"), south.channel("numbers", object).supplier("south")]
        with derived.subscribe(timeout=60) as events:
            got: list[ab.Event] = []
            for round in range(30):
                for supplier in suppliers:
                    supplier.publish_batch(list(range(10)))
                if round == 15:  # some updates have been read, and others are under way
                    got += itertools.islice(events, 200)
                    os.kill(pid, signal.SIGKILL)
            got += itertools.islice(events, 400)
            until(lambda: derived.shared("taken") >= 600, "the next home has all updates")
            numbers.close()
            assert not list(events)
        assert derived.shared("taken") == 600
    for name in ("north", "south"):
        reads = [each.content for each in got if each.supplier == name]
        assert len(reads) == 300 and reads == sorted(reads)
    if consistency == "lease":
        assert sorted(each.content for each in got) == list(range(1, 601))


@pytest.mark.table
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("how", ["kill", "short freeze", "long freeze"])
def test_the_leader_is_struck(three: Brokers, how: str, request: pytest.FixtureRequest) -> None:
    # A fresh filter for each two strikes: more deaths in a minute would put it in quarantine.
    rounds = range(0, request.config.getoption("rounds"), 2)
    away = [each for _ in rounds for each in outlive(three, [how, how])]
    print(f"\n{how}: answers again after {median(away):.2f} s, at worst {max(away):.2f}")


def test_a_broker_is_stopped_only_if_two_others_have_copies() -> None:
    key, listen = ab.generate_key(), "tcp://127.0.0.1:*"
    first = serve("atlanta", listen, key, replicated=True)
    address = str(first.transport.address)
    brokers = [first]
    try:
        with ab.connect(f"tcp://127.0.0.1:9,{address}", key) as fabric:
            assert fabric.status()["registrars"] == ["atlanta"]
            with pytest.raises(UnknownPlace, match="It has the directory"):
                fabric.stop_broker("atlanta")
            brokers.append(serve("passing", listen, key, join_address=address))
            brokers += [
                serve(name, listen, key, join_address=address, replicated=True)
                for name in NAMES[1:]
            ]
            leader(fabric)
            assert fabric.status()["registrars"] == [*NAMES]
            assert "registrar" not in fabric.status()["nodes"]
            assert len(str(fabric.address).split(",")) == 4
            with pytest.raises(NameTaken, match="'registrar'"):
                ab.connect(address, key, name="registrar")
    finally:
        for each in brokers:
            each.stop()
