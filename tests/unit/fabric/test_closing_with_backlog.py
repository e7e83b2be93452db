"""Closing waits for events that take long in the filters above."""

import time

import pytest

import activebroker as ab

pytestmark = pytest.mark.slow


def test_a_sink_gets_what_a_slow_filter_holds(fabric, tmp_path):
    rows = fabric.channel("rows", ab.Json)
    sink = rows.map(lambda e: time.sleep(0.7) or e, at="atlanta").add_sink(tmp_path / "out.jsonl")
    rows.supplier().publish_batch([{"n": n} for n in range(10)])
    sink.close()
    assert len((tmp_path / "out.jsonl").read_text().splitlines()) == 10


def test_a_subscription_is_read_after_its_channel_is_closed(fabric):
    rows = fabric.channel("rows", object)
    large = rows.map(lambda n: time.sleep(0.02) or {"text": "x" * 10**6}, at="atlanta")
    last = large.map(lambda data: data, at="dallas")
    events, supplier = last.subscribe(), rows.supplier()
    for n in range(60):
        supplier.publish(n)
    last.close()
    assert sum(1 for _ in events) == 60
