"""Aggregates of values without a declared type: Python's results, whatever the batches."""

from dataclasses import dataclass
from functools import reduce
from operator import add
from random import Random

import pytest
from driving_for_tests import in_halves, run

from activebroker import Json
from activebroker.windows import (
    Aggregate,
    Count,
    Hopping,
    Max,
    Mean,
    Min,
    Session,
    Sliding,
    Sum,
    Top,
    Tumbling,
)


@dataclass(frozen=True)
class Named:
    at: int
    v: str


def rows_of(values):
    return [{"at": at, "v": value} for at, value in enumerate(values)]


def both_ways(window, cls, rows, **aggregates):
    """The run in one piece, in many, and with partial results."""
    yield run(whole := Aggregate(window, time="at", **aggregates), cls, rows)
    yield run(whole, cls, rows, Random(1))
    if not isinstance(window, Sliding):
        events = [("", "ab"[n % 2], row) for n, row in enumerate(rows)]
        yield in_halves(Aggregate(window, time="at", partial=True, **aggregates), cls, events)


@pytest.mark.parametrize("window", [Hopping(200, 100), Sliding(100)])
@pytest.mark.parametrize(("cls", "least"), [(Json, False), (Json, True), (Named, False)])
def test_top_of_strings(window, cls, least):
    names = ["b", "", "ab", "a", "é", "a\0", "😀", "Z"] * 5
    rows = [row if cls is Json else cls(**row) for row in rows_of(names)]
    for found in both_ways(window, cls, rows, top=Top(33, by="v", field="at", least=least)):
        assert (
            found.results[-1].top
            == sorted(range(40), key=names.__getitem__, reverse=not least)[:33]
        )
        assert not found.lost and not found.reports


@pytest.mark.parametrize("window", [Tumbling(100), Sliding(100)])
@pytest.mark.parametrize("values", [["n/a", *range(40)], [*range(40), "n/a"], [39, "n/a"]])
def test_top_reports_a_word_among_numbers(window, values):
    for found in both_ways(window, Json, rows_of(values), top=Top(2, by="v", field="v")):
        assert found.results[-1].top == [39, 38][: len(values) - 1]
        assert "cannot be compared" in str(found.reports[-1])


@pytest.mark.parametrize("window", [Tumbling(100), Hopping(2000, 100), Session(5), Sliding(100)])
@pytest.mark.parametrize("place", [0, 1, 40])
def test_a_word_among_numbers_is_skipped_wherever_it_is(window, place):
    rows = rows_of([*range(place), "n/a", *range(place, 40)])
    for found in both_ways(window, Json, rows, n=Count(), least=Min("v"), most=Max("v")):
        last = found.results[-1]
        assert (last.n, last.least, last.most) == (41, 0, 39) and not found.lost
        assert "most has skipped values" in str(found.reports[-1])


POOLS = [
    [1, 2, -3, None],
    [1, 1.0, 0.1, 0, -0.0, None],
    [2**52 + 1, -(2**52), 1, 1],
    [2**53 + 1, 2**70, 3, 3, 3, 3, 0.5],
    [True, False, None],
    [2, 3, 0.1, "n/a", {}, [1]],
]


@pytest.mark.parametrize("pool", POOLS)
@pytest.mark.parametrize("cls", [Json, object])
def test_results_have_pythons_values_and_types(pool, cls):
    values = Random(2).choices(pool, k=160)
    window = Aggregate(Tumbling(8), time="at", a=Sum("v"), b=Mean("v"), c=Min("v"), d=Max("v"))
    wanted = []
    for start in range(0, len(values), 8):
        own = [each for each in values[start : start + 8] if isinstance(each, int | float)]
        total = reduce(add, own, 0)
        wanted.append((total, total / len(own), min(own), max(own)))
    for random in None, Random(1), Random(5):
        found = run(window, cls, rows_of(values), random)
        assert repr([(e.a, e.b, e.c, e.d) for e in found.results]) == repr(wanted)
        assert len(found.lost) == sum(isinstance(each, str | dict | list) for each in values)
