"""A small device that runs filters, and a real HTTP port."""

import ssl
import threading
import time
from itertools import islice

import pytest
from brokers_for_tests import until
from http_for_tests import KEY, served

import activebroker as ab
from activebroker.core import errors


class Above(ab.FIFOFilter):
    """Counts the readings above a limit, and tells whether it runs as source."""

    parameters, limit, count = ("limit",), 5, 0

    def enqueue(self, event):
        if event.content["level"] > self.limit:
            self.count += 1
            is_source = self.enqueue.__code__.co_filename.startswith("<")
            self.forward({"count": self.count, "at_device": is_source})


class Slow(ab.FIFOFilter):
    count = 0

    def enqueue(self, event):
        if self.enqueue.__code__.co_filename.startswith("<"):
            time.sleep(0.02)
        self.count += 1
        self.forward({"count": self.count})


def taken(subscription, count):
    return [tuple(each.content.values()) for each in islice(subscription, count)]


def why(hub, channel):
    return next(
        each["instead"] for each in hub.status()["channels"] if each["name"] == channel.name
    )


@pytest.fixture
def hub():
    with served() as fabric:
        yield fabric


@pytest.mark.fast
def test_a_filter_follows_its_parameters_and_its_offloads_under_a_token(hub, device_at):
    readings = hub.channel("readings", ab.Json)
    above = readings.derive(Above, at="supplier")
    got, token = above.subscribe(), hub.invite("pumps", role="publish", channels="readings")
    pump = device_at(hub.url, token, run_filters=True).supplier("readings")
    pump.publish_batch({"level": level} for level in (1, 6, 7))
    assert taken(got, 2) == [(1, True), (2, True)]
    assert pump.filters == [above.name] and "1 of them run it" in why(hub, above)
    above.reconfigure(limit=0)
    pump.publish({"level": 1})
    assert taken(got, 1) == [(3, True)]
    pump.offload(to="atlanta")
    pump.publish({"level": 1})
    assert taken(got, 1) == [(4, False)] and not pump.filters
    with pytest.raises(errors.UnknownPlace, match="mars"):
        pump.offload(to="mars")
    pump.offload(to="supplier")
    pump.publish({"level": 1})
    assert taken(got, 1) == [(5, True)] and not above.gaps()


def test_a_filter_at_a_broker_comes_to_the_device_only_when_it_is_moved_there(hub, device_at):
    above = hub.channel("readings", ab.Json).derive(Above, at="atlanta")
    got, token = above.subscribe(), hub.invite("pumps", role="publish", channels="readings")
    pump = device_at(hub.url, token, run_filters=True).supplier("readings")
    pump.publish({"level": 6})
    assert taken(got, 1) == [(1, False)]
    above.move("supplier")
    pump.offload(to="supplier")
    pump.publish({"level": 6})
    assert taken(got, 1) == [(2, True)]


def test_an_answer_from_before_a_move_does_not_end_the_wait_for_the_filter(hub, device_at):
    above = hub.channel("readings", ab.Json).derive(Above, at="atlanta")
    got, pump = above.subscribe(), device_at(hub.url, run_filters=True).supplier("readings")
    connection, loans, is_held = pump._sender.connection, pump._uplink.loans, threading.Event()
    until(lambda: loans.offered is not None, "the first receipt")

    def late(*request, post=connection.post):
        receipt = post(*request)
        if not is_held.is_set():
            is_held.set()
            until(lambda: loans.offered is None, "the call of offload")
        return receipt

    connection.post = late
    pump.publish({"level": 6})
    assert is_held.wait(30)
    above.move("supplier")
    pump.offload(to="supplier")
    assert pump.filters == [above.name]
    pump.publish({"level": 6})
    assert taken(got, 2) == [(1, False), (2, True)]


@pytest.mark.parametrize("subscribes", [True, False])
def test_offload_waits_for_a_filter_that_cannot_be_lent_yet(
    hub, device_at, monkeypatch, subscribes
):
    monkeypatch.setattr("activebroker.device.loans.BUSY_PAUSE", 0.05)
    above = hub.channel("readings", ab.Json).derive(Above, at="supplier")
    if subscribes:
        above.subscribe()
    with monkeypatch.context() as moving:
        moving.setattr("activebroker.directory.placement.loans.borrow", lambda *_: (yield from ()))
        pump = device_at(hub.url, run_filters=True).supplier("readings")
        with pytest.raises(errors.DeadlineExceeded, match="have not moved"):
            pump.offload(to="supplier", timeout=0.5)
    pump.offload(to="supplier")
    assert pump.filters == [above.name]


