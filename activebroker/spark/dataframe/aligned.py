"""A window, a pattern or a shared keyed filter over a DataFrame: rows of all suppliers by time.

In a batch, Spark does what an aligner does in a fabric. It gives each row its *place*, which is its
time, or its supplier's watermark if it is late; divides the rows by key; and sorts them by place,
supplier and number. In a streaming query each bucket of `keyed.py` has an aligner of its own, and
is sent the progress of all suppliers in place of the other buckets' rows.
"""

from __future__ import annotations

import logging
import math
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

import pyarrow as pa

from activebroker.core.combinations import Feature, check
from activebroker.core.errors import InvalidArgument, InvalidFilter
from activebroker.events import EventType
from activebroker.events.paths import FieldPath, path_of
from activebroker.filters import Envelope, FilterSpec, KeyedFilter, key_fields
from activebroker.filters.event_time.operator import key_function_of
from activebroker.filters.event_time.settings import Watermark
from activebroker.filters.event_time.shifts import TICKS, ticks_in
from activebroker.filters.event_time.timescale import LAST_YEAR, TimeScale
from activebroker.filters.keyed import lateness_of, scale_of, watermark_of
from activebroker.spark.dataframe.aligned_streams import PLACE, AlignedTask
from activebroker.spark.dataframe.broadcast import with_tables
from activebroker.spark.dataframe.frame import (
    Frame,
    column,
    contents,
    field_column,
    forwarded,
    named,
    quoted,
    spark_type,
)
from activebroker.spark.dataframe.keyed import PART, Rows, dividing, in_query
from activebroker.spark.dataframe.keyed_streams import LAST, SEQ, SUPPLIER
from activebroker.spark.dataframe.streams import Task
from activebroker.spark_engine.jobs import executors
from activebroker.spark_engine.jobs.columns import arrow_of
from predicate_extract.backends.truth import Unfaithful

if TYPE_CHECKING:
    from pyspark.sql import Column, DataFrame

log = logging.getLogger(__name__)

NAMELESS = "(none)"  # the supplier of rows in which that column is null or empty
ROW, WANTED = "$row", "$wanted"


@dataclass(frozen=True)
class _Timing:
    field: str
    path: FieldPath
    scale: TimeScale
    lateness: float
    watermark: Watermark
    key: tuple[str, ...] | None


def is_aligned(df: DataFrame, spec: FilterSpec, envelope: Envelope) -> bool:
    """Whether a filter gets the rows of all suppliers in time order. A keyed one in a query has to
    ask for that with a `Watermark`: a query has no idle timeout, and so could stall."""
    if envelope.alignment is None:
        return False
    return spec.operator is not None or not df.isStreaming or watermark_of(spec.cls) is not None


def apply_aligned(
    df: DataFrame,
    task: Task,
    spec: FilterSpec,
    type: EventType,
    stream: Column | None,
    order: list[Column],
    wanted: str | None,
    only_native: bool = False,
) -> DataFrame:
    """The results for the rows of a DataFrame. `wanted` is the filter's predicate in SQL."""
    from pyspark.sql import functions as f

    timing = _timing(spec, type)
    _check(spec.name, timing.watermark, df.isStreaming, stream is not None, bool(order))
    if stream is not None:
        stream = f.when(f.length(stream) > 0, stream).otherwise(NAMELESS)
    output = spec.output if spec.operator is None else spec.output_type(type).cls
    result = forwarded(df, type.schema.names, output)
    if spec.operator is not None and not (df.isStreaming or order or task.envelope.tables):
        from activebroker.spark.dataframe.native_windows import NativeWindows  # needs the extra

        with suppress(Unfaithful):
            native = NativeWindows(spec.operator, type, Frame.of(df).meant(type))
            time = _time(df, timing, " OR ".join(["FALSE", *task.misfits()]))
            return native.results(df.filter(wanted or "TRUE"), task, time, named(stream), result)
    if only_native:
        raise Unfaithful
    executors.check(df.sparkSession)
    parts = dividing(df, type, timing.key)
    if not df.isStreaming:
        aligned = AlignedTask(task, None, True, pa.schema(arrow_of(result)))
        # A keyed filter may read `event.seq`; and each row's time may let one of its keys expire.
        whole = spec.operator is None
        order = order or [field_column(type, timing.field)] * whole
        rows = _placed(df, task, timing, stream, order, parts, wanted)
        return _readable_key(
            _divided(rows, len(parts), whole).mapInArrow(
                with_tables(task.tables, aligned.whole), result
            ),
            spec,
            type,
        )
    # Whether a jump is confirmed depends on the supplier's next row, whatever its key is.
    jumps = timing.watermark.max_jump is not None
    aligned = AlignedTask(task, None if jumps else timing.field, True, pa.schema(arrow_of(result)))
    streams, order = [] if stream is None else [stream], order or [field_column(type, timing.field)]
    buckets = Rows(df, aligned, type, named(stream), streams, order, [] if jumps else parts)
    return _readable_key(in_query(buckets, result, buckets.dividing, wanted), spec, type)


def _readable_key(results: DataFrame, spec: FilterSpec, type: EventType) -> DataFrame:
    """A key function without an annotation gives JSON, whose strings would keep their quotes."""
    from pyspark.sql import functions as f

    key = None if spec.operator is None else key_function_of(spec.operator, "")
    if key is None or key.path(type).kind is not None or ("key", "string") not in results.dtypes:
        return results
    return results.withColumn("key", f.get_json_object("key", "$"))


