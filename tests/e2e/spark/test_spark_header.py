"""The header of an event means on a DataFrame what it means on a channel."""

import logging
import os
import random
import time
from dataclasses import dataclass

import pytest

import activebroker as ab
from activebroker.spark import apply, udf

pytestmark = [pytest.mark.spark, pytest.mark.timeout(300), pytest.mark.usefixtures("few_tasks")]

BEGAN = time.time_ns()


@dataclass(frozen=True)
class Sale:
    n: int
    till: str
    shop: int


@dataclass(frozen=True)
class Header:
    n: int
    type: str
    supplier: str
    seq: int
    recent: bool


SALES = [Sale(n, "ab"[n % 3 == 0], n % 4) for n in range(24)]
COLUMNS = "n long, till string, shop long"


class Early(ab.FIFOFilter):
    """Remembers nothing, and has a predicate."""

    def enqueue(self, event):
        if event.content.n % 2 and event.seq < 4 and event.supplier != "":
            super().enqueue(event)


class EarlyOfAll(Early):
    shared = True


def header_of(event):
    recent = BEGAN < event.time <= time.time_ns()
    return Header(event.content.n, event.type, event.supplier, event.seq, recent)


class Headers(ab.FIFOFilter):
    """Another function reads the header."""

    output = Header

    def enqueue(self, event):
        if event.content.n % 2:
            super().enqueue(event.replace(header_of(event)))


class HeadersOfAll(Headers):
    shared = True


class ByShop(ab.KeyedFilter):
    key = "shop"
    output = Header

    def enqueue(self, event):
        if event.content.n % 2:
            self.forward(header_of(event))


class ByShopOfAll(ByShop):
    shared = True


@pytest.fixture
def few_tasks(spark):
    name = "spark.sql.shuffle.partitions"
    before = spark.conf.get(name)
    spark.conf.set(name, "2")
    yield
    spark.conf.set(name, before)


def on_a_channel(filter, sales=SALES):
    with ab.Fabric() as fabric:
        channel = fabric.channel("sales", Sale)
        with channel.derive(filter, at="consumer").subscribe() as events:
            suppliers = {till: channel.supplier(till) for till in "ab"}
            for sale in sales:
                suppliers[sale.till].publish(sale)
            channel.close()
            return sorted(tuple(vars(event.content).values()) for event in events)


def shuffled(sales):
    """With a row that is no event, and so has no number."""
    rows = [*(tuple(vars(sale).values()) for sale in sales), (None, "a", 1)]
    return random.Random(1).sample(rows, len(rows))


def rows_of(df):
    return sorted(map(tuple, df.collect()))


BY = {"event_type": Sale, "supplier": "till", "order_by": "n", "on_error": "skip"}


@pytest.mark.slow
@pytest.mark.parametrize("filter", [Early, EarlyOfAll, Headers, HeadersOfAll, ByShop, ByShopOfAll])
def test_a_batch_has_the_headers_of_a_channel(spark, filter):
    expected = on_a_channel(filter)
    assert len(expected) >= 3
    assert rows_of(apply(spark.createDataFrame(shuffled(SALES), COLUMNS), filter, **BY)) == expected


@pytest.mark.slow
@pytest.mark.parametrize("filter", [Headers, ByShop])
def test_rows_without_an_order_are_numbered_without_gaps(spark, filter):
    df = spark.createDataFrame([(1, "ab"[n % 2], n) for n in range(12)], COLUMNS)
    found = apply(df, filter, event_type=Sale, supplier="till").select("supplier", "seq")
    assert rows_of(found) == [(till, seq) for till in "ab" for seq in range(6)]


@pytest.mark.slow
@pytest.mark.parametrize("filter", [ByShop, ByShopOfAll])
def test_numbers_continue_in_a_query_that_restarts(spark, filter, tmp_path):
    source, checkpoint, sink = (str(tmp_path / name) for name in ("in", "so far", "out"))
    for sales in (SALES[:7], SALES[7:]):
        spark.createDataFrame(shuffled(sales), COLUMNS).write.mode("append").parquet(source)
        df = apply(spark.readStream.schema(COLUMNS).parquet(source), filter, **BY)
        writer = df.writeStream.option("checkpointLocation", checkpoint)
        assert writer.trigger(availableNow=True).start(sink).awaitTermination(200)
    assert rows_of(spark.read.parquet(sink)) == on_a_channel(filter)


class Fresh(ab.FIFOFilter):
    def enqueue(self, event):
        if event.time > BEGAN and event.supplier != "a":
            super().enqueue(event)


def test_what_rows_cannot_give_is_refused_or_reported(spark, tmp_path, caplog):
    stream = spark.readStream.schema(COLUMNS).parquet(os.fspath(tmp_path))
    with pytest.raises(ab.errors.InvalidFilter, match="rows in SQL have no order"):
        udf(Early, Sale)
    with pytest.raises(ab.errors.InvalidFilter, match="each micro-batch"):
        apply(stream, Early)
    with caplog.at_level(logging.WARNING):
        for filter in (Early, Fresh):
            apply(spark.createDataFrame([], COLUMNS), filter)
    for words in ("it reads event.seq", "Fresh reads event.supplier", "Fresh reads the time"):
        assert words in caplog.text


class First(ab.FIFOFilter):
    def enqueue(self, event):
        if event.seq == 0:
            super().enqueue(event)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "expected"), [("a.b", 2), ("`a.b`", 2), ("c`d", 3), ("route.stops", 3)]
)
def test_a_name_is_that_of_a_column_or_else_a_path(spark, name, expected):
    rows = [(1, 2, 2, (2,)), (2, 1, 3, (3,)), (3, 3, 1, (1,))]
    df = spark.createDataFrame(rows, "n int, `a.b` int, `c``d` int, route struct<stops: int>")
    assert [row.n for row in apply(df, First, order_by=name).collect()] == [expected]
    assert apply(df, First, supplier=name).columns == df.columns
