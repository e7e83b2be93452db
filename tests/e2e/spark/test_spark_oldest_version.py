"""A pipeline runs on every PySpark that we allow, or names the version that it needs."""

import json
from dataclasses import dataclass
from datetime import UTC, datetime

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import activebroker as ab
from activebroker.core.errors import SparkUnavailable
from activebroker.fabric.broker.spark_brokers import _slots
from activebroker.spark import apply_each, run
from activebroker.spark_engine.jvm.versions import installed
from activebroker.windows import Aggregate, Count, Deduplicate, IntervalJoin, Sum, Tumbling

pytestmark = [pytest.mark.spark, pytest.mark.slow, pytest.mark.timeout(300)]
ORDERS = [{"id": n, "at": 20 * n, "cents": n} for n in range(6)]


@dataclass(frozen=True)
class Order:
    id: int
    at: int
    cents: int


def write_lines(path, rows):
    path.parent.mkdir(exist_ok=True)
    path.write_text("".join(f"{json.dumps(row)}\n" for row in rows))


@pytest.mark.parametrize("type", [Order, ab.Json], ids=["typed", "json"])
def test_sources_a_join_a_lookup_a_window_and_sinks(spark, tmp_path, type):
    pq.write_table(pa.Table.from_pylist(ORDERS), tmp_path / "orders.parquet")
    write_lines(tmp_path / "payments.jsonl", ORDERS[1:])

    def shop(fabric):
        orders, payments = fabric.channel("orders", type), fabric.channel("payments", type)
        orders.add_source(f"{tmp_path}/orders.parquet")
        payments.add_source(f"{tmp_path}/payments.jsonl")
        prices = fabric.table(ORDERS, key="id", name="prices")
        paid = fabric.derive([orders, payments], IntervalJoin(key="id", time="at", between=(0, 5)))
        priced = paid.map(lambda pair: Order(0, int(pair.time), prices[pair.id]["cents"]))
        window = Aggregate(Tumbling(60), key="id", time="at", cents=Sum("cents"))
        priced.derive(window, name="totals").add_sink(f"{tmp_path}/totals.parquet/")
        orders.union(payments).add_sink(f"{tmp_path}/both.jsonl")

    frames = run(shop, sinks=True)
    assert sorted(pq.read_table(tmp_path / "totals.parquet")["cents"].to_pylist()) == [3, 12]
    assert len((tmp_path / "both.jsonl").read_text().splitlines()) == 11
    assert sorted((row.start, row.cents) for row in frames["totals"].collect()) == [
        (0, 3),
        (60, 12),
    ]
    assert not frames.lost


def test_a_batch_in_the_order_of_a_timestamp(spark):
    rows = [(1, 0, day, datetime(2026, 1, day, tzinfo=UTC)) for day in (2, 1, 3)]
    orders = spark.createDataFrame(rows, "id long, at long, cents long, sent timestamp")

    def shop(fabric):
        first = Deduplicate(key="id", time="at", within=60)
        fabric.channel("orders", Order).derive(first, name="first")

    frames = run(shop, {"orders": orders}, order_by={"orders": "sent"})
    assert [row.cents for row in frames["first"].collect()] == [1]


def test_a_set_of_rules(spark):
    matches = apply_each(spark.range(3), {"large": lambda row: row.id > 1})
    assert [(row.content.id, row.names) for row in matches.collect()] == [(2, ["large"])]


def test_a_streaming_query(spark, tmp_path):
    write_lines(tmp_path / "orders/1.json", ORDERS)
    orders = spark.readStream.json(str(tmp_path / "orders"), "id long, at long, cents long")

    def shop(fabric):
        window = Aggregate(Tumbling(60), time="at", n=Count())
        minutes = fabric.channel("orders", Order).derive(window, name="minutes")
        minutes.derive(Aggregate(Tumbling(3600), time="start", n=Sum("n")), name="hours")

    frames, output = run(shop, {"orders": orders}), str(tmp_path / "minutes")
    writer = frames["minutes"].writeStream.trigger(availableNow=True)
    writer.start(output, checkpointLocation=str(tmp_path / "checkpoint")).awaitTermination()
    assert [(row.start, row.n) for row in spark.read.parquet(output).collect()] == [(0, 3)]
    if installed() < (4, 0):
        with pytest.raises(SparkUnavailable, match=r"needs PySpark 4\.\d or later"):
            frames["hours"]


def test_the_scheduler_counts_the_slots_for_brokers(spark):
    assert _slots(spark.sparkContext) == spark.sparkContext.defaultParallelism
