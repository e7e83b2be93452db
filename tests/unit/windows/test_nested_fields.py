"""Dotted paths, wherever a filter names a field; and fields that no event has."""

from dataclasses import astuple, dataclass
from datetime import datetime, timedelta
from enum import Enum
from typing import NotRequired, TypedDict

import pytest

import activebroker as ab
from activebroker.core.errors import InvalidFilter, UnknownField
from activebroker.events import EventType
from activebroker.patterns import Pattern
from activebroker.testing import Publish, run_filter
from activebroker.windows import (
    Aggregate,
    Collect,
    Count,
    Fold,
    IntervalJoin,
    Max,
    Sum,
    Tumbling,
)


class Tier(Enum):
    GOLD = 1
    BASE = 2


@dataclass(frozen=True)
class User:
    id: int
    tier: Tier = Tier.BASE


@dataclass(frozen=True)
class Pay:
    at: int
    cents: int


@dataclass(frozen=True)
class Order:
    user: User | None
    pay: Pay


@dataclass(frozen=True)
class Loose:
    user: ab.Json
    pay: dict[str, int]


class UserDict(TypedDict):
    id: int


class OrderDict(TypedDict):
    user: NotRequired[UserDict | None]
    pay: Pay


TYPES = [ab.Json, object, Order, Loose, OrderDict]


def orders(type, count):
    rows = [{"user": {"id": n % 2}, "pay": {"at": n, "cents": 1 + n % 2}} for n in range(count)]
    return rows if type is ab.Json else list(map(EventType.of(_typed(type)).convert, rows))


def _typed(type):
    return Order if type is object else type


def contents(filter, rows, type):
    found = run_filter(filter, rows, type)
    assert not found.errors
    return found.contents


