"""One suite of filters at every place: each forwards what it forwards in plain Python.

The rows are the generated ones of the tricky filters, and real flights in the same columns. Spark
has them in a table with a collation, a CHAR, and columns that no field of an event can be. Rows on
which a filter raises are lost at every place. Every third filter, or with `--rounds 3` all.
"""

from collections.abc import Callable, Iterator
from decimal import Decimal
from functools import reduce
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from brokers_for_tests import PATIENCE, Brokers, joining
from tricky_filters_for_tests import TRICKY, Expected, Tricky, contents, rows

from activebroker.cli.demo.flights import ORIGINS, days
from activebroker.core.errors import InvalidFilter
from activebroker.events import type_of
from activebroker.spark import apply, udf

pytestmark = [pytest.mark.spark, pytest.mark.slow, pytest.mark.timeout(1800)]

AT_ONCE = 25  # filters in one query
PADDED = [
    Tricky("char: without its spaces", lambda f: f.c == "JFK"),
    Tricky("char: with its spaces", lambda f: f.c != "a   "),
    Tricky("char: order", lambda f: f.c is not None and f.c > "a"),
]
# SQL evaluates a condition on single rows; a streaming query has state by key only.
REMEMBER = {f"programs: {name}" for name in ("rising", "each third", "the first of each")}
MAY_REMEMBER = REMEMBER | {"programs: forwards a change"}  # it sets an attribute
NO_CONDITION = MAY_REMEMBER | {"programs: forwards twice"}
# With it, Spark 4.3 refuses any function in Arrow over files that have a column with a collation.
COLUMNAR = "spark.sql.execution.arrow.pythonUDF.columnarInput.enabled"

Found = dict[str, list[tuple[int, int | None]]]


def in_columns(flight: dict[str, Any]) -> dict[str, Any]:
    hour, delay = flight["time_hour"], flight["dep_delay"]
    naive = hour.replace(tzinfo=None)
    return {
        "i": flight["arr_delay"],
        "j": flight["flight"],
        "k": delay,
        "t": flight["hour"],
        "f": delay,
        "e": flight["air_time"],
        "g": flight["minute"] / 4,
        "s": flight["origin"],
        "u": flight["dest"],
        "y": flight["carrier"].encode(),
        "m": Decimal(flight["distance"]) / 100,
        "n": Decimal(flight["minute"]) / 2,
        "d": hour.date(),
        "at": naive,
        "on": naive.replace(hour=12),
        "seen": hour,
        "b": None if delay is None else delay > 0,
        "tags": [flight["origin"], flight["dest"]],
        "q": [flight["day"], flight["month"]],
        "r": {"x": delay, "y": flight["tailnum"], "z": {"w": flight["air_time"], "at": naive}},
    }


@pytest.fixture(scope="module")
def table() -> pa.Table:
    generated = rows(150).drop_columns("number")
    flights = [in_columns(each) for origin in ORIGINS for each in days(origin, 1)[0].to_pylist()]
    both = pa.concat_tables([generated, pa.Table.from_pylist(flights, generated.schema)])
    padded = [None if text is None else text.ljust(4) for text in both["u"].to_pylist()]
    return both.append_column("c", [padded]).append_column("number", [range(len(both))])


@pytest.fixture(scope="module")
def suite(pytestconfig: pytest.Config) -> list[Tricky]:
    step = 1 if pytestconfig.getoption("rounds") >= 3 else 3
    chosen = [each for n, each in enumerate(TRICKY) if n % step == 0 or each.name in NO_CONDITION]
    assert len(chosen) - len(NO_CONDITION) >= 60
    return [*chosen, *PADDED]


@pytest.fixture(scope="module")
def expected(suite: list[Tricky], table: pa.Table) -> Found:
    objects = contents(table)
    return {each.name: Expected.of(each, objects).forwarded for each in suite}


