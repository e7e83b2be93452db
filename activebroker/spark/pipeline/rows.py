"""Events as the rows of a DataFrame, between two steps of a pipeline.

Beside the contents, a row has its supplier and its place in the order of its channel: `$time`,
`$seq` and `$tie`. Runners keep the first two in the header of an event, so the order passes through
any filter. `$time` is 0, or the event time by which a step above has sorted. `$tie` tells apart
what one event has caused.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property

import msgspec
import numpy as np
import pyarrow as pa

from activebroker.core.decoding import json_decoder
from activebroker.core.errors import EventRefused
from activebroker.events import JSON, Batch, EventType, Origin, from_table, sketch
from activebroker.events.batch import int_column
from activebroker.events.columns.piecewise import piecewise
from activebroker.filters import Failure
from activebroker.spark.dataframe.streams import alone, runs
from activebroker.spark_engine.jobs.columns import reshape
from predicate_extract.algebra import projection

SUPPLIER, TIME, SEQ, TIE = "$supplier", "$time", "$seq", "$tie"
HEADER = pa.schema([(SUPPLIER, pa.string()), *((name, pa.int64()) for name in (TIME, SEQ, TIE))])
TEXT = "value"  # the column of a channel of `Json`, as Spark calls that of a text file
Fail = Callable[[Failure], None]
_parse = json_decoder(msgspec.Raw).decode


def first_number() -> int:
    """Of the rows of this task, as in `monotonically_increasing_id`."""
    from pyspark import TaskContext

    return 0 if (task := TaskContext.get()) is None else int(task.partitionId()) << 33


def names_of(type: EventType) -> tuple[str, ...]:
    return (TEXT,) if type.untyped else tuple(type.schema.names)


@dataclass
class Reader:
    """Makes batches of the columns `names`. Unless they are `ours`, their values are checked."""

    channel: str
    whole: EventType
    names: tuple[str, ...]
    ours: bool
    fail: Fail

    def __post_init__(self) -> None:
        self._next = first_number()

    @cached_property
    def _type(self) -> EventType:
        if self.whole.untyped or len(self.names) == len(self.whole.schema):
            return self.whole
        return self.whole.project(projection.of(zip(self.names)))

    def batches(self, rows: pa.RecordBatch) -> Iterator[Batch]:
        """Without a header, the rows are numbered as they come."""
        present, count = rows.schema.names, rows.num_rows
        numbers = int_column(np.arange(self._next, self._next + count))
        self._next += count
        seqs = rows.column(SEQ).fill_null(-(2**63)) if SEQ in present else numbers
        times = rows.column(TIME) if TIME in present else int_column(np.zeros(count, np.int64))
        content = rows.select(self.names)
        parts = runs(rows.column(SUPPLIER)) if SUPPLIER in present else [(self.channel, 0, count)]
        for name, start, stop in parts if count else ():
            own = seqs[start:stop], times[start:stop], content[start:stop]
            yield from self._of_supplier(name or "", *own)

    def _of_supplier(
        self, supplier: str, seqs: pa.Array, times: pa.Array, rows: pa.RecordBatch
    ) -> list[Batch]:
        type = self._type

        def make(some: Sequence[int]) -> Batch:
            own = slice(some[0], some[-1] + 1)
            columns = [seqs[own], times[own], *self._columns(rows[own])]
            return Batch(
                supplier, type, pa.RecordBatch.from_arrays(columns, schema=type.batch_schema)
            )

        def fail(row: int, error: BaseException) -> None:
            content = sketch(rows[row : row + 1].to_pylist()[0])
            self.fail(Failure.of(error, self.channel, "", supplier, seqs[row].as_py(), content))

        return piecewise(range(len(rows)), make, fail)

    def _columns(self, rows: pa.RecordBatch) -> list[pa.Array]:
        if self._type.untyped:
            texts = rows.column(0).cast(pa.large_binary())
            return [texts if self.ours else _objects(texts)]
        if self.ours:
            return [reshape(rows.column(each.name), each.type) for each in self._type.schema]
        batch, *more = from_table(self._type, rows, self.channel, "", 0, 0, Origin.PYTHON)
        if more:
            raise EventRefused("The rows are too large for one batch.")
        columns: list[pa.Array] = batch.columns.columns[2:]
        return columns


def _objects(texts: pa.Array) -> pa.Array:
    for text in texts.to_numpy(zero_copy_only=False):
        if text is None or bytes(memoryview(_parse(text))[:1]) != b"{":
            raise EventRefused("expected a JSON object")
    return texts


class Writer:
    """Makes rows of batches. `schema` has some fields of `type`, perhaps after the header."""

    def __init__(self, channel: str, type: EventType, schema: pa.Schema, is_read: bool) -> None:
        self._channel, self._type, self._schema = channel, type, schema
        self._is_read = is_read  # by a later step, which needs whole events
        self._next = first_number()

    def rows(self, batch: Batch, *more: pa.Array) -> pa.RecordBatch:
        """`more` are the last columns."""
        if self._is_read and (batch.tombstones is not None or batch.type.name != self._type.name):
            what = "deletions" if batch.tombstones is not None else f"the subtype {batch.type.name}"
            raise alone(
                EventRefused(
                    f"Channel {self._channel!r} has {what}, which the rows of a DataFrame cannot "
                    "hold. Run this pipeline on a fabric, with a backfill."
                )
            )
        columns = batch.columns
        header = self._header(batch) if SUPPLIER in self._schema.names else []
        fields = list(self._schema)[len(header) : len(self._schema) - len(more)]
        if self._type.whole is JSON:
            content = [columns.column(2).cast(pa.string()) for _ in fields]
        else:
            content = [reshape(columns.column(each.name), each.type) for each in fields]
        return pa.RecordBatch.from_arrays([*header, *content, *more], schema=self._schema)

    def _header(self, batch: Batch) -> list[pa.Array]:
        count, columns = len(batch), batch.columns
        ties = int_column(np.arange(self._next, self._next + count))
        self._next += count
        suppliers = pa.repeat(pa.scalar(batch.supplier), count)
        return [suppliers, columns.column(1), columns.column(0), ties]


def with_times(batch: Batch, times: np.ndarray) -> Batch:
    """The same events, ordered by these times first."""
    if times.dtype.kind == "f":  # as integers with the same order
        bits = (np.nan_to_num(times) + 0.0).view(np.int64)
        times = np.where(bits < 0, -(bits & (2**63 - 1)), bits)
    columns = batch.columns.set_column(1, batch.columns.schema.field(1), int_column(times))
    return Batch(batch.supplier, batch.type, columns, tombstones=batch.tombstones)
