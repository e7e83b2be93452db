"""Makes a DataFrame for each channel of a pipeline.

A step is native where `apply` needs no Python for it. Other steps are gathered, and become one
`mapInArrow` when their rows are needed. A step with state begins a new one, after a shuffle.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache, reduce
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from activebroker import windows
from activebroker.core.errors import ActiveBrokerError, EventRefused, InvalidArgument, suggestion
from activebroker.events import EventType
from activebroker.filters import FilterSpec, analyse, pack
from activebroker.filters.filter import Everything
from activebroker.spark.dataframe.apply import applied, wanted_rows
from activebroker.spark.dataframe.broadcast import with_tables
from activebroker.spark.dataframe.conversions import converted, would_change
from activebroker.spark.dataframe.frame import (
    Frame,
    column,
    contents,
    given_column,
    is_missing,
    quoted,
    required,
    schema_of,
)
from activebroker.spark.dataframe.lifted import presented
from activebroker.spark.dataframe.operators import with_state
from activebroker.spark.dataframe.streams import KEY
from activebroker.spark.pipeline.buckets import AT, BUCKET
from activebroker.spark.pipeline.chain import FAILURE, PACKED, Chain, Link, order_of
from activebroker.spark.pipeline.rows import HEADER, SEQ, SUPPLIER, TEXT, TIME, names_of
from activebroker.spark.pipeline.steps import Step, check_type
from activebroker.spark_engine.jobs import executors
from activebroker.spark_engine.jobs.columns import arrow_of
from predicate_extract.backends.truth import Unfaithful

if TYPE_CHECKING:
    from pyspark.sql import Column, DataFrame

log = logging.getLogger(__name__)
NAMELESS = "(none)"
_JSON_TIMES = {
    "ignoreNullFields": "false",
    "timeZone": "UTC",
    "timestampFormat": "yyyy-MM-dd'T'HH:mm:ss.SSSSSSXXX",
    "timestampNTZFormat": "yyyy-MM-dd'T'HH:mm:ss.SSSSSS",
}


@dataclass(frozen=True)
class Rows:
    """The events of a channel in a DataFrame, perhaps with a part of the header. Without `$seq`,
    their order is the DataFrame's. If they are not `ours`, they may not fit the type. The `rest`
    are more events: those that a native step has left to Python."""

    channel: str
    df: DataFrame
    type: EventType
    ours: bool = False
    rest: tuple[_Pending, ...] = ()

    @classmethod
    def given(
        cls,
        channel: str,
        df: DataFrame,
        type: EventType,
        supplier: str | Column | None = None,
        order_by: str | Column | None = None,
    ) -> Rows:
        """A user's rows. Raises InvalidArgument, and as `Frame.event_type` does."""
        from pyspark.sql import functions as f

        check_type(channel, type)
        header = []
        for name in (supplier, order_by) if df.columns == [TEXT] else ():
            if isinstance(name, str) and name != TEXT:
                raise InvalidArgument(
                    f"The rows of {channel!r} are text, without a column {name!r}. Give an "
                    f"expression, such as get_json_object('{TEXT}', '$.{name}').cast('long')."
                )
        if supplier is not None:
            name = given_column(df, supplier).cast("string")
            header.append(f.when(f.length(name) > 0, name).otherwise(NAMELESS).alias(SUPPLIER))
        if order_by is not None:
            header.append(_as_number(df, given_column(df, order_by)).alias(SEQ))
        if type.untyped:
            is_text = df.dtypes == [(TEXT, "string")]
            text = column(TEXT) if is_text else f.to_json(f.struct("*"), _JSON_TIMES)
            df = df.filter(f.trim(text).isNull() | (f.trim(text) != "")) if is_text else df
            return cls(channel, df.select(*header, text.alias(TEXT)), type)
        defaults = [
            name for name in type.defaults if name in type.schema.names and name not in df.columns
        ]
        if defaults:
            raise EventRefused(
                f"The DataFrame for {channel!r} has no column {defaults[0]!r}. Add it, with the "
                f"field's default.{suggestion(defaults[0], df.columns)}"
            )
        Frame.of(df).event_type(type.cls)
        return cls(channel, df.select(*header, *map(quoted, type.schema.names)), type)


def _as_number(df: DataFrame, order: Column) -> Column:
    from pyspark.sql import functions as f

    kind = df.select(order).schema[0].dataType.typeName()
    if kind in ("timestamp", "timestamp_ntz", "date"):
        return f.timestampdiff("MICROSECOND", f.lit("1970-01-01").cast(kind), order)
    if kind in ("byte", "short", "integer", "long"):
        return order.cast("long")
    raise InvalidArgument(
        f"order_by is a column of integers or timestamps, not of the type {kind}: cast it. A batch "
        "may be sorted with orderBy instead, by any columns."
    )


