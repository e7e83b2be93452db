"""A filter over the rows of a DataFrame's partition, as it travels to the executors."""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from itertools import pairwise
from typing import Any
from uuid import UUID, uuid4

import numpy as np
import numpy.typing as npt
import pyarrow as pa
from msgspec import structs

from activebroker.core.errors import (
    ActiveBrokerError,
    EventRefused,
    FilterStopped,
    InvalidArgument,
    InvalidFilter,
    error_line,
    shortened,
)
from activebroker.events import Batch, EventType, from_table
from activebroker.events.columns.kinds import Origin
from activebroker.events.columns.piecewise import piecewise
from activebroker.filters import (
    Envelope,
    Failure,
    FilterRunner,
    Payload,
    RunResult,
    make_runner,
    unpack,
)
from activebroker.filters.runners.fast_paths import sketch_of
from activebroker.spark.dataframe.broadcast import kept_in_worker
from activebroker.spark.dataframe.conversions import (
    Converted,
    change_refused,
    changing_in,
    would_change,
)
from activebroker.spark.dataframe.frame import SKIP, Path, is_missing, literal, missing_in, refusal
from activebroker.spark_engine.jobs.columns import readable, reshape
from predicate_extract.algebra import projection

log = logging.getLogger(__name__)

KEY = b"apply"  # whoever can run a function on the executors can run any code there


@dataclass(frozen=True, slots=True)
class Task:
    """What an executor needs to run a filter over a partition.

    `names` are the columns of the contents; not all of them, if the filter reads no others.
    `required` are fields in them that may be null and must not be, `converted` those that hold the
    other kind of number. With `skip`, an event on which the filter raises is dropped, and counted
    in `lost`; else the job fails.
    """

    envelope: Envelope
    names: tuple[str, ...]
    required: tuple[Path, ...]
    skip: bool
    lost: Any
    converted: tuple[Converted, ...] = ()
    tables: Any = None  # for `with_tables`
    id: UUID = field(default_factory=uuid4, compare=False)  # of the call of `apply`

    def misfits(self) -> list[str]:
        """Conditions in SQL, one of which holds for each row that cannot be an event."""
        return [*map(is_missing, self.required), *(would_change(*c) for c in self.converted)]

    def refusals(self, type: EventType) -> dict[str, str]:
        """In SQL, what an error says of each of the `misfits`."""
        texts = [refusal(type, path) for path in self.required]
        texts += [change_refused(*each) for each in self.converted]
        return dict(zip(self.misfits(), map(literal, texts), strict=True))

    def lose(self, count: int, first: str) -> None:
        log.warning("filter %s lost %d events, the first by %s", self.envelope.name, count, first)
        if self.lost is not None:
            self.lost.add(count)

    def counted(self, why: str, batches: Iterator[tuple[pa.Array, ...]]) -> Iterator[pa.Array]:
        """Report the losses of a native plan: the arrays are a mask, and a count for each row."""
        for kept, lost in batches:
            if count := int(lost.to_numpy().sum()):
                self.lose(count, why)
            yield kept

    def mask(self, batches: Iterator[tuple[pa.Array, ...]]) -> Iterator[pa.Array]:
        """Tell for each row whether the filter forwards it. The first array of a batch names the
        rows' streams."""
        streams = Streams(self)
        for suppliers, *columns in batches:
            table = pa.RecordBatch.from_arrays(columns, names=self.names)
            kept = np.zeros(len(suppliers), np.bool_)
            for stream, start, stop in runs(suppliers):
                streams.enter(stream)
                kept[start + streams.kept(table.slice(start, stop - start))] = True
            yield pa.array(kept)
        streams._runner.close()

    def structs(
        self, batches: Iterator[tuple[pa.Array, ...]], result: pa.Schema
    ) -> Iterator[pa.Array]:
        """What a map makes of each row; null where it makes nothing. The batches are as for
        `mask`."""
        streams, numbered = Streams(self), result.insert(0, pa.field("$seq", pa.int64()))
        for _, *columns in batches:
            numbers, rows = streams.acceptable(pa.RecordBatch.from_arrays(columns, self.names))
            first, places = streams.seq, np.full(len(columns[0]), -1)
            made = pa.Table.from_batches(streams.shaped(streams.run(rows), numbered), numbered)
            places[numbers[made.column(0).to_numpy() - first]] = np.arange(len(made))
            fields = [each.combine_chunks() for each in made.columns[1:]]
            whole = pa.StructArray.from_arrays(fields, fields=list(result))
            yield whole.take(pa.array(places, mask=places < 0))
        streams._runner.close()

    def forwarded(
        self, batches: Iterator[pa.RecordBatch], result: pa.Schema
    ) -> Iterator[pa.RecordBatch]:
        """What the filter forwards, as columns of `result`. The first column names the streams."""
        streams = Streams(self)
        for batch in batches:
            content = batch.remove_column(0)
            for stream, start, stop in runs(batch.column(0)):
                yield from streams.shaped(streams.enter(stream), result)
                rows = content.slice(start, stop - start)
                yield from streams.shaped(streams.run(streams.acceptable(rows)[1]), result)
        yield from streams.shaped(streams.end(), result)


