"""A small device and a real HTTP port."""

import os
import socket
import socketserver
import subprocess
import threading
import time
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import islice
from shutil import copyfile, which

import pytest
from brokers_for_tests import until
from gaps_for_tests import expects_gaps
from http_for_tests import KEY, client, embedded, served
from ports_for_tests import free_address

import activebroker as ab
from activebroker.core import errors
from activebroker.device import Device

pytestmark = pytest.mark.fast


@dataclass(frozen=True)
class Quote:
    name: str
    price: float
    note: str = ""


class MySubscription(ab.FIFOFilter):
    def enqueue(self, event):
        s = event.content
        if s.name == "IBM":  # noqa: SIM114 - as in the paper
            super().enqueue(event)
        elif s.price > 100:
            super().enqueue(event)


def taken(subscription, count):
    return [each.content for each in islice(subscription, count)]


def devices_of(hub):
    return [row for channel in hub.status()["channels"] for row in channel["devices"]]


def nowhere():
    return free_address("http://")


def test_the_papers_filter_gets_its_events_and_the_others_stay_at_the_device(hub, device_at):
    got = hub.channel("quotes", Quote).derive(MySubscription).subscribe(timeout=20)
    nyse = device_at(hub.url).supplier("quotes")
    nyse.flush(acknowledged=True)
    nyse.publish({"name": "DEC", "price": 101})
    nyse.flush(acknowledged=True)
    nyse.publish_batch([*[Quote("DEC", 5.0)] * 100, Quote("IBM", 5.0)])
    nyse.close()
    first, second = islice(got, 2)
    assert (first.content, second.content) == (Quote("DEC", 101.0), Quote("IBM", 5.0))
    assert (second.supplier, second.seq) == ("pump-7", 101)
    assert abs(second.time - time.time_ns()) < 60e9
    row = devices_of(hub)[0]
    assert row["absent_since"] and row["backlog"] == 0 and row["saved"] > 100 * 30


def test_only_wanted_fields_leave_until_a_subscriber_wants_more(hub, device_at):
    readings = hub.channel("readings", ab.Json)
    narrow = readings.subscribe(where="celsius > 90", fields=["celsius"], timeout=20)
    pump = device_at(hub.url, interval=60).supplier("readings")
    for celsius in 95, 96:
        pump.publish({"celsius": celsius, "trace": "x" * 1000})
        pump.flush(acknowledged=True)
    assert taken(narrow, 2) == [{"celsius": 95}, {"celsius": 96}]
    assert pump._lane.state.saved > 1000
    wide = readings.subscribe(timeout=20)
    pump.publish_batch(events := [{"celsius": 1, "trace": "a"}, {"celsius": 99, "trace": "b"}])
    assert taken(wide, 2) == events and taken(narrow, 1) == [{"celsius": 99}]


class Counts(ab.FIFOFilter):
    output, count = object, 0

    def enqueue(self, event):
        self.count += 1
        self.forward((event.content.name, self.count))


def test_a_running_filter_leaves_its_suppliers_with_its_state(hub, device_at):
    got = (quotes := hub.channel("quotes", Quote)).derive(Counts).subscribe(timeout=20)
    with quotes.supplier("own") as own:
        own.publish(Quote("A", 1.0))
        assert taken(got, 1) == [("A", 1)]
        nyse = device_at(hub.url).supplier("quotes")
        for _ in range(2):
            nyse.publish(Quote("B", 1.0))
            nyse.flush(acknowledged=True)
        own.publish(Quote("A", 1.0))
        assert taken(got, 3) == [("B", 1), ("B", 2), ("A", 2)]


def test_a_typed_subscriber_gets_only_its_fields(hub, device_at):
    got = hub.channel("quotes", Quote).subscribe(fields=["price"], timeout=20)
    nyse = device_at(hub.url).supplier("quotes")
    for price in 1, 2:
        nyse.publish(Quote("A", price, "x" * 1000))
        nyse.flush(acknowledged=True)
    assert [each.price for each in taken(got, 2)] == [1.0, 2.0]
    assert nyse._lane.state.saved > 1000


def test_a_device_does_not_close_a_supplier_that_has_its_name(hub, device_at):
    with hub.channel("readings", ab.Json).supplier("pump-7") as own:
        pump = device_at(hub.url).supplier("readings")
        until(lambda: isinstance(pump.error, errors.NameTaken), "the refusal")
        hub.status()
        own.publish({"n": 1})
        own.flush()


def test_a_backlog_waits_for_a_broker_then_for_a_subscriber_and_for_the_next_run(hub, device_at):
    readings = hub.channel("readings", ab.Json)
    with device_at(nowhere()) as device:
        (pump := device.supplier("readings")).publish({"n": 0})
        with pytest.raises(errors.DeadlineExceeded, match="cannot be reached"):
            pump.flush(0.1, acknowledged=True)
    pump = device_at([nowhere(), hub.url]).supplier("readings")
    pump.publish({"n": 1})
    with pytest.raises(errors.DeadlineExceeded):
        pump.flush(0.3, acknowledged=True)
    assert pump.backlog == pump.published == 2
    assert taken(readings.subscribe(timeout=20), 2) == [{"n": 0}, {"n": 1}]
    pump.flush(acknowledged=True)
    assert pump.backlog == 0


