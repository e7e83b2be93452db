"""Which fields each kind of filter is sent, by default and with `fields=`."""

from dataclasses import dataclass
from itertools import count
from operator import attrgetter
from pathlib import Path

import msgspec
import pytest

import activebroker as ab
from activebroker.core.errors import InvalidFilter, NameTaken, PayloadRefused, UnknownField
from activebroker.patterns import Pattern
from activebroker.shipping.envelopes.signed_envelope import Envelope, verify
from activebroker.testing import run_filter
from activebroker.windows import Aggregate, Count, First, Fold, Sum, Tumbling

pytestmark = pytest.mark.fast


@dataclass(frozen=True)
class User:
    id: int
    name: str


@dataclass(frozen=True)
class Order:
    id: int
    cents: int
    at: int
    user: User
    note: str


@dataclass(frozen=True)
class Score:
    id: int
    score: int


ORDERS = [Order(n, n % 3, n, User(n % 2, "é"), "x") for n in range(8)]
NUMBERS = count()


class Large(ab.FIFOFilter):
    parameters = ("fields",)

    def __init__(self, fields=1):
        self.fields = fields

    def enqueue(self, event):
        if 2 // event.content.cents > self.fields:
            super().enqueue(event)


class Total(ab.KeyedFilter):
    key, time, output, total = "user.id", "at", Score, 0

    def enqueue(self, event):
        self.total += event.content.cents
        self.forward(Score(self.key, self.total))


class Joined(ab.FIFOFilter):
    output = Score

    def enqueue(self, event):
        it = event.content
        self.forward(Score(it.id, it.cents if event.type == "Order" else it.score))


def window(**more):
    return Aggregate(Tumbling(4), time="at", n=Count(), **more)


def scored(table):
    return {"score": table["cents"]}


@pytest.fixture(scope="module")
def fabric():
    with ab.Fabric(brokers=["atlanta", "dallas"]) as fabric:
        yield fabric


@pytest.fixture
def orders(fabric):
    return fabric.channel(f"orders{next(NUMBERS)}", Order)


def publish(orders):
    with orders.supplier("shop") as shop:
        for each in ORDERS:
            shop.publish(each)
    orders.close()


