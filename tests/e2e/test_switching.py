"""A subscription goes from channel to channel at one event."""

import asyncio
import os
import secrets
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

import activebroker as ab
from activebroker import aio
from activebroker.core.errors import Closed, InvalidFilter, InvalidSubscription, SwitchFailed
from activebroker.protocol.orders import BeginSwitch, EndSwitch

pytestmark = pytest.mark.fast


@dataclass(frozen=True)
class Tick:
    n: int
    blob: bytes = b""


@dataclass(frozen=True)
class Counted:
    count: int


class Count(ab.FIFOFilter):
    output = Counted
    count = 0

    def enqueue(self, event: ab.Event) -> None:
        self.count += 1
        super().enqueue(event.replace(Counted(self.count)))


class Twice(ab.FIFOFilter):
    def enqueue(self, event: ab.Event) -> None:
        super().enqueue(event)
        super().enqueue(event)


@pytest.mark.slow
def test_there_and_back_while_events_flow(anywhere: ab.Fabric) -> None:
    ticks = anywhere.channel(f"ticks {secrets.token_hex(4)}", Tick)
    twice = ticks.derive(Twice, at="dallas")
    events, other = ticks.subscribe(timeout=30), ticks.subscribe(timeout=30)
    suppliers, enough = [ticks.supplier(name) for name in "AB"], threading.Event()

    def publish() -> None:
        while not enough.wait(0.0005):
            for each in suppliers:
                each.publish(Tick(each.published))

    publishing = threading.Thread(target=publish)
    publishing.start()
    try:
        cuts = [events.switch(Count, at="atlanta"), events.switch(twice)]
        twice.move(to="atlanta")
        cuts.append(events.switch(ticks))
    finally:
        enough.set()
        publishing.join()
    ticks.close()
    got, undisturbed = list(events), list(other)
    for each in suppliers:
        raw = [Tick(n) for n in range(each.published)]
        one, two, three = (cut[each.name] for cut in cuts)
        assert [event.content for event in got if event.supplier == each.name] == [
            *raw[:one],
            *(Counted(1 + n) for n in range(two - one)),
            *(tick for tick in raw[two:three] for _ in range(2)),
            *raw[three:],
        ]
        assert [event.content for event in undisturbed if event.supplier == each.name] == raw


@pytest.mark.slow
def test_a_broker_on_the_way_is_dead_and_nobody_knows_yet(brokers: Any, joined: ab.Fabric) -> None:
    ticks = joined.channel("ticks", Tick)
    events, clock = ticks.derive(Twice, at="dallas").subscribe(timeout=60), ticks.supplier("A")
    pid = brokers.pid("dallas")
    os.kill(pid, signal.SIGSTOP)
    clock.publish(Tick(0))
    with ThreadPoolExecutor(1) as thread:
        switching = thread.submit(events.switch, ticks, timeout=60)
        switches = joined._membership._runtime._node.orders.switches
        while switches._awaited is None and not switching.done():
            time.sleep(0.005)
        os.kill(pid, signal.SIGKILL)
        assert switching.result() == {"A": 1}
    clock.publish(Tick(1))
    ticks.close()
    assert [event.seq for event in events] == [0, 0, 1]
    brokers.pid("dallas")  # it is back, for other tests


def test_a_consumer_that_is_behind_can_switch(fabric: ab.Fabric) -> None:
    """It takes nothing while it waits, and the marks are after events without credit."""
    ticks = fabric.channel("ticks", Tick)
    events, clock = ticks.derive(Twice, at="atlanta").subscribe(), ticks.supplier("A")
    for n in range(5):
        clock.publish_batch([Tick(n, bytes(1 << 20))])
    clock.flush()
    assert events.switch(ticks) == {"A": 5}
    clock.publish(Tick(5))
    ticks.close()
    assert [event.seq for event in events] == [0, 0, 1, 1, 2, 2, 3, 3, 4, 4, 5]


def test_suppliers_of_before_and_after(fabric: ab.Fabric) -> None:
    ticks = fabric.channel("ticks", Tick)
    events = ticks.derive(Twice, at="atlanta").subscribe()
    with ticks.supplier("A") as before:
        before.publish(Tick(0))
    assert events.switch(Count, name="counted") == {}
    assert events.channel == "counted"
    ticks.supplier("B").publish(Tick(1))
    ticks.close()
    assert [event.content for event in events] == [Tick(0), Tick(0), Counted(1), Counted(2)]


def test_one_that_fails_costs_no_event(fabric: ab.Fabric, tmp_path: Path) -> None:
    def stuck(tick: Tick) -> bool:
        while not (tmp_path / "free").exists():
            time.sleep(0.005)
        return True

    ticks = fabric.channel("ticks", Tick)
    events, clock = ticks.derive(stuck, at="atlanta").subscribe(), ticks.supplier("A")
    clock.publish(Tick(0))
    for to in (ticks, Count):
        with pytest.raises(SwitchFailed, match=r"stays with channel 'ticks.stuck'.*within 0.1 s"):
            events.switch(to, timeout=0.1)
    assert [each["closed"] for each in fabric.status()["channels"]] == [False, False, True]
    clock.publish(Tick(1))
    with ThreadPoolExecutor(1) as thread:  # the old marks come when the new filter is there
        switching = thread.submit(events.switch, Count)
        switches = fabric._membership._runtime._node.orders.switches
        while switches._awaited is None and not switching.done():
            time.sleep(0.005)
        (tmp_path / "free").touch()
        assert switching.result() == {"A": 2}
    clock.publish(Tick(2))
    ticks.close()
    assert [event.content for event in events] == [Tick(0), Tick(1), Counted(1)]


def test_mistakes(fabric: ab.Fabric, tmp_path: Path) -> None:
    ticks = fabric.channel("ticks", Tick)
    events = ticks.subscribe()
    for to, more, says in (
        (fabric.channel("others", Tick), {}, "the same suppliers"),
        (ticks.log(tmp_path, at="atlanta"), {}, "is a log"),
        ("ticks", {}, r"fabric.channel\('ticks'\)"),
        (ticks, {"at": "atlanta"}, "are for a filter"),
        (ticks, {"timeout": None}, "in seconds"),
    ):
        with pytest.raises(InvalidSubscription, match=says):
            events.switch(to, **more)
    with pytest.raises(InvalidFilter):
        events.switch(3)
    events.switch(Count)
    events.close()
    assert not any(each["consumers"] for each in fabric.status()["channels"])
    with pytest.raises(Closed):
        events.switch(ticks)


def test_one_that_nobody_asked_for_costs_the_subscription_alone(fabric: ab.Fabric) -> None:
    ticks = fabric.channel("ticks", Tick)
    events, other = ticks.subscribe(), ticks.subscribe()
    for order in (BeginSwitch(1, events._queue.inlet, 4711), EndSwitch(commit=True)):
        fabric._membership.request(order)  # as a peer that lies might
    ticks.supplier().publish(Tick(0))
    ticks.close()
    assert len(list(other)) == 1
    with pytest.raises(ab.ActiveBrokerError, match="could not deliver"):
        list(events)


def test_in_asyncio() -> None:
    async def main() -> list[object]:
        async with aio.open(ab.Fabric) as fabric:
            ticks = await fabric.channel("ticks", Tick)
            async with ticks.subscribe() as events, ticks.supplier("A") as clock:
                for n, to in enumerate((Count, ticks)):
                    assert await events.switch(to) == {"A": n}
                    await clock.publish(Tick(n))
                await ticks.close()
                return [event.content async for event in events]

    assert asyncio.run(main()) == [Counted(1), Tick(1)]