@expects_gaps("event_refused")
def test_a_refused_record_costs_only_itself(device_at):
    with embedded(max_body=4096) as hub:
        got = (quotes := hub.channel("quotes", Quote)).subscribe(timeout=20)
        nyse = device_at(hub.url).supplier("quotes")
        bad, large = {"name": "B", "price": "high"}, Quote("C", 3.0, os.urandom(5000).hex())
        nyse.publish_batch([Quote("A", 1.0), bad, large, Quote("D", 4.0)])
        with pytest.raises(errors.EventRefused, match="refused 2 events"):
            nyse.flush(acknowledged=True)
        nyse.flush(acknowledged=True)
        assert [each.name for each in taken(got, 2)] == ["A", "D"]
        one, other = nyse.refused
        assert (one.seq, one.content, other.seq) == (1, bad, 2)
        assert "price" in one.reason and "4,096 bytes" in other.reason
        assert {each.cause for each in quotes.gaps()} == {"event_refused"}


def nested(depth):
    return {"a": nested(depth - 1)} if depth else 1


@pytest.mark.parametrize(
    "content",
    [[1], "text", {"x": float("nan")}, {"x": b"bytes"}, {"x": "\ud800"}, nested(101)],
    ids=["list", "string", "nan", "bytes", "surrogate", "deep"],
)
def test_what_json_cannot_hold_is_refused_with_its_batch(device_at, content):
    pump = device_at(nowhere()).supplier("readings")
    with pytest.raises(errors.EventRefused):
        pump.publish_batch([{"fine": datetime.now(UTC)}, content])
    assert pump.published == 0


def test_a_full_spool_blocks_until_a_broker_takes_its_events(hub, device_at):
    readings = hub.channel("readings", ab.Json)
    pump = device_at(hub.url, max_bytes=200).supplier("readings")
    with pytest.raises(errors.DeadlineExceeded, match="is full"):
        for n in range(9):
            pump.publish({"n": n}, timeout=0.05)
    got = readings.subscribe(timeout=20)
    for n in range(pump.published, 30):
        pump.publish({"n": n})
    assert taken(got, 30) == [{"n": n} for n in range(30)]


def test_a_full_spool_may_drop_its_oldest_events_as_a_gap(hub, device_at):
    options, gaps = {"max_bytes": 200, "when_full": "drop_oldest"}, []
    with device_at(nowhere(), **options) as device:
        pump = device.supplier("readings")
        for n in range(10):
            pump.publish({"n": n})
        assert (pump.dropped, pump.backlog) == (5, 5)
    got = hub.channel("readings", ab.Json).subscribe(timeout=20, on_gap=gaps.append)
    device_at(hub.url, **options)  # it sends the backlog of a supplier that it does not open
    assert taken(got, 5) == [{"n": n} for n in range(5, 10)]
    assert [(e.cause, e.first, e.last) for e in gaps] == [("spool_full", 0, 4)]


def test_a_revoked_token_is_an_error_and_its_events_wait_for_the_next(device_at):
    with served() as hub:
        got = hub.channel("readings", ab.Json).subscribe(timeout=20)
        with device_at(hub.url, hub.invite("pumps", role="publish", channels="readings")) as device:
            (pump := device.supplier("readings")).publish({"n": 0})
            pump.flush(acknowledged=True)
            with pytest.raises(errors.ActiveBrokerError):
                (other := device.supplier("secrets")).flush(0.2, acknowledged=True)
                other.close()
            hub.revoke("pumps")
            pump.publish({"n": 1})
            with pytest.raises(errors.AccessDenied, match="stay in the spool") as refusal:
                pump.flush(acknowledged=True)
            assert refusal.value.cause == "revoked"
        device_at(hub.url, hub.invite("pumps", role="publish", channels="readings"))
        assert taken(got, 2) == [{"n": 0}, {"n": 1}]


def test_a_name_belongs_to_one_spool_at_a_time(hub, device_at):
    got = hub.channel("readings", ab.Json).subscribe(timeout=20)
    first = device_at(hub.url).supplier("readings")
    first.flush(acknowledged=True)
    second = device_at(hub.url, spool="other.db").supplier("readings")
    second.publish({"from": "second"})
    until(lambda: isinstance(second.error, errors.NameTaken), "the refusal")
    first.publish({"from": "first"})
    first.close()
    assert taken(got, 2) == [{"from": "first"}, {"from": "second"}]


@pytest.mark.slow
@expects_gaps("spool_replaced")
def test_of_two_clones_the_later_keeps_the_name(hub, device_at, tmp_path):
    got = hub.channel("readings", ab.Json).subscribe(timeout=20)
    with device_at(hub.url, spool="first.db") as device:
        device.supplier("readings").flush(acknowledged=True)
    copyfile(tmp_path / "first.db", tmp_path / "second.db")
    pumps = []
    for name in "first", "second":
        pumps.append(pump := device_at(hub.url, spool=f"{name}.db").supplier("readings"))
        pump.publish({"from": name})
        pump.flush(acknowledged=True)
    first, second = pumps
    first.publish({"from": "first, later"})
    until(lambda: isinstance(first.error, errors.NameTaken), "the refusal")
    assert first.error.cause == "spool_replaced" and first.backlog == 1
    second.close()
    assert [each["from"] for each in taken(got, 3)] == ["first", "second", "first, later"]


