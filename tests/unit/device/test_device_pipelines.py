"""The steps of a pipeline at a small device, through a real HTTP port."""

import time
from dataclasses import dataclass
from itertools import islice
from threading import Event, Thread

import pytest
from brokers_for_tests import until
from http_for_tests import served

import activebroker as ab
from activebroker.core import errors
from activebroker.windows import Aggregate, Count, Max, Mean, Tumbling


@pytest.fixture
def hub():
    with served() as fabric:
        yield fabric


@dataclass
class Reading:
    at: int
    fahrenheit: float
    site: str = "oslo"


@dataclass
class Celsius:
    at: int
    site: str
    celsius: float


def converted(reading: Reading) -> Celsius:
    return Celsius(reading.at, reading.site, (reading.fahrenheit - 32) / 2)


def plant(at):
    def plant(fabric):
        celsius = fabric.channel("readings", Reading).map(converted, name="celsius", at=at)
        options = {"n": Count(), "mean": Mean("celsius"), "top": Max("celsius")}
        minutes = Aggregate(Tumbling(60), key="site", time="at", partial=True, **options)
        celsius.derive(minutes, name="minutes", at="atlanta")

    return plant


def at_devices(hub):
    return {each["name"]: each.get("at_devices", 0) for each in hub.status()["channels"]}


def uploaded(device_at, at, monkeypatch):
    """Return the windows of two minutes, and the bytes of the device's uploads."""
    with served() as hub:
        hub.apply(plant(at))
        got, sizes = hub.channel("minutes").subscribe(timeout=60), []
        device = device_at(hub.url, name=at, run_filters=True, interval=5)
        pump = device.supplier("readings")
        pump.offload(to="supplier")
        connection = pump._sender.connection

        def counted(body, *rest, post=connection.post):
            sizes.append(len(body))
            return post(body, *rest)

        monkeypatch.setattr(connection, "post", counted)
        pump.publish_batch({"at": n // 50, "fahrenheit": n % 90} for n in range(6001))
        windows = [each.content for each in islice(got, 2)]
        assert at_devices(hub)["celsius"] == len(pump.filters) / 2 == (at == "supplier")
        device.close()
    return [(each.start, each.n, each.mean, each.top) for each in windows], sum(sizes)


@pytest.mark.slow
def test_a_map_and_a_window_at_the_device_send_a_twentieth(device_at, monkeypatch):
    (lent, few), (plain, many) = (
        uploaded(device_at, e, monkeypatch) for e in ("supplier", "atlanta")
    )
    assert lent == plain and 20 * few < many


class Numbered(ab.FIFOFilter):
    count = 0

    def enqueue(self, event):
        self.count += 1
        self.forward(event.content | {"count": self.count})


def marker(mark):
    return lambda reading: reading | {"marks": reading["marks"] + mark}


def line(first="a", between="", last="z"):
    def line(fabric):
        step = fabric.channel("readings", ab.Json).map(marker(first), name="first", at="supplier")
        if between:
            step = step.map(marker(between), name="between", at="supplier")
        step = step.derive(Numbered, name="numbered", at="supplier")
        step.map(marker(last), name="last", at="atlanta")

    return line


@pytest.mark.slow
def test_each_event_meets_the_steps_of_one_revision(hub, device_at):
    hub.apply(line())
    got = hub.channel("last").subscribe(timeout=60)
    pump = device_at(hub.url, run_filters=True).supplier("readings")
    is_done, published, seen = Event(), [], []

    def publish():
        while not is_done.wait(0.002):
            pump.publish({"n": len(published), "marks": ""})
            published.append(None)

    def await_chain(marks, *steps):
        until(lambda: pump.filters == sorted(steps), f"the device runs {steps}")
        end = len(published) + 20
        seen.extend(each.content for each in islice(got, end - len(seen)))
        assert seen[-1]["marks"] == marks

    (thread := Thread(target=publish)).start()
    try:
        await_chain("az", "first", "numbered")
        hub.apply(line("b"))
        await_chain("bz", "first", "numbered")
        hub.apply(line("c", last="y"))
        await_chain("cy", "first", "numbered")
        hub.apply(line("d", "m", "x"))
        await_chain("dmx", "first", "between", "numbered")
        hub.rollback("line")
        await_chain("cy", "first", "numbered")
    finally:
        is_done.set()
        thread.join()
    assert [(each["n"], each["count"]) for each in seen] == [(n, n + 1) for n in range(len(seen))]
    assert {each["marks"] for each in seen} == {"az", "bz", "cy", "dmx"}


@pytest.mark.slow
def test_a_revision_of_several_steps_waits_for_an_idle_device(hub, device_at):
    hub.apply(line())
    got = hub.channel("last").subscribe(timeout=60)
    pump = device_at(hub.url, run_filters=True).supplier("readings")
    pump.offload(to="supplier")
    with pytest.raises(errors.ActiveBrokerError, match="Device 'pump-7' runs"):
        hub.apply(line("b", last="y"), timeout=0.3)
    pump.publish({"marks": ""})
    assert next(iter(got)).content["marks"] == "az"
    hub.apply(line("b", last="y"))
    pump.publish({"marks": ""})
    assert next(iter(got)).content == {"marks": "by", "count": 2}


@pytest.mark.slow
def test_a_switch_to_a_step_within_a_chain_misses_no_result(hub, device_at):
    hub.apply(line())
    hub.channel("last").subscribe()
    got = hub.channel("readings").subscribe(timeout=60)
    pump = device_at(hub.url, run_filters=True, heartbeat=1).supplier("readings")
    pump.offload(to="supplier")
    got.switch(hub.channel("first"))
    assert at_devices(hub)["numbered"] == 0
    pump.publish({"marks": ""})
    assert next(iter(got)).content == {"marks": "a"}


def slow(reading):
    if slow.__code__.co_filename.startswith("<"):
        time.sleep(0.02)
    return reading


@pytest.mark.slow
def test_a_device_that_is_too_slow_hands_an_automatic_chain_back(hub, device_at, monkeypatch):
    always = property(lambda self: True, lambda self, value: None)
    monkeypatch.setattr("activebroker.directory.topology.derivation.Placement.is_automatic", always)
    got = hub.channel("readings", ab.Json).map(slow, at="supplier").subscribe(timeout=60)
    busy, idle = (device_at(hub.url, name=e, run_filters=True).supplier("readings") for e in "ab")
    until(lambda: busy.filters and idle.filters, "the map is at the devices")
    busy.publish_batch({"n": n} for n in range(10_000))  # 200 s at the device
    assert [each.content["n"] for each in islice(got, 10_000)] == [*range(10_000)]
    assert idle.filters and not busy.filters