def test_a_run_without_filters_hands_back_those_of_the_run_before(hub, device_at):
    got = hub.channel("readings", ab.Json).derive(Above, at="supplier").subscribe()
    pump = (device := device_at(hub.url, run_filters=True)).supplier("readings")
    pump.publish({"level": 6})
    pump.flush(acknowledged=True)
    device._spool.sync()
    device._release = lambda *_: None  # as if it were killed
    device.close()
    device_at(hub.url).supplier("readings").publish({"level": 6})
    assert taken(got, 2) == [(1, True), (2, False)]


def test_a_members_filter_stays_at_the_broker(hub, device_at):
    hub.channel("readings", ab.Json)
    token = hub.invite("guest", role=["derive", "subscribe"], channels="readings")
    with ab.connect(hub.address, token) as guest:
        above = guest.channel("readings", ab.Json).derive(Above, at="supplier")
        pump = device_at(hub.url, run_filters=True).supplier("readings")
        got = above.subscribe()
        pump.offload(to="supplier")
        pump.publish({"level": 6})
        assert taken(got, 1) == [(1, False)] and "member" in why(hub, above)


@pytest.mark.slow
def test_a_device_that_cannot_keep_up_offloads_by_itself(hub, device_at):
    got = hub.channel("readings", ab.Json).derive(Slow, at="supplier").subscribe(timeout=60)
    pump = device_at(hub.url, run_filters=True).supplier("readings", offload="auto")
    until(lambda: pump.filters, "the filter is at the device")
    pump.publish_batch({"level": 0} for _ in range(10_000))  # 200 s at the device
    assert taken(got, 10_000) == [(n + 1,) for n in range(10_000)] and not pump.filters


def unverified():
    context = ssl.create_default_context()
    context.check_hostname = False
    return context


@pytest.mark.parametrize(
    ("url", "options"),
    [
        ("http://hub.invalid", {"plain": True, "proxy": ""}),
        ("http://127.0.0.1:1", {"proxy": "http://127.0.0.1:2"}),
        ("https://hub.invalid", {"ca": unverified(), "proxy": ""}),
    ],
)
def test_code_comes_only_over_verified_tls_or_loopback(device_at, tmp_path, url, options):
    with pytest.raises(errors.InvalidOption, match="nobody vouches"):
        device_at(url, run_filters=True, **options)
    assert not list(tmp_path.iterdir())


class Sum(ab.FIFOFilter):
    total = 0

    def enqueue(self, event):
        self.total += event.content["n"]
        self.forward({"total": self.total})


class LenientSum(Sum):
    def enqueue(self, event):
        super().enqueue(event.replace({"n": int(event.content["n"])}))


def test_a_replayed_letter_counts_in_the_state_that_a_device_held(hub, device_at):
    sums = hub.channel("readings", ab.Json).derive(Sum, at="supplier")
    got = sums.subscribe(timeout=60)
    pump = device_at(hub.url, run_filters=True, heartbeat=1).supplier("readings")
    pump.publish_batch({"n": n} for n in (1, "100", 2))
    pump.flush(acknowledged=True)
    sums.upgrade(LenientSum)
    pump.offload(to="supplier")
    assert pump.filters and sums.errors.replay(timeout=60) == 1
    pump.publish({"n": 4})
    assert taken(got, 4) == [(1,), (3,), (103,), (107,)]


def test_parameters_wait_for_a_device_that_has_yet_to_migrate(hub, device_at):
    above = hub.channel("readings", ab.Json).derive(Above, at="supplier")
    device_at(hub.url, run_filters=True).supplier("readings").offload(to="supplier")
    above.upgrade(type("Above", (Above,), {"limit": 7}), migrate=lambda state: state)
    with pytest.raises(errors.InvalidFilter, match="complete its last upgrade"):
        above.reconfigure(limit=0)


def test_a_broker_restarts_with_a_filter_that_a_device_has_displaced(device_at, tmp_path):
    for total in 2, 4:
        with ab.Fabric(["a"], data=tmp_path / "data", http=ab.Http("127.0.0.1:0", key=KEY)) as hub:
            readings = hub.channel("readings", ab.Json)
            got = readings.derive(Sum, name="sums", at="supplier", keep=True).subscribe(timeout=60)
            with readings.supplier("near"), device_at(hub.url, run_filters=True) as device:
                (pump := device.supplier("readings")).publish({"n": 2})
                pump.flush(acknowledged=True)
            assert taken(got, 1) == [(total,)]


def test_status_says_that_devices_may_run_a_pipelines_step(hub, device_at):
    def job(fabric):
        fabric.channel("readings", ab.Json).derive(Above, name="above", at="supplier")

    device_at(hub.url)._open("readings", "pump-7")
    hub.apply(job)
    reason = until(lambda: why(hub, hub.channel("above")), "the device")
    assert "small devices" in reason and "may run it" in reason
