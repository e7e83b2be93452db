"""A revision gives a sink that cannot write another URL. See also the tests of PostgreSQL."""

import threading

import pytest
from brokers_for_tests import PATIENCE, until
from webhook_for_tests import Receiver

import activebroker as ab
from activebroker.core.errors import ApplyFailed
from activebroker.io.webhook import WebhookSink

EVENTS = [{"n": n} for n in range(5)]


@pytest.fixture
def fabric():
    with ab.Fabric(["a", "b"]) as fabric:
        yield fabric


@pytest.fixture
def server():
    with Receiver() as server:
        server.answer = lambda seen: 200 if seen.target.startswith("/ok") else 401
        yield server


def apply(fabric, *urls, factor=None, name=None, **options):
    def job(fabric):
        rows = fabric.channel("rows", ab.Json)
        rows = rows if factor is None else rows.map(lambda e: {"n": factor * e["n"]}, name="times")
        for url in urls:
            rows.add_sink(url, name=name)

    return fabric.apply(job, **options)


def publish(fabric, until_state=("failed", "retrying")):
    with fabric.channel("rows").supplier() as supplier:
        supplier.publish_batch(EVENTS)
    states = lambda: {each["state"] for each in fabric.status()["connectors"]}  # noqa: E731
    until(lambda: states() <= {*until_state}, "the sinks are stuck", PATIENCE)


def received(server, target):
    own = lambda: [each.json for each in server.accepted if each.target == target]  # noqa: E731
    until(lambda: len(own()) >= len(EVENTS), "the events arrive", PATIENCE)
    return own()


@pytest.mark.parametrize("name", [None, "out"])
@pytest.mark.parametrize("typo", ["http://{}/typo", "https://{}/ok"])
def test_a_webhook_gets_its_waiting_events_at_another_path_or_scheme(fabric, server, typo, name):
    apply(fabric, typo.format(server.url.removeprefix("http://")), name=name)
    publish(fabric)
    (change,) = apply(fabric, f"{server.url}/ok", name=name, timeout=2)
    assert change.action == "changed"
    assert (received(server, "/ok"), fabric.channel("rows").gaps()) == (EVENTS, [])
    assert not apply(fabric, f"{server.url}/ok", name=name)


def test_several_sinks_without_names_are_corrected_one_at_a_time(fabric, server):
    """Nothing tells which continues which, and they may have written different events."""
    apply(fabric, f"{server.url}/typo1", typo := f"{server.url}/typo2")
    publish(fabric)
    first, second = f"{server.url}/ok1", f"{server.url}/ok2"
    planned = apply(fabric, second, first, dry_run=True)
    assert planned.summary == "2 added, 2 removed" and "one sink at a time" in str(planned)
    with pytest.raises(ApplyFailed, match="is in force"):  # the other one still fails
        apply(fabric, typo, first)
    apply(fabric, second, first)
    assert received(server, "/ok1") == received(server, "/ok2") == EVENTS


@pytest.mark.parametrize("has_moved", [False, True])  # then it opens with its first event
def test_a_sink_that_is_still_opening_is_corrected(fabric, server, monkeypatch, has_moved):
    released, original = threading.Event(), WebhookSink.open

    def hanging(sink, context):
        if "typo" in sink.url.path:
            released.wait(PATIENCE)
        original(sink, context)

    if has_moved:
        (added,) = apply(fabric, f"{server.url}/typo")
        sink = fabric.connector(added.name)
        sink.move("b" if sink.status()["at"] == "a" else "a")
    monkeypatch.setattr(WebhookSink, "open", hanging)
    monkeypatch.setattr("activebroker.fabric.connectors.CONNECTOR_START_TIMEOUT", 0.1)
    try:
        apply(fabric, f"{server.url}/typo")
        publish(fabric, ["starting"])
        (change,) = apply(fabric, f"{server.url}/ok", timeout=2)
    finally:
        released.set()
    assert (change.action, received(server, "/ok")) == ("changed", EVENTS)


def test_a_dry_run_says_that_a_removed_sink_loses_its_events(fabric, server):
    apply(fabric, f"{server.url}/typo")
    publish(fabric)
    changes = apply(fabric, f"{server.url}/ok", name="out", dry_run=True)
    (removed,) = (each for each in changes if each.action == "removed")
    assert "drops the events that it cannot write" in str(removed) and not removed.needs_prune
    apply(fabric, f"{server.url}/ok")
    assert received(server, "/ok") == EVENTS


def test_a_revision_that_waits_for_a_stuck_sink_names_it(fabric, server):
    apply(fabric, f"{server.url}/typo", factor=1, name="out")
    publish(fabric)
    with pytest.raises(ApplyFailed, match=r"Sink 'out' cannot write: .*401.* only its URL"):
        apply(fabric, f"{server.url}/ok", factor=2, name="out", timeout=0.5)
    apply(fabric, f"{server.url}/ok", factor=1, name="out")
    assert apply(fabric, f"{server.url}/ok", factor=2, name="out")
    assert received(server, "/ok") == EVENTS


@pytest.mark.slow
@pytest.mark.xdist_group("s3")
def test_a_bucket_sink_is_not_redirected_in_silence(fabric, systems):
    """Its committed events would stay in the old folder, where they wait to be rolled."""
    s3 = systems("s3")
    with pytest.raises(ApplyFailed, match="has failed"):
        apply(fabric, s3.url("old/", format="jsonl", secret_access_key="wrong"), name="out")
    (change,) = apply(fabric, s3.url("new/", format="jsonl"), name="out", dry_run=True)
    assert (change.action, change.needs_prune) == ("replaced", True)
    fabric.connector("out").close(discard=True)
