"""Dicts, tuples, sets, UUIDs, addresses, times, literals and unions as fields."""

from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, time, timedelta
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address, IPv4Interface, IPv6Address
from typing import Any, Literal, NewType, NotRequired, TypedDict
from uuid import UUID

import pandas as pd
import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from activebroker import Json
from activebroker.core.errors import EventRefused
from activebroker.events import (
    EventType,
    Misfit,
    TypeRegistry,
    describe,
    differences,
    dump,
    encode,
    from_table,
    load,
    type_of,
)
from activebroker.events.columns.generic import annotation_name

ID = UUID("12345678-1234-5678-1234-567812345678")
UserId = NewType("UserId", int)


class Side(Enum):
    BUY = "b"
    SELL = "s"


@dataclass(frozen=True)
class Point:
    x: int


def type_with(annotation):
    return EventType.of(make_dataclass("Row", [("v", annotation)]))


INTS = st.integers(-(2**63), 2**63 - 1)
FLOATS = st.floats(allow_nan=False)
KINDS = [
    (UUID, st.uuids()),
    (IPv4Address | IPv6Address, st.ip_addresses() | st.just(IPv6Address("::ffff:1.2.3.4%eth0"))),
    (timedelta | None, st.none() | st.timedeltas(timedelta(-(10**8)), timedelta(10**8))),
    (time | None, st.none() | st.times().map(lambda each: each.replace(fold=0))),
    (UserId, INTS),
    (Literal["a", "b"], st.sampled_from("ab")),
    (Literal[1, True, "a", None], st.sampled_from([1, True, "a", None])),
    (int | float | None, st.none() | INTS | FLOATS),
    (str | bool | date | Side, st.text() | st.booleans() | st.dates() | st.sampled_from(Side)),
    (tuple[int, ...], st.lists(INTS).map(tuple)),
    (
        tuple[int, str | None, Point] | None,
        st.none() | st.tuples(INTS, st.none(), st.just(Point(1))),
    ),
    (set[int | str], st.sets(INTS | st.text())),
    (frozenset[tuple[UUID, bool]], st.frozensets(st.tuples(st.uuids(), st.booleans()))),
    (dict[str, float | None], st.dictionaries(st.text(), st.none() | FLOATS)),
    (dict[Side, list[time]], st.dictionaries(st.sampled_from(Side), st.just([time(1)]))),
    (dict[str, Any] | None, st.none() | st.dictionaries(st.text(), st.none() | st.lists(INTS))),
]


def classes(value):
    """The value, with the class of each part."""
    if isinstance(value, dict):
        return dict, classes(list(value.items()))
    if isinstance(value, list | tuple | set | frozenset):
        return type(value), type(value)(map(classes, value))
    return type(value), value


@pytest.mark.slow
@pytest.mark.parametrize(("annotation", "values"), KINDS, ids=[str(a) for a, _ in KINDS])
@settings(max_examples=12)
@given(data=st.data())
def test_values_come_back_equal_and_of_their_classes(annotation, values, data):
    type_ = type_with(annotation)
    there = TypeRegistry().resolve(describe(type_))
    given = data.draw(st.lists(values, min_size=1, max_size=4)) * data.draw(
        st.sampled_from([1, 16])
    )
    batch = encode(type_, [type_.check(type_.cls(each), "c") for each in given], "s", 0, 0)
    generic = load(there, "s", dump(batch.slice(0, len(batch)))).contents()
    again = load(type_, "s", dump(encode(there, [there.check(e, "c") for e in generic], "s", 0, 0)))
    (table,) = from_table(type_, pa.table(batch.columns).select(["v"]), "c", "s", 0, 0)
    for back in (again, table):
        assert back.nbytes == batch.nbytes
        assert classes([each.v for each in back.slice(1, 99).contents()]) == classes(given[1:])
        assert classes(back.contents()[0].v) == classes(given[0])


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (UUID, str(ID)),
        (IPv4Address, IPv4Interface("1.2.3.4/8")),
        (IPv4Address, IPv6Address("::1")),
        (timedelta, timedelta.max),
        (timedelta, timedelta.min),
        (timedelta, pd.Timedelta(1, "ns")),
        (time, time(1, tzinfo=UTC)),
        (Literal["a"], "b"),
        (Literal[1], True),
        (Literal["a"], []),
        (int | str, 1.5),
        (int | str, True),
        (tuple[int, int], (1,)),
        (tuple[int, ...], {1}),
        (set[int], [1, 1]),
        (dict[str, int], {1: 1}),
        (dict[str, int], {"a": "b"}),
        (Json, (1,)),
    ],
    ids=str,
)
def test_what_would_come_back_otherwise_is_refused(annotation, value):
    type_ = type_with(annotation)
    with pytest.raises(EventRefused, match=r"field .v"):
        type_.check(type_.cls(value), "c")