def _timing(spec: FilterSpec, type: EventType) -> _Timing:
    if (operator := spec.operator) is None:
        cls = spec.cls
        assert issubclass(cls, KeyedFilter) and cls.time is not None
        path, scale = path_of(type, cls.time), scale_of(cls, [type])
        watermark = watermark_of(cls) or Watermark()
        return _Timing(cls.time, path, scale, lateness_of(cls), watermark, key_fields(cls))
    if (field := operator.time_field("")) is None:
        raise InvalidFilter(
            f"{spec.name} uses the time of publication, which the rows of a DataFrame do not have. "
            'Name the column that has their time, as in time="at".'
        )
    if not operator.shared:
        raise InvalidFilter(
            f"{spec.name} evaluates each supplier alone, which apply cannot do. Make it shared, "
            "and put the supplier's column in its key."
        )
    scale = operator.scale({"": type})
    key = None if key_function_of(operator, "") else operator.key_fields("")
    return _Timing(field, path_of(type, field), scale, operator.lateness, operator.watermark, key)


def _check(name: str, watermark: Watermark, streams: bool, supplied: bool, ordered: bool) -> None:
    if not streams and ordered and watermark.max_jump is not None:
        subject = f"The max_jump of {name} does not work with order_by"
        check(subject, Feature.DATAFRAME, Feature.ORDERED_MAX_JUMP, error=InvalidArgument)
    if streams and watermark.suppliers and not supplied:
        raise InvalidArgument(
            f"{name} would wait for its suppliers for ever: give apply supplier=, the column that "
            "has their names."
        )
    if streams and watermark.idle_timeout is not None:
        log.warning(
            "the idle_timeout of %s has no effect in a streaming query: only rows advance its time",
            name,
        )


def _placed(
    df: DataFrame,
    task: Task,
    timing: _Timing,
    stream: Column | None,
    order: list[Column],
    parts: list[Column],
    wanted: str | None,
) -> DataFrame:
    """The rows that are `wanted`, with their suppliers, numbers and places."""
    from pyspark.sql import Window
    from pyspark.sql import functions as f

    misfits = " OR ".join(["FALSE", *task.misfits()])
    time = f.expr(_time(df, timing, misfits))
    head = [named(stream), *(each.alias(f"{PART}{i}") for i, each in enumerate(parts))]
    fields = contents(df, task.names)
    if not order:  # no row is late, so the others need not be read
        df = df if wanted is None else df.filter(wanted)
        seq = f.monotonically_increasing_id()
        return df.select(*head, seq.alias(SEQ), time.alias(PLACE), *fields)
    df = df.withColumn(ROW, f.monotonically_increasing_id())
    own = Window.partitionBy(*([] if stream is None else [stream])).orderBy(*order, column(ROW))
    own = own.rowsBetween(Window.unboundedPreceding, Window.currentRow)
    seq = f.count(f.expr(f"IF({misfits}, NULL, 1)")).over(own) - 1
    newest, lateness = f.max(time).over(own), timing.scale.span(timing.lateness)
    if timing.scale.kind != "float":  # without an overflow
        lateness = math.floor(lateness)
        newest = f.greatest(newest, f.lit(timing.scale.first + lateness))
    place = f.greatest(time, _shifted(newest, -lateness))
    is_wanted = f.expr(wanted or "TRUE").alias(WANTED)
    df = df.select(*head, seq.alias(SEQ), place.alias(PLACE), is_wanted, *fields)
    return df.filter(column(WANTED)).drop(WANTED)


def _shifted(time: Column, span: float) -> Column:
    """`shifts.shifted` in Spark. The `span` is a float if the time is."""
    from pyspark.sql import functions as f

    found = total = time + f.lit(span)
    for least, most, count, units in TICKS if span and isinstance(span, float) else ():
        if abs(span) < most and (length := ticks_in(span, count, units)) is not None:
            size, ticks = f.abs(time) + abs(span), f.rint(time * count / units)
            nearest, exact = ticks * units / count, (ticks + length) * units / count
            found = (
                f.when((size < least) | (size >= most), found)
                .when(time > nearest, f.greatest(total, exact))
                .when(time < nearest, f.least(total, exact))
                .otherwise(exact)
            )
    return found


def _divided(df: DataFrame, parts: int, with_last: bool) -> DataFrame:
    """Each key's rows in one partition, in order; `with_last`, the last place of all is in each."""
    from pyspark.sql import Window
    from pyspark.sql import functions as f

    if with_last:
        df = df.withColumn(LAST, f.max(column(PLACE)).over(Window.partitionBy()))
    names = [f"{PART}{i}" for i in range(parts)]
    df = df.repartition(*map(column, names)) if names else df.repartition(1)
    return df.sortWithinPartitions(*map(column, (PLACE, SUPPLIER, SEQ))).drop(*names)


def _time(df: DataFrame, timing: _Timing, misfits: str) -> str:
    """In SQL, a row's time on its scale; null if it has none, or can be no event."""
    from pyspark.sql.types import TimestampNTZType

    time, scale = quoted(*timing.path.steps), timing.scale
    if scale.kind != "timestamp":
        number = f"CAST({time} AS {'DOUBLE' if scale.kind == 'float' else 'BIGINT'})"
        valid = f"{time} >= {-scale.last} AND {time} < {scale.last}"  # to Spark, NaN is above
        return f"IF({misfits} OR NOT ({valid}), NULL, {number})"
    number = f"unix_micros({time})"
    if isinstance(spark_type(df, timing.path), TimestampNTZType):  # a cast uses a time zone
        minutes = f"unix_date(CAST({time} AS DATE)) * 1440L + hour({time}) * 60 + minute({time})"
        number = f"({minutes}) * 60000000 + CAST(extract(SECOND FROM {time}) * 1000000 AS BIGINT)"
    never = pa.scalar(LAST_YEAR, pa.timestamp("us")).value
    return f"IF({misfits} OR {number} >= {never}, NULL, {number})"
