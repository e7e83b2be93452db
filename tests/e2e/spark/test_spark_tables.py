"""Tables on DataFrames, and in filters that run as Spark jobs."""

from dataclasses import dataclass

import pytest

import activebroker as ab
from activebroker.spark import apply, udf
from activebroker.windows import Aggregate, Count, Tumbling

pytestmark = pytest.mark.slow


@dataclass(frozen=True)
class Payment:
    card: int
    at: int


def test_each_apply_has_the_rows_of_its_time(spark, fabric):
    cards = fabric.channel("cards", ab.Json)
    known = cards.table(key="card")
    df = spark.range(4, numPartitions=1).selectExpr("id AS card", "id AS at")
    with cards.supplier() as bank:
        bank.publish({"card": 1})
        unknown = apply(df, lambda p: p.card not in known)
        bank.publish({"card": 2})
    assert [row.card for row in apply(unknown, lambda p: p.card in known).collect()] == [2]
    assert df.filter(udf(lambda p: p.card in known, Payment)("card")).count() == 2
    window = Aggregate(Tumbling(10), time="at", where=lambda p: p.card in known, n=Count())
    assert [row.n for row in apply(df, window).collect()] == [2]


def test_lookups_as_of_the_time_of_rows(spark, fabric):
    known = ab.load_table([Payment(1, 2)], key="card", time="at")

    class Known(ab.KeyedFilter):
        key = "card"

        def enqueue(self, event):
            if event.content.card in known:
                super().enqueue(event)

    df = spark.range(4, numPartitions=1).selectExpr("1L AS card", "id AS at")
    assert [row.at for row in apply(df, Known, order_by="at").collect()] == [2, 3]
    assert apply(df, ab.Map(lambda p: known.get(p.card), output=Payment)).count() == 2
    payments = fabric.channel("payments", Payment)
    with payments.derive(Known, at="spark").subscribe(timeout=120) as events:
        with payments.supplier() as shop:
            shop.publish_batch([Payment(1, at) for at in range(4)])
        assert [next(iter(events)).content.at for _ in range(2)] == [2, 3]