@pytest.mark.parametrize(
    ("annotation", "value", "meant"),
    [
        (UUID, ID.hex.upper(), ID),
        (IPv4Address | IPv6Address, "::1", IPv6Address("::1")),
        (time, "12:30", time(12, 30)),
        (timedelta, "P1DT2H", timedelta(1, hours=2)),
        (timedelta, "-26:00:00.5", -timedelta(hours=26, seconds=0.5)),
        (timedelta, 1.5, timedelta(seconds=1.5)),
        (int | float, 1.0, 1.0),
        (str | date, "2024-05-01", "2024-05-01"),
        (int | date, "2024-05-01", date(2024, 5, 1)),
        (tuple[int, Side], [1, "b"], (1, Side.BUY)),
        (frozenset[int], [1, 1], frozenset({1})),
        (dict[int, Decimal], {"1": "0.5"}, {1: Decimal("0.5")}),
    ],
    ids=str,
)
def test_outside_values_are_converted(annotation, value, meant):
    assert classes(type_with(annotation).convert({"v": value}).v) == classes(meant)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (UUID, "1234"),
        (UUID, 1),
        (IPv4Address, "010.0.0.1"),
        (time, "12:30+02:00"),
        (time, 1230),
        (timedelta, "P1M"),
        (timedelta, "PT0.0000001S"),
        (timedelta, 1e300),
        (dict[int, int], {"1": 1, "01": 2}),
    ],
    ids=str,
)
def test_outside_values_that_are_unclear_are_refused(annotation, value):
    with pytest.raises(Misfit, match="field 'v'"):
        type_with(annotation).convert({"v": value})


@pytest.mark.parametrize(
    ("annotation", "column", "meant"),
    [
        (UUID, pa.array([ID.bytes], pa.uuid()), ID),
        (UUID, pa.array([ID.hex]), ID),
        (timedelta, pa.array([2], pa.duration("s")), timedelta(seconds=2)),
        (time, pa.array([60], pa.time32("s")), time(0, 1)),
        (int | str, pa.array(["a"]), "a"),
        (tuple[int, float], pa.array([[1, 2]]), (1, 2.0)),
        (dict[str, int], pa.array([[], [("a", 1)]], pa.map_(pa.string(), pa.int8()))[1:], {"a": 1}),
    ],
    ids=lambda each: str(each)[:20],
)
def test_arrow_s_own_types_are_taken(annotation, column, meant):
    table = pa.table({"v": column})
    (batch,) = from_table(type_with(annotation), table, "c", "s", 0, 0)
    assert classes(batch.contents()[0].v) == classes(meant)
    if not pa.types.is_string(column.type) and not pa.types.is_list(column.type):
        assert from_table(type_of(table.schema), table, "c", "s", 0, 0)[0].contents()[0].v == meant


def test_the_order_of_a_union_does_not_count():
    assert type_with(int | str | None) == type_with(None | str | int)
    assert type_with(UserId) == type_with(int)


def adapted(annotation, values, reader):
    type_ = type_with(annotation)
    batch = encode(type_, list(map(type_.cls, values)), "s", 0, 0)
    batch, misfits = TypeRegistry().adapt(batch, type_with(reader))
    return classes([each.v for each in batch.contents()]), [each.row for each in misfits]


def test_versions_differ_inside_the_new_kinds():
    wider = make_dataclass("Point", [("x", int), ("y", int, 5)], frozen=True)
    assert adapted(Literal["a", "b"], "ab", Literal["a"]) == (classes(["a"]), [1])
    assert adapted(Literal["a"], "a", str) == (classes(["a"]), [])
    assert adapted(set[float], [{1.0}, {0.5}], set[int]) == (classes([{1}]), [1])
    assert adapted(dict[str, Point], [{"a": Point(1)}], dict[str, wider]) == (
        classes([{"a": wider(1)}]),
        [],
    )
    old = TypedDict("Keys", {"a": int})  # noqa: UP013
    new = TypedDict("Keys", {"a": float, "b": NotRequired[int | None]})  # noqa: UP013
    assert adapted(old, [{"a": 1}], new) == (classes([{"a": 1.0}]), [])


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (list[int], set[int]),
        (tuple[int, ...], list[int]),
        (tuple[int, int], tuple[int]),
        (UUID, str),
        (Json, str | None),
        (int | str, int | bool),
        (Literal["a"], Literal["b"]),
        (dict[str, int], list[tuple[str, int]]),
    ],
    ids=str,
)
def test_other_kinds_are_no_versions(one, other):
    one, other = type_with(one), type_with(other)
    names = [annotation_name(each.schema.field(0)) for each in (one, other)]
    assert differences(describe(one), describe(other)) == "has 'v' as {}, not {}".format(*names)