@pytest.fixture(scope="module")
def stored(spark: Any, table: pa.Table, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The name of Spark's table."""
    path = tmp_path_factory.mktemp("rows") / "rows.parquet"
    pq.write_table(table, path)
    frame = spark.read.parquet(str(path))
    frame = frame.selectExpr("*", "map('a', i) AS `a map`", "INTERVAL 1 DAY AS span")
    types = dict(frame.dtypes) | {"s": "string COLLATE UTF8_LCASE", "c": "CHAR(4)"}
    columns = ", ".join(f"`{name}` {type}" for name, type in types.items())
    spark.sql(f"CREATE TABLE everywhere ({columns}) USING parquet")
    frame.write.insertInto("everywhere")
    yield "everywhere"
    spark.sql("DROP TABLE everywhere")


@pytest.mark.parametrize("at", ["supplier", "dallas", "spark"])
def test_on_a_channel(
    at: str,
    suite: list[Tricky],
    table: pa.Table,
    expected: Found,
    plain_brokers: Brokers,
    spark: Any,
) -> None:
    with joining(plain_brokers) as fabric:
        channel = fabric.channel(f"everywhere at {at}", table.schema)
        taking = {
            each.name: channel.derive(each.filter, at=at).subscribe(timeout=PATIENCE)
            for each in suite
        }
        in_tasks = [each for each in fabric.status()["members"] if "-spark-" in each["name"]]
        assert len(in_tasks) == (at == "spark")
        with channel.supplier("A") as supplier:
            supplier.publish_batch(table)
        channel.close()
        for name, events in taking.items():
            found = [(event.content.number, event.content.k) for event in events]
            assert sorted(found, key=str) == expected[name], name


def check(
    suite: list[Tricky],
    expected: Found,
    refused: set[str],
    filtered: Callable[[Tricky], Any],
    collect: Callable[[Any], list[Any]] = lambda frame: frame.collect(),
) -> None:
    """Each filter makes a DataFrame with the expected rows, or is one of those that are refused."""
    from pyspark.sql.functions import lit

    frames, found = [], {}
    for each in suite:
        if each.name in refused:
            with pytest.raises(InvalidFilter, match="may remember events"):
                filtered(each)
        else:
            frames.append(filtered(each).select(lit(each.name).alias("name"), "number", "k"))
            found[each.name] = []
    for first in range(0, len(frames), AT_ONCE):
        together = reduce(lambda one, two: one.union(two), frames[first : first + AT_ONCE])
        for name, number, k in collect(together):
            found[name].append((number, k))
    assert [name for name in found if sorted(found[name], key=str) != expected[name]] == []


def input_of(each: Tricky, frame: Any) -> Any:
    """A filter that changes a row or forwards it twice makes new rows, which have only fields."""
    return frame.drop("a map", "span") if each.name in NO_CONDITION - REMEMBER else frame


def test_on_a_dataframe(suite: list[Tricky], expected: Found, spark: Any, stored: str) -> None:
    frame = spark.table(stored)

    def filtered(each: Tricky) -> Any:
        order = "number" if each.name in REMEMBER else ()
        return apply(input_of(each, frame), each.filter, order_by=order, on_error="skip")

    check(suite, expected, set(), filtered)


def test_in_sql(
    suite: list[Tricky], table: pa.Table, expected: Found, spark: Any, stored: str
) -> None:
    def filtered(each: Tricky) -> Any:
        function = udf(each.filter, type_of(table.schema).cls, on_error="skip")
        spark.udf.register("wanted", function)
        arguments = ", ".join(f"`{name}`" for name in function.fields)
        return spark.sql(f"SELECT * FROM {stored} WHERE wanted({arguments})")

    spark.conf.set(COLUMNAR, "false")
    try:
        tables = NO_CONDITION - MAY_REMEMBER  # these become table functions
        check([each for each in suite if each.name not in tables], expected, MAY_REMEMBER, filtered)
    finally:
        spark.conf.unset(COLUMNAR)


def test_in_a_streaming_query(
    suite: list[Tricky], expected: Found, spark: Any, stored: str
) -> None:
    def collect(frame: Any) -> list[Any]:
        writer = frame.writeStream.format("memory").queryName("found")
        assert writer.trigger(availableNow=True).start().awaitTermination(10 * PATIENCE)
        return spark.table("found").collect()

    frame = spark.readStream.table(stored)
    check(
        suite,
        expected,
        MAY_REMEMBER,
        lambda each: apply(input_of(each, frame), each.filter, on_error="skip"),
        collect,
    )