@dataclass(frozen=True)
class _Pending:
    """Steps that have yet to run over some rows. If the first has state, `before` feeds it."""

    before: Rows | _Pending
    steps: tuple[Step, ...] = ()


class Plan:
    """`tables` is for `with_tables`, and `lost` for `Chain`."""

    def __init__(
        self,
        inputs: Mapping[str, Callable[[bool], Rows]],
        steps: Mapping[str, Step],
        tables: Any,
        lost: Any,
        skip: bool = True,
    ) -> None:
        """An input is told whether the order of its rows matters."""
        self._inputs = {name: cache(each) for name, each in inputs.items()}
        self._steps, self._tables, self._lost, self._skip = steps, tables, lost, skip
        self._planned = cache(self._plan)

    def frame(self, channel: str) -> DataFrame:
        """The contents of a channel, as users of Spark expect them."""
        rows = self.rows(channel, ordered=False)
        if rows.type.untyped:
            return rows.df.select(TEXT)
        own = (
            presented(column(e.name), e).alias(e.name) if rows.ours else quoted(e.name)
            for e in rows.type.schema
        )
        return rows.df.select(*own)

    def rows(self, channel: str, ordered: bool = True) -> Rows:
        """The events of a channel, which are `ours`, with the whole header.

        Unless they are `ordered`, they have no header, and native steps stay native. Rows that no
        step has rebuilt are then not `ours`: they have the input's column types, and are unchecked.
        """
        pending = self._planned(channel, ordered, True)
        if ordered or pending.steps or not isinstance(pending.before, Rows):
            return self._run(pending, header=ordered)
        rows = self._whole(pending.before, names := names_of(pending.before.type))
        return replace(rows, df=rows.df.select(*map(quoted, names)))

    def failures(self, channel: str) -> DataFrame:
        """The rows on which a step has failed, or those of an input that do not fit its type."""
        pending = self._planned(channel, False, False)
        return self._map(pending, names_of(_type_of(pending)), FAILURE, None)

    def _plan(self, channel: str, ordered: bool, native: bool) -> _Pending:
        """`ordered`: a step below needs the header. `native`: this one may be Spark's own."""
        if (step := self._steps.get(channel)) is None:
            return _Pending(self._inputs[channel](ordered))
        if native and (rows := self._native(step, ordered)) is not None:
            return _Pending(rows)
        has_state = step.link.division is not None
        above = self._planned(step.parent, ordered or has_state, True)
        if has_state:
            return _Pending(above, (step,))
        if isinstance(above.before, Rows) and above.before.rest:  # Python gets all rows anyway
            above = self._planned(step.parent, ordered, False)
        return replace(above, steps=(*above.steps, step))

    def _native(self, step: Step, ordered: bool) -> Rows | None:
        envelope = step.link.envelope
        is_window = type(step.filter) is windows.Aggregate
        is_exact = envelope.exact or (bool(envelope.transform or is_window) and not ordered)
        if not is_exact or step.input.untyped or envelope.tables or envelope.several:
            return None
        if is_window and _depends_on_order(step.filter):
            return None
        if not is_window and step.link.division is not None:
            return None
        above = self._planned(step.parent, ordered, True)
        if above.steps and not is_window:
            return None  # it runs on columns in the same function
        rows = self._run(above, step.needs(())) if above.steps else above.before
        assert isinstance(rows, Rows)
        if is_window:
            rows = self._whole(rows, step.needs(()))
        elif SUPPLIER in rows.df.columns and not envelope.exact:
            return None  # the steps below may read it
        df, unsure = rows.df, list["DataFrame"]()
        for field in schema_of(step.input.schema):  # a window does not read these
            if field.name not in df.columns:
                df = df.withColumn(field.name, _null(field))
        lost = self._lost and _LostAt(self._lost, step.link.name)
        try:
            made = applied(
                df, step.filter, step.input.cls, None, (), self._skip, lost, unsure.append
            )
        except (Unfaithful, ActiveBrokerError):
            return None
        if unsure and (ordered or Frame.of(df).lifted):
            return None
        rest = *rows.rest, *(_Pending(replace(rows, df=each, rest=())) for each in unsure)
        rest = tuple(replace(each, steps=(*each.steps, step)) for each in rest)
        return Rows(step.link.name, made, step.output, not envelope.exact or rows.ours, rest)

    def _whole(self, rows: Rows, names: tuple[str, ...]) -> Rows:
        """With their `rest`, and perhaps with only these fields."""
        if not rows.rest:
            return rows
        columns = [quoted(each) for each in (SUPPLIER, *names) if each in rows.df.columns]
        parts = (self._run(each, names).df.select(*columns) for each in rows.rest)
        df = reduce(lambda one, other: one.union(other), parts, rows.df.select(*columns))
        return Rows(rows.channel, df, rows.type, rows.ours)

    def _run(
        self, pending: _Pending, names: tuple[str, ...] | None = None, header: bool = True
    ) -> Rows:
        type = _type_of(pending)
        names = names or names_of(type)
        schema = _schema(type, names)
        schema = schema if header else pa.schema(list(schema)[len(HEADER) :])
        df = self._map(pending, names, schema, None)
        return Rows(_name_of(pending), df, type, ours=True)

    def _map(
        self, pending: _Pending, names: tuple[str, ...], schema: pa.Schema, following: Step | None
    ) -> DataFrame:
        """Run the steps. `names` are the fields that are needed of their output."""
        before, steps = pending.before, pending.steps
        for step in reversed(steps):
            names = names_of(step.input) if schema is FAILURE else step.needs(names)
        if isinstance(before, Rows):
            first = steps[0] if steps else following
            df = _for_python(self._whole(before, names), names, first)
        else:
            first = steps[0]
            df = self._map(before, names, _schema(first.input, names, first), first)
        executors.check(df.sparkSession)
        chain = Chain(
            _name_of(before),
            names,
            not isinstance(before, Rows) or before.ours,
            tuple(each.link for each in steps),
            _reader_of(_type_of(before)) if first is None else first.link,
            schema,
            None if following is None else following.link,
            self._lost,
            self._skip,
            df.isStreaming,
            schema is FAILURE,
        )
        result = schema_of(PACKED if df.isStreaming and following else schema, nullable=True)
        if isinstance(before, Rows):
            run = chain.packed if df.isStreaming and following else chain.whole
            return df.mapInArrow(with_tables(self._tables, run), result)
        if df.isStreaming:
            made = with_state(df, BUCKET, with_tables(self._tables, chain.step))
            return made.mapInArrow(chain.unpacked, result)
        assert first is not None and first.link.division is not None
        # With a number, so that Spark does not merge small partitions whose work is heavy.
        count = int(df.sparkSession.conf.get("spark.sql.shuffle.partitions"))
        df = df.repartition(count, column(BUCKET))
        df = df.sortWithinPartitions(*map(column, order_of(first.link.division)))
        return df.mapInArrow(with_tables(self._tables, chain.whole), result)


