"""A keyed filter over a DataFrame, or in a streaming query: a key's rows are in one task, in order.

What becomes of a key depends on its own rows, in order, and on the watermark of its stream at each
of them. So each row is given the newest time of its stream so far, in a column, and then the keys
are divided among tasks, in which their streams continue side by side.

In a batch that column is a window of Spark's. In a streaming query it is made in two steps. First
the rows of whole streams come to one task, which sorts them and gives each the newest time in this
micro-batch. Then they go to one of `BUCKETS` groups, by the key. A group's state is what a broker
has in a checkpoint; in it are the newest times from earlier micro-batches. In each micro-batch all
groups receive the newest times of all streams, so that timers run in groups without rows, too.

Between the steps rows travel as Arrow tables in columns of bytes: what holds a state in Spark has
pandas' types, in which a null and a NaN are one.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass
from typing import TYPE_CHECKING

import pyarrow as pa

from activebroker.core.combinations import Feature, check
from activebroker.core.errors import InvalidFilter
from activebroker.events import EventType
from activebroker.events.paths import path_of
from activebroker.filters import FilterSpec, KeyedFilter, key_fields
from activebroker.filters.event_time.timescale import LAST_YEAR, TimeScale
from activebroker.filters.key_selector import holds_json
from activebroker.filters.keyed import scale_of, watermark_of
from activebroker.spark.dataframe.broadcast import with_tables
from activebroker.spark.dataframe.frame import (
    column,
    contents,
    field_column,
    forwarded,
    named,
    quoted,
    spark_type,
)
from activebroker.spark.dataframe.keyed_streams import (
    BUCKET,
    BUCKETS,
    LAST,
    NEWEST,
    ORDER,
    SEQ,
    SUPPLIER,
    KeyedTask,
)
from activebroker.spark.dataframe.operators import with_state
from activebroker.spark.dataframe.streams import Task
from activebroker.spark_engine.jobs.columns import arrow_of
from activebroker.spark_engine.jvm.versions import takes_groups_of_rows

if TYPE_CHECKING:
    from pyspark.sql import Column, DataFrame
    from pyspark.sql.types import StructType

log = logging.getLogger(__name__)

PART, PLACE = "$part", "$place"


def apply_keyed(
    df: DataFrame,
    task: Task,
    spec: FilterSpec,
    type: EventType,
    stream: Column | None,
    order: list[Column],
    numbers: bool,
) -> DataFrame:
    """What a keyed filter forwards of the rows of a DataFrame, which may be a streaming one. With
    `numbers`, it may read `event.seq`."""
    from pyspark.sql import functions as f

    cls = spec.cls
    assert issubclass(cls, KeyedFilter)
    time = cls.time if cls.moves_clock() else None
    if cls.moves_clock() and time is None:
        raise InvalidFilter(
            f"Filter {spec.name} uses the time of publication, which the rows of a DataFrame do "
            f'not have. Name a column that has their time: class OnRows({spec.name}): time = "at".'
        )
    if not order and (cls.moves_clock() or cls.shared) and cls.time is not None:
        order = [field_column(type, cls.time)]
    parts = dividing(df, type, key_fields(cls))
    if (declared := watermark_of(cls)) is not None and declared.max_jump is not None:
        if df.isStreaming:
            subject = f"The max_jump of {spec.name} works in a query only with shared = True"
            check(subject, Feature.DATAFRAME, Feature.STREAMED_MAX_JUMP)
        # Whether a jump is confirmed depends on the stream's next row, whatever its key is.
        time, parts = None, []
    if not order:
        log.warning(
            "filter %s gets the rows of a key in no certain order; give apply order_by=", spec.name
        )
        if numbers and not df.isStreaming:
            order = [f.monotonically_increasing_id()]
    result = forwarded(df, type.schema.names, spec.output)
    numbered = numbers if df.isStreaming else bool(order)
    keyed = KeyedTask(task, time, numbered, pa.schema(arrow_of(result)))
    streams = [] if cls.shared or stream is None else [stream]
    rows = Rows(df, keyed, type, named(stream), streams, order, parts)
    if df.isStreaming:
        return in_query(rows, result, [*streams, *parts])
    return _in_batch(rows, result, numbers, scale_of(cls, [type]))


@dataclass(frozen=True)
class Rows:
    """The rows of a DataFrame: what `supplier` they are of, which `streams` they make (none: one),
    how these are sorted, and by which columns of the key they may be divided among tasks."""

    df: DataFrame
    keyed: KeyedTask
    type: EventType
    supplier: Column
    streams: list[Column]
    sorting: list[Column]
    dividing: list[Column]


def dividing(df: DataFrame, type: EventType, fields: tuple[str, ...] | None) -> list[Column]:
    """The columns of the key whose values have the same hash in Spark if they are equal in Python:
    floats do not. It is right to divide by some of the key only, or by nothing."""
    from pyspark.sql import types as t

    return [
        field_column(type, name)
        for name in fields or ()
        if not isinstance(spark_type(df, path_of(type, name)), t.FloatType | t.DoubleType)
        if not holds_json(path_of(type, name))  # the texts of 1 and 1.0 differ
    ]


def _in_batch(rows: Rows, result: StructType, numbers: bool, scale: TimeScale) -> DataFrame:
    from pyspark.sql import Window
    from pyspark.sql import functions as f

    whole = Window.partitionBy(*rows.streams)
    head = [rows.supplier]
    if rows.sorting:
        place = f.row_number().over(whole.orderBy(*rows.sorting)) - 1
        head.append(place.cast("long").alias(PLACE))
    if rows.keyed.time is not None:
        until = whole.orderBy(*rows.sorting)
        until = until.rowsBetween(Window.unboundedPreceding, Window.currentRow)
        head.append(f.max(_times(rows, scale)).over(until).alias(NEWEST))
        head.append(f.max(_times(rows, scale)).over(whole).alias(LAST))
    parts = [each.alias(f"{PART}{i}") for i, each in enumerate(rows.dividing)]
    df = rows.df.select(*head, *parts, *contents(rows.df, rows.keyed.task.names))
    if numbers:  # each supplier's events are counted apart, also if they are one stream
        before = Window.partitionBy(column(SUPPLIER)).orderBy(column(PLACE))
        before = before.rowsBetween(Window.unboundedPreceding, -1)
        bad = f.expr(" OR ".join(["FALSE", *rows.keyed.task.misfits()]))
        df = df.withColumn(SEQ, f.count(f.when(bad, None).otherwise(1)).over(before))
    elif rows.sorting:
        df = df.withColumn(SEQ, column(PLACE))
    streams = [column(SUPPLIER)] if rows.streams else []
    by = [*streams, *(column(f"{PART}{i}") for i in range(len(parts)))]
    df = df.repartition(*by) if by else df.coalesce(1)
    inside = [*streams, *([column(PLACE)] if rows.sorting else [])]
    if inside:
        df = df.sortWithinPartitions(*inside)
    df = df.drop(PLACE, *(f"{PART}{i}" for i in range(len(parts))))
    return df.mapInArrow(with_tables(rows.keyed.task.tables, rows.keyed.whole), result)


def _times(rows: Rows, scale: TimeScale) -> Column:
    """The times that advance the watermark: of rows that can be events, and no NaN or "never"."""
    from pyspark.sql import functions as f

    assert rows.keyed.time is not None
    time = quoted(*path_of(rows.type, rows.keyed.time).steps)
    bad = [f"{time} IS NULL", *rows.keyed.task.misfits()]
    if scale.kind == "timestamp":
        bad.append(f"year({time}) >= {LAST_YEAR.year}")
    else:
        bad.append(f"{time} >= {scale.last}")  # as NaN is, to Spark
    return f.expr(f"IF({' OR '.join(bad)}, NULL, {time})")


def in_query(
    rows: Rows, result: StructType, by: list[Column], wanted: str | None = None
) -> DataFrame:
    """`by` decides a row's bucket. One that is not `wanted`, in SQL, gets to none."""
    from pyspark.sql import functions as f

    keyed = rows.keyed
    bucket = f.pmod(f.hash(*by), f.lit(BUCKETS)) if by else f.lit(0)
    if wanted is not None:
        bucket = f.when(f.expr(wanted), bucket).otherwise(-1)
    order = [each.alias(f"{ORDER}{i}") for i, each in enumerate(rows.sorting)]
    df = rows.df
    if not takes_groups_of_rows():
        df = df.repartition(1)  # each task makes one row for each bucket
    elif rows.sorting or keyed.numbered:
        df = df.repartition(*rows.streams) if rows.streams else df.repartition(1)
    fields = contents(df, keyed.task.names)
    df = df.select(rows.supplier, bucket.cast("int").alias(BUCKET), *order, *fields)

    columns = f"`{BUCKET}` int, rows binary, newest binary, counts binary"
    packed = df.mapInArrow(with_tables(keyed.task.tables, keyed.packed), columns)
    made = with_state(packed, BUCKET, with_tables(keyed.task.tables, keyed.step))
    return made.mapInArrow(keyed.unpacked, result)
