"""Tombstones pass through filters of each kind, their workers, moves and logs."""

from dataclasses import dataclass, replace
from itertools import islice

import pytest
from brokers_for_tests import until

import activebroker as ab
from activebroker.io import Records, Source
from activebroker.patterns import Pattern
from activebroker.records import Mappings
from activebroker.windows import Aggregate, Count, IntervalJoin, Tumbling

COUNT = 60


@dataclass(frozen=True)
class Customer:
    id: int
    name: str | None = None


class Changes(Source):
    """Every third record is a tombstone. The others have no name either, and are live."""

    def open(self, context, positions):
        self.has_ended = bool(positions)

    def read(self, timeout):
        if self.has_ended:
            return None
        self.has_ended, block = True, Mappings([{"id": n} for n in range(COUNT)])
        return [Records("", block, 1, tombstones=range(0, COUNT, 3))]


class Counted(ab.FIFOFilter):
    count = 0

    def enqueue(self, event):
        self.count += 1
        super().enqueue(event)


class Renamed(ab.FIFOFilter):
    def enqueue(self, event):
        self.forward(replace(event.content, name="x"))


class Buffered(ab.FIFOFilter):
    def on_start(self):
        self.held = []

    def enqueue(self, event):
        self.held.append(event)
        if len(self.held) == 4:
            for each in self.held:
                super().enqueue(each)
            self.held = []


class ByKey(ab.KeyedFilter):
    key = "id"

    def enqueue(self, event):
        super().enqueue(event)


class InTimeOrder(ByKey):
    time, shared = "id", True


class Restored(ab.FIFOFilter):
    def enqueue(self, event):
        if event.tombstone == (event.content.id % 3 == 0):
            super().enqueue(event.replace(event.content, tombstone=event.tombstone))


class Deleting(ab.FIFOFilter):
    def enqueue(self, event):
        super().enqueue(event.replace(event.content, tombstone=event.content.id % 3 == 0))


class Summary(ab.FIFOFilter):
    count = 0

    def enqueue(self, event):
        self.count += 1

    def on_end(self):
        self.forward(Customer(self.count))


class SummaryByKey(ab.KeyedFilter):
    key, shared = "name", False  # so it ends with its supplier
    count = 0

    def enqueue(self, event):
        self.count += 1

    def on_end(self):
        self.forward(Customer(self.count))


def marks(events, count=COUNT):
    return sorted((each.content.id, each.tombstone) for each in islice(events, count))


def expected(count=COUNT):
    return [(n, n % 3 == 0) for n in range(count)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("filter", "at"),
    [
        (Renamed, "atlanta"),
        (lambda customer: customer.id >= 0, None),
        (lambda customer: hash(customer) != 0.5, "atlanta"),
        (Counted, "atlanta"),
        (Restored, "atlanta"),
        (ByKey, "atlanta"),
        (ByKey, ["atlanta", "dallas"]),
        (InTimeOrder, "atlanta"),
    ],
)
def test_filters_keep_the_mark(fabric, filter, at):
    customers = fabric.channel("customers", Customer)
    derived = customers.derive(filter, **{"at": at} if at else {})
    with derived.subscribe(timeout=60) as events:
        customers.add_source(Changes()).wait(60)
        assert marks(events) == expected()


@pytest.mark.slow
def test_a_move_and_a_log_keep_the_mark(fabric, tmp_path):
    customers = fabric.channel("customers", Customer)
    marked = customers.derive(Deleting, at="atlanta")
    buffered = marked.derive(Buffered, at="atlanta", name="buffered", keep=True)
    buffered.log(tmp_path, at="atlanta")
    supplier = customers.supplier("crm")
    with buffered.subscribe(timeout=60) as events:
        supplier.publish_batch([Customer(n) for n in range(7)])
        first = marks(events, 4)
        buffered.move(to="dallas")  # with a tombstone in its state
        supplier.publish(Customer(7))
        assert first + marks(events, 4) == expected(8)
    with buffered.subscribe(since=0, timeout=60) as events:
        assert marks(events, 8) == expected(8)


@pytest.mark.slow
def test_a_filter_with_several_parents_keeps_the_mark(fabric):
    customers, others = (fabric.channel(name, Customer) for name in ("customers", "others"))
    with fabric.derive([customers, others], Renamed, at="atlanta").subscribe(timeout=60) as events:
        customers.add_source(Changes()).wait(60)
        assert marks(events) == expected()


@pytest.mark.slow
@pytest.mark.parametrize("filter", [Summary, SummaryByKey])
def test_what_a_hook_makes_after_a_tombstone_is_live(fabric, filter):
    customers = fabric.channel("customers", Customer)
    with customers.derive(Deleting).derive(filter, at="atlanta").subscribe(timeout=60) as events:
        with customers.supplier("crm") as supplier:
            supplier.publish(Customer(0))
        assert marks(events, 1) == [(1, False)]


def counting(**options):
    return Aggregate(Tumbling(10), key="name", time="id", n=Count(), **options)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("operator", "options"),
    [
        (counting(), {}),
        (counting(lateness=25, where="id >= 0"), {"at": "atlanta"}),
        (counting(), {"at": ["atlanta", "dallas"]}),
        (counting(partial=True), {}),
        (Pattern(key="id", time="id", within=1).begin("any", lambda c: c.id >= 0), {}),
        (IntervalJoin(key="id", time="id", between=(0, 1), how="left"), {}),
    ],
)
def test_an_operator_reports_a_tombstone_and_leaves_it_out(fabric, operator, options):
    customers, others = (fabric.channel(name, Customer) for name in ("customers", "others"))
    if isinstance(operator, IntervalJoin):
        results = fabric.derive([customers, others], operator)
    else:
        results = customers.derive(operator, **options)
    with results.subscribe(timeout=60) as events:
        others.supplier("crm").publish(Customer(1000))
        customers.add_source(Changes()).wait(60)
        until(lambda: len(list(results.errors)) >= 10, "tombstones are reported")
        assert all(e.seq % 3 == 0 and "tombstone" in e.error for e in results.errors)
        customers.close()
        others.close()
        assert sum(getattr(event.content, "n", 1) for event in events) == COUNT * 2 // 3
