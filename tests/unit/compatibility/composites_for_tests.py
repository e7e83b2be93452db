"""Joins and partial aggregation across a restart: run with `first`, and then with `second`.

Each folder in `composites/` is what a commit left after `first`, so the filters must not change.
"""

import sys
from dataclasses import dataclass

import activebroker as ab
from activebroker.windows import Aggregate, Count, IntervalJoin, Tumbling


@dataclass(frozen=True)
class Entry:
    order: int
    at: int


def declare(fabric):
    orders, payments = (fabric.channel(name, Entry) for name in ("orders", "payments"))
    # No window closes before the second supplier has come.
    options = {"key": "order", "time": "at", "suppliers": ["first", "second"]}
    counts = Aggregate(Tumbling(100), **options, partial=True, n=Count())
    join = IntervalJoin(key="order", time="at", between=(0, 50))
    return [
        fabric.derive([orders, payments], join, at="b", name="pairs", keep=True),
        orders.derive(counts, at="a", keep=True),
        orders.derive(counts, at=["a", "b"], groups=2, name="spread", keep=True),
    ]


def publish(fabric, channel, name, at):
    with fabric.channel(channel).supplier(name) as supplier:
        supplier.publish_batch([Entry(order, at) for order in range(4)])
        supplier.flush(acknowledged=True)


def open_channels(fabric):
    return sorted(each["name"] for each in fabric.status()["channels"] if not each["closed"])


def first(fabric):
    declare(fabric)
    publish(fabric, "orders", "first", 10)


def second(fabric):
    stored, derived = open_channels(fabric), declare(fabric)
    assert open_channels(fabric) == stored
    pairs, *windows = (each.subscribe(timeout=30) for each in derived)
    publish(fabric, "payments", "second", 20)
    publish(fabric, "orders", "second", 30)
    for each in derived:
        each.close()
    assert [(e.content.order, e.content.left.at) for e in pairs] == [(n, 10) for n in range(4)]
    for each in windows:
        assert sorted((e.content.order, e.content.n) for e in each) == [(n, 2) for n in range(4)]
    assert open_channels(fabric) == ["orders", "payments"]
    print("continued")


if __name__ == "__main__":
    with ab.Fabric(["a", "b"], data="data") as opened:
        {"first": first, "second": second}[sys.argv[1]](opened)