def test_a_silent_device_becomes_absent_and_returns(hub, device_at):
    got = hub.channel("readings", ab.Json).subscribe(timeout=20)
    pump = device_at(hub.url).supplier("readings")
    pump.flush(acknowledged=True)
    port = hub._policies[-1]
    port._loop.call_soon_threadsafe(port._sessions.own.devices.close_silent, time.monotonic() + 300)
    until(lambda: devices_of(hub)[0]["absent_since"], "absence")
    pump.publish({"n": 0})
    assert taken(got, 1) == [{"n": 0}]


def test_a_small_device_has_no_history(hub, device_at):
    readings = hub.channel("readings", ab.Json)
    device_at(hub.url).supplier("readings").flush(acknowledged=True)
    with pytest.raises(errors.InvalidSubscription):
        readings.subscribe(since=datetime(2020, 1, 1, tzinfo=UTC))


def test_a_client_without_a_library_needs_two_requests(hub):
    got = hub.channel("readings", ab.Json).subscribe(timeout=20)
    upload = {"protocol": 1, "spool": "0123456789", "stream": None, "acknowledged": 0}
    upload |= {"first": 0, "end": 1, "published": 1, "flush": True}
    upload |= {"events": [[0, 7, {"celsius": 95}]]}
    with client(hub.url) as http:

        def post(**more):
            return http.post("/channels/readings/devices/pump-7", json=upload | more)

        stream = post().json()["stream"]
        assert [post(stream=stream).json()["acknowledged"] for _ in range(2)] == [1, 1]
        assert post(stream=stream, protocol=2).json()["cause"] == "other_protocol"
        assert post(stream=stream, first=1).status_code == 400
        assert post(stream=stream, ends=True).json()["closed"]
    hub.channel("readings").close()
    assert [(e.content, e.time) for e in got] == [({"celsius": 95}, 7)]


@contextmanager
def tunnel(port):
    """A proxy that connects only to this port of loopback, and notes the requests."""
    heads = []

    def copy(source, target):
        with suppress(OSError):
            while data := source.recv(65536):
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_WR)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            heads.append(self.request.recv(4096).decode())
            with socket.create_connection(("127.0.0.1", port)) as server:
                self.request.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
                (back := threading.Thread(target=copy, args=(server, self.request))).start()
                copy(self.request, server)
                back.join()

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.02,)).start()
        try:
            yield f"http://user:secret@127.0.0.1:{proxy.server_address[1]}", heads
        finally:
            proxy.shutdown()


@pytest.mark.skipif(not (which("openssl") or os.environ.get("CI")), reason="it needs openssl")
def test_tls_through_a_proxy(device_at, tmp_path):
    command = "openssl req -x509 -subj /CN=hub -nodes -newkey rsa:2048 -keyout key.pem -out ca.pem"
    names = "-addext", "subjectAltName=IP:127.0.0.1"
    subprocess.run([*command.split(), *names], cwd=tmp_path, check=True, capture_output=True)
    ca = tmp_path / "ca.pem"
    with embedded(certificate=ca, private_key=tmp_path / "key.pem") as hub:
        got = hub.channel("readings", ab.Json).subscribe(timeout=20)
        with device_at(hub.url) as device:
            (pump := device.supplier("readings")).publish({"n": 0})
            assert "ca=" in str(until(lambda: pump.error, "the refusal"))
        with (
            tunnel(int(hub.url.rpartition(":")[2])) as (proxy, heads),
            device_at(hub.url, ca=ca, proxy=proxy),
        ):
            assert taken(got, 1) == [{"n": 0}]
    assert heads[0].startswith("CONNECT 127.0.0.1:") and "Basic dXNlcjpzZWNyZXQ=" in heads[0]


@pytest.mark.parametrize(
    ("options", "remedy"),
    [
        ({"url": "http://hub.example:7480"}, "plain=True"),
        ({"url": "tcp://127.0.0.1:7400"}, "https://hub.example"),
        ({"url": []}, "at least one"),
        ({"token": None}, "token"),
        ({"spool": ":memory:"}, "path of a file"),
        ({"when_full": "drop"}, "drop_oldest"),
        ({"heartbeat": 0}, "seconds"),
        ({"ca": "missing.pem"}, "PEM"),
    ],
)
def test_a_wrong_option_is_refused_before_any_effect(tmp_path, options, remedy):
    usual = {"url": "http://127.0.0.1:1", "token": KEY, "name": "a", "spool": tmp_path / "a.db"}
    with pytest.raises(errors.InvalidOption, match=remedy):
        Device(**usual | options)
    assert not list(tmp_path.iterdir())
