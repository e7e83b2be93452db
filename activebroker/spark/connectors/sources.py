"""Reads the sources and logs of a pipeline.

A task runs our own connector in an embedded fabric, so files are read as on a broker.
Parquet files that have the columns of their channel are left to Spark's scan.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import numpy as np
import pyarrow as pa

from activebroker.core.errors import (
    ActiveBrokerError,
    GapDetected,
    InvalidArgument,
)
from activebroker.events import Batch, EventType
from activebroker.events.batch import int_column
from activebroker.events.columns.generic import kind_of
from activebroker.fabric import Channel, Fabric
from activebroker.filters import Failure
from activebroker.filters.pickling.pickler import dumps
from activebroker.io import Url
from activebroker.io.files.listing import Listing, order
from activebroker.io.schemes import source_at
from activebroker.io.stores import store_at
from activebroker.io.url import FILE
from activebroker.log import Reader as LogReader
from activebroker.log.objects.segments import StoredSegments
from activebroker.protocol.specs import LogSpec
from activebroker.spark.connectors.base import TaskConnector, absolute, located
from activebroker.spark.dataframe.frame import Frame, quoted, schema_of
from activebroker.spark.pipeline.chain import FAILURE
from activebroker.spark.pipeline.plan import Rows, row_schema
from activebroker.spark.pipeline.rows import SEQ, SUPPLIER, Writer
from activebroker.spark_engine.jobs import executors

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

SCHEMES = FILE, "s3", "gs", "az"  # whose sources end
FILE_ROWS = 2**36  # `$seq` counts each file from a multiple of this
LEAST_EVENTS = 100_000  # of a log, for a task of their own
PIECE = 8  # files that one task reads at least, where there are many


@dataclass(frozen=True)
class Sources(TaskConnector):
    """`parts` are files, or whole URLs, each with the name of its source."""

    parts: tuple[tuple[str, Url], ...]

    @classmethod
    def of(cls, channel: str, type: EventType, urls: dict[str, Url], lost: Any) -> Sources:
        """Raises InvalidArgument if a source has no files."""
        parts: list[tuple[str, Url]] = []
        for name, url in urls.items():
            if url.scheme != FILE:
                parts.append((name, url))
                continue
            listing = Listing(url.path)
            if not (files := sorted(listing.files(), key=order)):
                raise InvalidArgument(f"Source {name!r} has no files at {url.path}.")
            if any("=" in str(Path(each).parent) for each in files):  # folders hold columns
                parts.append((name, absolute(url)))
            else:
                parts += ((name, replace(url, path=str(listing.root / each))) for each in files)
        return cls(channel, dumps(type.cls), lost, tuple(parts))

    def rows(self, session: SparkSession, type: EventType, ordered: bool) -> Rows:
        if (scan := self._scan(session, type, ordered)) is not None:
            return Rows(self.channel, scan, type)
        df = self._tasks(session).mapInArrow(self._events, schema_of(row_schema(type)))
        return Rows(self.channel, df, type, ours=True)

    def failures(self, session: SparkSession, type: EventType) -> DataFrame | None:
        """The bad records; None if Spark reads the files."""
        if self._scan(session, type, False) is not None:
            return None
        return self._tasks(session).mapInArrow(self._bad_records, schema_of(FAILURE))

    def _tasks(self, session: SparkSession) -> DataFrame:
        executors.check(session)
        count = len(self.parts)
        return session.range(0, count, 1, max(min(count, PIECE**2), count // PIECE))

    def _scan(self, session: SparkSession, type: EventType, ordered: bool) -> DataFrame | None:
        from pyspark.sql import functions as f

        paths = [Path(url.path) for _, url in self.parts]
        is_plain = all(url.scheme == FILE and not url.options for _, url in self.parts)
        are_told_apart = len({each.name for each in paths}) == len(paths)
        if any(map(_has_enum, type.schema)):  # a file may have values, a DataFrame only names
            return None
        if type.untyped or not (is_plain and all(e.suffix == ".parquet" for e in paths)):
            return None
        if (ordered and not are_told_apart) or any(set(str(e)) & set("*?[]{}\\,") for e in paths):
            return None
        fields = schema_of(type.schema, nullable=True)
        with suppress(ActiveBrokerError):
            # Else Spark would take the columns of one file for those of all.
            df = session.read.option("mergeSchema", len(paths) > 1).parquet(*map(_uri, paths))
            Frame.of(df).event_type(type.cls)
            names = map(quoted, fields.names)
            if not ordered:
                return df.select(*names)
            ranks = {each.name: rank for rank, each in enumerate(paths)}
            suppliers = {e.name: name for e, (name, _) in zip(paths, self.parts, strict=True)}
            rank, supplier = (
                _looked_up(each, "_metadata.file_name") for each in (ranks, suppliers)
            )
            seq = rank.cast("long") * FILE_ROWS + f.col("_metadata.row_index")
            return df.select(supplier.alias(SUPPLIER), seq.alias(SEQ), *names)
        return None

    def _events(self, numbers: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        type = self.type
        writer = Writer(self.channel, type, row_schema(type), is_read=True)
        for each in self._read(numbers):
            if isinstance(each, Batch):
                yield writer.rows(each)
            else:
                self.note(*each)

    def _bad_records(self, numbers: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        for each in self._read(numbers):
            if not isinstance(each, Batch) and (count := each[0]):
                rows = [{n: getattr(one, n, 1) for n in FAILURE.names} for one in each[1]]
                rows[0]["count"] += count - len(rows)
                yield pa.RecordBatch.from_pylist(rows, FAILURE)

    def _read(
        self, numbers: Iterator[pa.RecordBatch]
    ) -> Iterator[Batch | tuple[int, list[Failure]]]:
        """The events of each part, and then its bad records: how many, and the last ones."""
        cls = self.type.cls
        for number in (each for batch in numbers for each in batch.column(0).to_pylist()):
            name, url = self.parts[number]
            with Fabric() as fabric:
                channel: Channel = fabric.channel(self.channel, cls)
                errors, events = channel.errors, channel.subscribe(timeout=None, on_gap="raise")
                source = channel.add_source(source_at(url), name=name)
                with ThreadPoolExecutor(1) as pool:
                    ended = pool.submit(_close_after, source, channel, errors)
                    try:
                        for batch in events.batches():
                            yield _numbered(batch, batch.seqs + number * FILE_ROWS)
                    except (GeneratorExit, GapDetected):  # Spark has rows enough, or the task fails
                        events.close()
                        source.close()
                        raise
                    yield ended.result()


@dataclass(frozen=True)
class StoredLog(TaskConnector):
    """The events that a log has when the plan is made."""

    spec: LogSpec
    bounds: tuple[int, ...]

    @classmethod
    def of(cls, channel: str, type: EventType, spec: LogSpec) -> StoredLog:
        """Raises LogUnavailable and ChannelTypeConflict."""
        spec = located(spec)
        with closing(_log_reader(spec, type, None)) as reader:
            first, end = reader.first, reader.committed
        tasks = max(1, min((end - first) // LEAST_EVENTS, 1000))
        bounds = (first + (end - first) * each // tasks for each in range(tasks + 1))
        return cls(channel, dumps(type.cls), None, spec, tuple(bounds))

    def rows(self, session: SparkSession, type: EventType, ordered: bool) -> Rows:
        executors.check(session)
        tasks = session.range(0, count := len(self.bounds) - 1, 1, count)
        return Rows(
            self.channel, tasks.mapInArrow(self._events, schema_of(row_schema(type))), type, True
        )

    def _events(self, numbers: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        type, ranges = self.type, list(pairwise(self.bounds))
        writer = Writer(self.channel, type, row_schema(type), is_read=True)
        for number in (each for batch in numbers for each in batch.column(0).to_pylist()):
            at, end = ranges[number]
            with closing(_log_reader(self.spec, type, at)) as reader:
                while at < end and (entries := reader.read()):
                    for batch in (e.record.batch for e in entries if e.record.batch is not None):
                        if count := min(len(batch), end - at):
                            own = batch.slice(0, count)
                            if own.type != type and own.type.name == type.name:
                                own = own.with_fields_of(type)
                            yield writer.rows(_numbered(own, np.arange(at, at + count)))
                            at += count


def _close_after(source: Any, channel: Any, errors: Any) -> tuple[int, list[Failure]]:
    try:
        source.wait()
        return errors.counts()["failed"], list(errors)
    finally:
        channel.close()


def _log_reader(spec: LogSpec, type: EventType, position: int | None) -> LogReader:
    place = StoredSegments(store_at(spec.path)) if spec.in_store else spec.path
    return LogReader(place, type, position)


def _numbered(batch: Batch, seqs: np.ndarray) -> Batch:
    header = int_column(seqs), int_column(np.zeros(len(seqs), np.int64))
    arrays = [*header, *batch.columns.columns[2:]]
    columns = pa.RecordBatch.from_arrays(arrays, schema=batch.type.batch_schema)
    return Batch(batch.supplier, batch.type, columns, tombstones=batch.tombstones)


def _has_enum(field: pa.Field) -> bool:
    inner = map(field.type.field, range(field.type.num_fields))
    return kind_of(field) == "enum" or any(map(_has_enum, inner))


def _uri(path: Path) -> str:
    return f"file:{path}"


def _looked_up(values: dict[str, Any], key: str) -> Any:
    from pyspark.sql import functions as f

    if len({*values.values()}) == 1:
        return f.lit(next(iter(values.values())))
    text = json.dumps({quote(name): str(value) for name, value in values.items()})
    return f.from_json(f.lit(text), "map<string, string>")[f.col(key)]