@pytest.mark.slow
@pytest.mark.parametrize("count", [4, 600])  # as objects, and as columns
@pytest.mark.parametrize("type", TYPES)
def test_a_window_reads_paths(type, count):
    aggregate = Aggregate(
        Tumbling(1000),
        key="user.id",
        time="pay.at",
        where="pay.at >= 0",
        total=Sum("pay.cents"),
        last=Max("pay.at"),
        first=Collect("pay.at", limit=1),
        folded=Fold(0, lambda total, cents: total + cents, field="pay.cents"),
    )
    found = contents(aggregate, orders(type, count), type)
    assert [(w.user_id, w.total, w.last, w.first, w.folded) for w in found] == [
        (0, count // 2, count - 2, [0], count // 2),
        (1, count, count - 1, [1], count),
    ]


@pytest.mark.slow
@pytest.mark.parametrize("count", [4, 200])
@pytest.mark.parametrize("type", TYPES)
def test_a_pattern_keeps_nested_keys_apart(type, count):
    pattern = Pattern(key="user.id", time="pay.at", within=9).begin("a").followed_by("b")
    found = contents(pattern, orders(type, count), type)
    assert [(m.started_at, m.ended_at) for m in found] == [(n, n + 2) for n in range(count - 2)]


@pytest.mark.parametrize("type", TYPES)
def test_a_join_pairs_by_nested_keys(type):
    rows = [Publish(row, channel=name) for name in "lr" for row in orders(type, 4)]
    join = IntervalJoin(key="user.id", time="pay.at", between=(1, 3))
    found = contents(join, rows, {"l": type, "r": type})
    assert [(each.user_id, each.time) for each in found] == [(0, 2), (1, 3)]


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("type", TYPES)
def test_a_keyed_filter_reads_paths(type, is_shared):
    class Counting(ab.KeyedFilter):
        key, time, ttl, shared, output = ("user.id",), "pay.at", 100, is_shared, object
        count = 0

        def enqueue(self, event):
            self.count += 1

        def on_end(self):
            self.forward([*self.key, self.count])

    assert contents(Counting, orders(type, 5), type) == [[0, 3], [1, 2]]


@pytest.mark.slow
@pytest.mark.parametrize("repeats", [1, 300])
def test_what_is_in_none_is_none(repeats):
    rows = [Order(user, Pay(0, 1)) for user in (None, User(0, Tier.GOLD), User(0))] * repeats
    aggregate = Aggregate(Tumbling(9), key="user.tier", time="pay.at", n=Count("user.id"))
    found = [(w.user_tier, w.n) for w in contents(aggregate, rows, Order)]
    assert found == [(None, 0), (Tier.GOLD, repeats), (Tier.BASE, repeats)]


def test_a_literal_key_wins_over_the_path():
    rows = [{"user.id": 7, **each} for each in orders(ab.Json, 4)]
    aggregate = Aggregate(Tumbling(9), key="user.id", time="pay.at", where="user.id > 5", n=Count())
    assert list(map(astuple, contents(aggregate, rows, ab.Json))) == [(7, 0, 9, 4)]


def test_a_literal_key_may_be_nested():
    rows = [{"at": 0, "conn": {"id.orig_h": host}} for host in "aab"]
    aggregate = Aggregate(Tumbling(9), key="conn.id.orig_h", time="at", n=Count())
    assert [w.n for w in contents(aggregate, rows, ab.Json)] == [2, 1]


def test_a_nested_timestamp():
    @dataclass
    class Meta:
        at: datetime

    @dataclass
    class Row:
        meta: Meta | None

    rows = [Row(Meta(datetime(2026, 3, 1, 0, n))) for n in range(60)] + [Row(None)]
    found = run_filter(Aggregate(Tumbling(timedelta(hours=1)), time="meta.at", n=Count()), rows)
    assert [w.n for w in found.contents] == [60]
    assert [each.seq for each in found.errors] == [60]


def test_a_path_that_the_type_lacks_is_refused():
    with pytest.raises(UnknownField, match=r"'user\.idd'.* Order lack.*'user\.id'"):
        run_filter(Aggregate(Tumbling(9), key="user.idd"), [], Order)
    with pytest.raises(InvalidFilter, match=r'as in "user\.id"'):
        run_filter(Aggregate(Tumbling(9), key="user"), [], Order)


@pytest.mark.slow
@pytest.mark.parametrize("type", [ab.Json, object, Loose])
@pytest.mark.parametrize(
    "filter",
    [
        Aggregate(Tumbling(9), key="user.idd", time="pay.at"),
        Aggregate(Tumbling(9), time="pay.at", total=Sum("user.idd")),
        Pattern(key="user.idd", time="pay.at").begin("a"),
    ],
)
def test_a_field_that_no_event_has_is_reported_once(filter, type):
    (error,) = run_filter(filter, orders(type, 30), type).errors
    assert error.error.startswith("UnknownField") and "'user.idd'" in error.error


@pytest.mark.slow
def test_a_stream_need_not_end_for_the_report():
    keyed = Aggregate(Tumbling(9), key="usr", time="pay.at")
    assert len(run_filter(keyed, orders(ab.Json, 11), ab.Json, end=False).errors) == 1
    summed = Aggregate(Tumbling(9), time="pay.at", total=Sum("cents"))
    assert len(run_filter(summed, orders(ab.Json, 1100), ab.Json, end=False).errors) == 1


def test_a_field_that_is_rare_or_null_is_not_reported():
    rows = [{"at": n, "user": None} for n in range(50)] + [{"at": 50, "user": None, "refund": 3}]
    aggregate = Aggregate(Tumbling(10), key="user", time="at", total=Sum("refund"))
    assert [w.total for w in contents(aggregate, rows, ab.Json)] == [None] * 5 + [3]


def test_a_keyed_filter_reports_an_event_without_its_key():
    class Keyed(ab.KeyedFilter):
        key = "user.idd"

        def enqueue(self, event):
            super().enqueue(event)

    (error,) = run_filter(Keyed, orders(ab.Json, 1), ab.Json).errors
    assert "lacks the field 'user.idd'" in error.error