def results(orders, derived):
    with derived.subscribe() as events:
        publish(orders)
        return [repr(each.content) for each in events]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("filter", "fields", "expected"),
    [
        (lambda o: o.user.id > 0, None, "user.id"),
        (lambda o: o.user.id > 0, "all", None),
        (Large, None, None),
        (Large, ["id", "cents"], "cents id"),
        (Total, None, None),
        (Total, ["at", "cents", "user.id"], "at cents user.id"),
        (ab.Map(lambda o: Score(o.id, o.cents)), None, "cents id"),
        (ab.Map(lambda o: Score(o.id, 1 // o.cents)), None, None),
        (ab.Map(lambda o: {"name": next(iter([o.user])).name}), ["user.name"], "user.name"),
        (ab.FlatMap(lambda o: [{"id": o.id}] * o.cents), ["id", "cents"], "cents id"),
        (ab.MapBatches(scored, fields=["cents"], output=Score), None, "cents id"),
        (window(key="user.id", sum=Sum("cents"), where="id > 1"), None, "at cents id user.id"),
        (window(where=lambda o: o.cents), None, "at cents"),
        (window(key=lambda o: o.id % 2), None, None),
        (window(key=lambda o: o.id % 2), ["at", "id"], "at id"),
        (window(key=lambda o: len(repr(o))), None, None),
        (window(first=First()), None, None),
        (window(own=Fold(0, lambda sum, o: sum + o.cents)), None, None),
        (window(own=Fold(0, lambda sum, o: sum + o.cents)), ["at", "cents"], "at cents"),
        (window(partial=True, key="id"), None, "at id"),
    ],
)
def test_results_are_those_on_whole_events(orders, filter, fields, expected):
    derived = orders.derive(filter, fields=fields, at="atlanta")
    assert derived.extraction.projection == (expected and tuple(expected.split()))
    assert bool(derived.extraction.why_all) == (expected is None)
    whole = list(map(repr, run_filter(filter, ORDERS, fields="all").contents))
    assert results(orders, derived) == whole != []
    assert list(map(repr, run_filter(filter, ORDERS, fields=fields).contents)) == whole


@pytest.mark.parametrize(
    ("filter", "fields", "says"),
    [
        *((Large, each, "one or more names") for each in ([], "id", [1], [""], 5)),
        (Large, ["id"], r"reads 'cents'.*fields=\['id', 'cents'\]"),
        (Large, ["cents", "user.nam"], "user.name"),
        (lambda o: [o][0].note, ["id"], "reads 'note'"),
        (Total, ["cents"], "reads 'at', 'user.id'"),
        (window(first=First("user")), ["at", "user.id"], "reads 'user'"),
        (ab.Map(lambda o: o if o.id else None), ["id"], "needs all fields"),
        (Pattern().begin("a"), ["id"], "needs all fields"),
    ],
)
def test_unfit_fields_are_refused(orders, filter, fields, says):
    with pytest.raises((InvalidFilter, UnknownField), match=says):
        orders.derive(filter, fields=fields)


@pytest.mark.parametrize(
    ("function", "content", "type"),
    [
        (lambda o: next(iter([o])).note, ORDERS[0], Order),
        (lambda o: next(iter([o])).get("note"), {}, ab.Json),
    ],
)
def test_a_read_that_the_analysis_misses_is_an_error(function, content, type):
    (failure,) = run_filter(ab.Map(function), [content], type, fields=["id"]).errors
    assert "'note' was not sent" in failure.error


class Delayed(ab.FIFOFilter):
    held = None

    def enqueue(self, event):
        if self.held is not None and event.content.cents:
            super().enqueue(self.held)
        self.held = event


async def awaited(order):
    return order.cents > 0


@pytest.mark.parametrize("wanted", [None, ["note", "id"]])
@pytest.mark.parametrize(
    ("filter", "at"),
    [(Large, "supplier"), (Large, ["atlanta", "dallas"]), (Delayed, "dallas"), (awaited, "dallas")],
)
@pytest.mark.slow
def test_consumers_of_a_forwarding_filter_get_what_they_need(orders, filter, at, wanted):
    names = wanted or list(Order.__annotations__)
    with orders.derive(filter, fields=["cents"], at=at).subscribe(fields=wanted) as events:
        publish(orders)
        got = [attrgetter(*names)(each.content) for each in events]
    assert got == list(map(attrgetter(*names), run_filter(filter, ORDERS).contents))


def test_fields_are_part_of_a_filters_version(orders):
    options = {"name": "large", "keep": True, "at": "atlanta"}
    large = orders.derive(Large, fields=["cents", "id"], **options)
    orders.derive(Large, fields=("id", "cents"), **options)
    with pytest.raises(NameTaken, match="fields="):
        orders.derive(Large, **options)
    large.reconfigure(fields=0)  # its own parameter
    assert large.extraction.projection == ("cents", "id")
    assert not large.upgrade(Large, fields=["id", "cents"])
    assert large.upgrade(Large, fields=["cents"])
    assert large.upgrade(Large) and large.extraction.projection is None
    assert large.upgrade(lambda o: o.id > 1, fields="all")
    assert large.upgrade(lambda o: o.id > 2) and large.extraction.projection is None
    kept = [orders.derive(Large, keep=True, fields=e).name for e in (None, ["cents"], ["cents"])]
    assert kept[0] != kept[1] == kept[2]


def test_each_parent_of_a_join_sends_its_own(fabric, orders):
    parents = [orders, fabric.channel("scores", Score)]
    with pytest.raises(InvalidFilter, match="reads 'score'"):
        fabric.derive(parents, Joined, fields=["id", "cents"])
    with pytest.raises(InvalidFilter, match="may forward whole events"):
        fabric.derive(parents, Large, fields=["cents"])
    joined = fabric.derive(parents, Joined, fields=["id", "cents", "score"], at="atlanta")
    parents[1].close()  # a join ends with its last parent
    assert results(orders, joined) == [repr(Score(o.id, o.cents)) for o in ORDERS]


def test_a_lookup_as_of_a_time_needs_that_field(fabric, orders):
    table = fabric.channel("history", Order).table(key="id", time="at")
    with pytest.raises(InvalidFilter, match="reads 'at'"):
        orders.map(lambda o: table[o.id].note, fields=["id"])


def test_a_stored_envelope_keeps_its_signed_projection():
    stored = Path(__file__).parents[1] / "compatibility/filters/projected-9.envelope"
    envelope = msgspec.msgpack.decode(stored.read_bytes(), type=Envelope)
    verify(envelope, b"key")
    assert (envelope.version, envelope.fields, envelope.passes_on) == (9, ("id", "user.id"), False)
    assert envelope.projection == (("id",), ("user", "id")) and envelope.transform
    with pytest.raises(PayloadRefused, match="signature"):
        verify(msgspec.structs.replace(envelope, projection=None), b"key")
