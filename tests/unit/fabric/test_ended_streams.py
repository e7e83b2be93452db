"""Steps, subscriptions and logs forget closed suppliers, and their results stay right."""

import json
import time

import pytest
from brokers_for_tests import until
from stored_rows_for_tests import stored_rows

import activebroker as ab
from activebroker.core.streams import LAST_FORGOTTEN
from activebroker.directory.records.format import ENDED
from activebroker.directory.streams import ended_streams
from activebroker.log.segments import numbers, read_header
from activebroker.windows import Aggregate, Count, Tumbling

pytestmark = pytest.mark.slow
BRIEF = 6


@pytest.fixture(autouse=True)
def at_once(monkeypatch):
    monkeypatch.setattr(ended_streams, "BATCH", 1)
    monkeypatch.setattr(ended_streams, "SHORTEST_PAUSE", 0.02)
    monkeypatch.setattr(ended_streams, "LONGEST_PAUSE", 0.1)


class Keyed(ab.KeyedFilter):
    key = "card"
    shared = False

    def enqueue(self, event):
        self.seen = True
        self.forward(event.content)


class Shared(Keyed):
    shared = True


class Timed(Shared):
    time = "n"


class Hoard(ab.FIFOFilter):
    shared = True

    def __init__(self):
        super().__init__()
        self.kept = []

    def enqueue(self, event):
        self.kept.append(event)
        while "release" in event.content and self.kept:
            super().enqueue(self.kept.pop(0))


def opaque(row):
    return json.loads(json.dumps(row))


def from_log(fabric, orders, home):
    orders.log(home / "past", at="b", segment_bytes=4096)
    return orders.map(opaque, at="a", since=0)


def joined(fabric, orders, home):
    even = orders.derive(lambda row: row["n"] % 2 == 0, name="even", at="a")
    odd = orders.derive(lambda row: row["n"] % 2 == 1, name="odd", at="b")
    return fabric.derive([even, odd], Shared, at="a")


STEPS = {
    "root": lambda _, orders, __: orders,
    "exact": lambda _, orders, __: orders.derive(lambda row: row["n"] >= 0, at="a"),
    "chain": lambda _, orders, __: orders.map(opaque, at="a").flat_map(lambda e: [e], at="b"),
    "at supplier": lambda _, orders, __: orders.map(opaque).derive(Keyed),
    "shared": lambda _, orders, __: orders.derive(Shared, at="a"),
    "aligned": lambda _, orders, __: orders.derive(Timed, at="a"),
    "key groups": lambda _, orders, __: orders.derive(Keyed, at=["a", "b"]),
    "shared key groups": lambda _, orders, __: orders.derive(Shared, at=["a", "b"]),
    "aligned key groups": lambda _, orders, __: orders.derive(Timed, at=["a", "b"]),
    "late output": lambda _, orders, __: orders.derive(Hoard, at="a"),
    "join": joined,
    "from a log": from_log,
}


def traces(fabric, home):
    """The places that still name a brief supplier."""
    query = "SELECT channel, name, value FROM records WHERE kind IN ('offsets', 'subscriber')"
    rows = stored_rows(next(home.rglob("fabric.db")).parent, query)
    found = [row[:2] for row in rows if "brief" in repr(row)]
    membership = fabric._membership
    for runtime in (membership.runtime, *membership._host.brokers):
        with runtime._at_work:
            plane = runtime._node.plane
            parts = [each.progress for each in plane.stages.records()]
            parts += [each for e in plane.outlets.values() for each in (e, *e.subscribers.values())]
            for part in (*parts, *plane.inlets.values()):
                tables = ((name, getattr(part, name)) for name in dir(part) if name[:2] != "__")
                found += [n for n, e in tables if isinstance(e, dict) and "brief" in repr([*e])]
    header = read_header(home / "log", numbers(home / "log")[-1])
    return found + [name for name in header.offsets if "brief" in name]


@pytest.mark.parametrize("kind", STEPS)
def test_nothing_is_kept_of_closed_suppliers(tmp_path, kind):
    got, count = [], 0
    with ab.Fabric(["a", "b"], data=tmp_path / "data") as fabric:

        def publish(supplier, **more):
            nonlocal count
            supplier.publish({"n": count, "card": count % 3, "pad": "x" * 2000, **more})
            count += 1

        orders = fabric.channel("orders", ab.Json)
        last = STEPS[kind](fabric, orders, tmp_path)
        orders.derive(Aggregate(Tumbling(5), time="n", events=Count()), at="b").subscribe(id)
        last.log(tmp_path / "log", at="a", segment_bytes=4096)
        last.add_sink(tmp_path / "out.jsonl", at="b")
        last.subscribe(lambda event: got.append(event.content["n"]))
        last.subscribe(id, since=0)
        for number in range(BRIEF):
            with orders.supplier(f"brief-{number}") as supplier:
                publish(supplier)
        with orders.supplier("steady") as steady:
            until = time.monotonic() + 60
            while True:
                publish(steady)
                steady.flush(acknowledged=True)
                if not (left := traces(fabric, tmp_path)):
                    break
                assert time.monotonic() < until, left
                if kind == "late output" and not any(e[0] == last.name for e in left):
                    break  # the log forgets only with its next events
                time.sleep(0.05)
        with orders.supplier("brief-0") as again:
            publish(again, release=True)
        with last.subscribe(since=0, timeout=30) as replay:
            logged = [event.content["n"] for _, event in zip(range(count), replay, strict=False)]
        assert not last.gaps()
        orders.close()
    written = [json.loads(line)["n"] for line in (tmp_path / "out.jsonl").read_text().splitlines()]
    assert sorted(got) == sorted(logged) == sorted(written) == list(range(count))


def job(has_middle):
    def orders(fabric):
        last = fabric.channel("orders", ab.Json).derive(Keyed, name="first", at="a")
        if has_middle:
            last = last.map(opaque, name="middle", at="a")
        last.derive(Shared, name="last", at="b")

    return orders


def test_an_inserted_step_forgets_the_streams_that_it_inherits(tmp_path, monkeypatch):
    def names(channel, kind="offsets"):
        folder = next(tmp_path.rglob("fabric.db")).parent
        query = "SELECT name FROM records WHERE channel = ? AND kind = ?"
        return {name for (name,) in stored_rows(folder, query, channel, kind)}

    def come_and_go(name):
        with fabric.channel("orders").supplier(name) as supplier:
            supplier.publish({"card": 1})
            supplier.flush(acknowledged=True)

    with ab.Fabric(["a", "b"], data=tmp_path) as fabric:
        fabric.apply(job(False))
        come_and_go("early")
        until(lambda: names("last") == {LAST_FORGOTTEN}, "forgetting")
        with monkeypatch.context() as patch:
            patch.setattr(ended_streams, "_awaits_readers", lambda _, step: step.name == "last")
            come_and_go("late")
            until(
                lambda: not names("first") | names("first", ENDED) and names("last", ENDED),
                "forgetting",
            )
            fabric.apply(job(True))
        until(lambda: (names("middle"), names("last")) == (set(), {LAST_FORGOTTEN}), "forgetting")
