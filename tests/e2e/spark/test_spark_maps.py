"""Maps, key functions and local days on a DataFrame."""

import asyncio
from dataclasses import dataclass

import pytest

import activebroker as ab
from activebroker.spark import apply
from activebroker.windows import Aggregate, Count, Tumbling

pytestmark = [
    pytest.mark.spark,
    pytest.mark.slow,
    pytest.mark.timeout(400),
    pytest.mark.filterwarnings("ignore:PySpark does not yet fully support pandas:FutureWarning"),
]


@dataclass(frozen=True)
class Double:
    n: int


def parity(row) -> int:
    return row.id % 2


async def ask(row) -> Double | None:
    return await asyncio.sleep(0.01, Double(2 * row.id)) if row.id else None


def days(key):
    return Aggregate(Tumbling(86400, zone="Europe/Berlin"), key=key, time="id", n=Count())


@pytest.mark.parametrize(
    ("filter", "expected"),
    [
        (ab.Map(lambda row: Double(2 * row.id) if row.id else None), [(2,), (4,)]),
        (ab.FlatMap(lambda row: [row, row] if row.id == 1 else []), [(1, [(1,)])] * 2),
        (ab.FlatMap(lambda row: row.parts), [(0,), (1,), (2,)]),
        (ab.Async(ab.Map(ask), concurrency=2), [(2,), (4,)]),
        (ask, [(1, [(1,)]), (2, [(2,)])]),
        (days(parity), [(0, -3600, 82800, 2), (1, -3600, 82800, 1)]),
        (days(lambda row: 'a"b'), [('a"b', -3600, 82800, 3)]),
    ],
)
def test_the_rows(spark, filter, expected):
    df = spark.range(3, numPartitions=1).selectExpr("id", "array(struct(id as n)) as parts")
    assert sorted(apply(df, filter).collect()) == expected


def test_dicts_need_an_output(spark):
    with pytest.raises(ab.errors.EventTypeError, match="output="):
        apply(spark.range(3), ab.Map(lambda row: {"n": row.id}))