class Reporter:
    """Fails the job for the rows that a task loses, or counts them."""

    def __init__(self, task: Task, type: EventType) -> None:
        self._task, self._type = task, type
        self.seq = 0  # the number of the next row

    def acceptable(
        self, rows: pa.RecordBatch, among: pa.Array | None = None
    ) -> tuple[npt.NDArray[np.int64], pa.RecordBatch]:
        """The rows that can be events, and their numbers. Only those `among` a mask are checked.

        Raises: EventRefused, unless the others are to be skipped.
        """
        bad = np.zeros(rows.num_rows, np.bool_)
        misfits = [(missing_in(rows, p), refusal(self._type, p)) for p in self._task.required]
        misfits += [(changing_in(rows, *c), change_refused(*c)) for c in self._task.converted]
        for found, why in misfits:
            unfit = found if among is None else found & among.to_numpy(zero_copy_only=False)
            if unfit.any():
                bad |= unfit
                text = f"DataFrame, row {self.seq + int(np.argmax(unfit))}, {why}"
                if not self._task.skip:
                    raise alone(EventRefused(f"{text}. {SKIP}"))
        if not bad.any():
            return np.arange(rows.num_rows), rows
        self._task.lose(int(bad.sum()), text)
        return np.flatnonzero(~bad), rows.filter(pa.array(~bad))

    def shaped(self, result: RunResult, schema: pa.Schema) -> Iterator[pa.RecordBatch]:
        """The output as columns of `schema`. A row that does not fit them fails."""
        for batch in filter(len, result.batches):
            yield from self._shaped(batch, schema)

    def _shaped(self, batch: Batch, schema: pa.Schema) -> list[pa.RecordBatch]:
        def part(rows: Sequence[int]) -> pa.RecordBatch:
            return reshaped(batch.columns.slice(rows[0], len(rows)), schema)

        def fail(row: int, error: BaseException) -> None:
            where = self._task.envelope.name, batch.supplier, int(batch.seqs[row])
            failure = Failure("DataFrame", *where, error_line(error), "", sketch_of(batch, row))
            self.told(RunResult(failures=[failure]))

        return piecewise(range(len(batch)), part, fail)

    def told(self, result: RunResult) -> RunResult:
        """The result; what the filter raised is raised here, or counted."""
        if result.failures:
            first: Failure = result.failures[0]
            whose = repr(first.supplier) if first.supplier else "its partition"
            where = f"on row {first.seq}" if first.seq >= 0 else "in a hook"
            row = first.content and f": {first.content}"
            text = f"{shortened(first.error, 500)}, {where} of {whose}{row}\n{first.traceback}"
            if not self._task.skip:
                raise alone(FilterStopped(f"Filter {first.filter} raised {text}{SKIP}"))
            self._task.lose(len(result.failures), text)
        if result.late:
            first = result.late_samples[0]
            why = first.error.removesuffix(".")
            self._task.lose(result.late, f"{why}, on row {first.seq}: {first.content}")
        return result