@dataclass(frozen=True)
class _LostAt:
    lost: Any
    channel: str

    def add(self, count: int) -> None:
        self.lost.add({self.channel: (count, "")})


def _null(field: Any) -> Column:
    from pyspark.sql import functions as f

    return f.lit(None).cast(field.dataType)


def _depends_on_order(window: Any) -> bool:
    return any(isinstance(e, windows.First | windows.Last) for e in window.aggregates.values())


def _type_of(rows: Rows | _Pending) -> EventType:
    if isinstance(rows, Rows):
        return rows.type
    return rows.steps[-1].output if rows.steps else _type_of(rows.before)


def _name_of(rows: Rows | _Pending) -> str:
    if isinstance(rows, Rows):
        return rows.channel
    return rows.steps[-1].link.name if rows.steps else _name_of(rows.before)


def row_schema(type: EventType, names: tuple[str, ...] | None = None) -> pa.Schema:
    """The header, and some fields."""
    fields = [pa.field(TEXT, pa.string())] if type.untyped else list(type.schema)
    own = (each for each in fields if names is None or each.name in names)
    return pa.schema(arrow_of(schema_of([*HEADER, *own], nullable=True)))


def _schema(type: EventType, names: tuple[str, ...], following: Step | None = None) -> pa.Schema:
    schema = row_schema(type, names)
    if following is None or (division := following.link.division) is None:
        return schema
    return pa.schema([*schema, (BUCKET, pa.int32()), (AT, division.at_type)])


def _reader_of(type: EventType) -> Link:
    """A class reaches the executors only with a filter."""
    spec = FilterSpec.of(Everything)
    return Link("", pack(spec, type, analyse(spec, type), key=KEY), KEY)


def _for_python(rows: Rows, names: tuple[str, ...], first: Step | None) -> DataFrame:
    """The header and the columns `names`, of the rows that matter to a step."""
    from pyspark.sql import functions as f

    from predicate_extract.backends.sql import where

    df, type = rows.df, rows.type
    moves_time = first is not None and df.isStreaming and first.link.envelope.tracking
    if first is not None and not (type.untyped or moves_time):
        with suppress(ActiveBrokerError):
            (frame := Frame.of(df)).event_type(type.cls)
            schema = frame.meant(type)
            misfits = [is_missing(path) for path in required(type, schema) if path[0] in names]
            misfits += (would_change(*each) for each in converted(schema) if each[0][0] in names)
            if (
                wanted := wanted_rows(where(first.predicate, schema, "spark"), misfits)
            ) is not None:
                df = df.filter(wanted)
    supplier = column(SUPPLIER) if SUPPLIER in df.columns else f.lit(rows.channel).alias(SUPPLIER)
    header = (column(each) for each in (TIME, SEQ) if each in df.columns)
    return df.select(supplier, *header, *contents(df, names))