class Streams(Reporter):
    """The streams of a partition, one after the other; or one of all (`shared`)."""

    def __init__(self, task: Task) -> None:
        payload = unpack(task.envelope, KEY)
        super().__init__(task, payload.input.project(projection.of(zip(task.names))))
        self._runner = self._make_runner(payload)
        self._stream: str | None = None
        self._paused: dict[str | None, int] = {}  # the next `seq` of the others, if they are shared

    def _make_runner(self, payload: Payload) -> FilterRunner:
        envelope = self._task.envelope
        if envelope.batches is not None:
            return _batch_runner(envelope, self._task.id, self._task.skip)
        if envelope.calls is not None:
            return make_runner(payload, structs.replace(envelope, on_error="skip"), "DataFrame")
        return FilterRunner(
            payload,
            channel="DataFrame",
            name=envelope.name,
            shared=envelope.shared,
            stop_on_error=False,
            reads=envelope.reads,
        )

    def enter(self, stream: str | None) -> RunResult:
        """The rows that come are of this stream; another one has ended."""
        if stream == self._stream:
            return RunResult()
        if self._task.envelope.shared:
            self._paused[self._stream] = self.seq
            self._stream, self.seq = stream, self._paused.get(stream, 0)
            return RunResult()
        ended, self._stream, self.seq = self._supplier, stream, 0
        return self.told(self._runner.run([ended]))

    def run(self, rows: pa.RecordBatch) -> RunResult:
        """Run the filter over the next rows."""
        first, self.seq = self.seq, self.seq + rows.num_rows
        batches = from_table(
            self._type, rows, "DataFrame", self._supplier, first, time.time_ns(), Origin.PYTHON
        )
        return self.told(self._runner.run(batches))

    def run_values(self, values: Sequence[Any]) -> RunResult:
        """Run the filter over one row, as Spark gives it to a function that is not vectorized."""
        fields = zip(self._type.schema, values, strict=True)
        try:
            row = [
                pa.array([_converted(value, field.type)], readable(field.type))
                for field, value in fields
            ]
        except pa.ArrowException as error:
            raise alone(EventRefused(f"DataFrame, row {self.seq}: {error}")) from None
        return self.run(self.acceptable(pa.RecordBatch.from_arrays(row, self._task.names))[1])

    def kept(self, rows: pa.RecordBatch) -> npt.NDArray[np.int64]:
        """Which of the next rows the filter forwards, as they are."""
        numbers, rows = self.acceptable(rows)
        first = self.seq
        seqs = [batch.seqs - first for batch in self.run(rows).batches]
        found = np.concatenate(seqs) if seqs else np.empty(0, np.int64)
        if len(found) > 1 and (np.diff(found) <= 0).any():
            raise InvalidFilter(
                f"Filter {self._task.envelope.name} forwards an event twice, or out of order, "
                "which its code does not show. Forward by super().enqueue(event) in enqueue only."
            )
        return numbers[found]

    def end(self) -> RunResult:
        """No rows come any more."""
        return self.told(self._runner.end_all())

    @property
    def _supplier(self) -> str:
        return self._stream or ""


@kept_in_worker(4)
def _batch_runner(envelope: Envelope, task: UUID, skip: bool) -> FilterRunner:
    """A worker process keeps a model for its later partitions and micro-batches."""
    own = structs.replace(envelope, on_error="skip" if skip else "stop")
    return make_runner(unpack(envelope, KEY), own, "DataFrame")


def _converted(value: Any, type: pa.DataType) -> Any:
    """Spark gives a struct as a `Row`, a map as a dict, and a timestamp in local time."""
    if isinstance(value, datetime) and pa.types.is_timestamp(type) and type.tz:
        return value.astimezone()
    if isinstance(value, tuple) and pa.types.is_struct(type):
        given = (
            value.asDict()
            if hasattr(value, "asDict")
            else dict(zip(type.names, value, strict=True))
        )
        return {each.name: _converted(given.get(each.name), each.type) for each in type}
    if isinstance(value, list | dict) and pa.types.is_list(type):
        items = value.items() if isinstance(value, dict) else value
        return [_converted(each, type.value_type) for each in items]
    return value


def skips(on_error: str) -> bool:
    """Whether a user wants rows dropped on which the filter raises. Raises InvalidFilter."""
    if on_error not in ("raise", "skip"):
        raise InvalidArgument(f'on_error: expected "raise" or "skip", got {on_error!r}.')
    return on_error == "skip"


def alone(error: ActiveBrokerError) -> ActiveBrokerError:
    """An error whose message is complete: a Spark worker, which it ends, is to show it without the
    frames of Spark and of this package."""
    from pyspark import TaskContext

    if TaskContext.get() is not None:
        os.environ["SPARK_HIDE_TRACEBACK"] = "1"
    return error


def runs(suppliers: pa.Array) -> Iterator[tuple[str | None, int, int]]:
    """The runs of rows of one stream."""
    if not len(suppliers):
        return
    names = suppliers.dictionary_encode("encode")
    codes = names.indices.to_numpy()
    bounds = [0, *(np.flatnonzero(np.diff(codes)) + 1).tolist(), len(suppliers)]
    for start, stop in pairwise(bounds):
        yield names.dictionary[int(codes[start])].as_py(), start, stop


def reshaped(rows: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    """Raises EventRefused for a value that its column cannot hold."""
    arrays = []
    for each in schema:
        try:
            arrays.append(reshape(rows.column(each.name), each.type))
        except pa.ArrowInvalid as error:
            raise EventRefused(
                f"field {each.name!r} does not fit its column: {error}. Cast the column to a "
                "wider type, or give output="
            ) from None
    return pa.RecordBatch.from_arrays(arrays, schema=schema)
