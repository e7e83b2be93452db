"""Finds the values that Spark has written to Parquet in its legacy calendar.

That calendar is Julian before 1582-10-15. Until 1900, its timestamps also depend on Java's table of
the writer's time zone, which old files do not even name. So they are refused, not converted.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from activebroker.records.nesting import fields_of, leaf_types, parts, sizes, storage
from activebroker.records.spans import Ints
from activebroker.records.table_shapes import SPARK_SCHEMA

REASON = (
    "Spark has written this old date or time in its legacy calendar, which shifts it. Copy the "
    "file with Spark, with spark.sql.parquet.datetimeRebaseModeInWrite and "
    "spark.sql.parquet.int96RebaseModeInWrite set to CORRECTED"
)
_GREGORIAN, _YEAR_1900 = -141_427, -25_567  # days since 1970
_PER_SECOND = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}
Limits = dict[
    str, list[int | None]
]  # by column, the least stored number that is right in each leaf


def limits_of(parquet: pq.ParquetFile, schema: pa.Schema) -> Limits:
    """Only of the columns that may have shifted values."""
    notes = parquet.metadata.metadata or {}
    version = [*map(int, re.findall(rb"\d{1,9}", notes.get(b"org.apache.spark.version", b"")))]
    if not version:  # early releases do not state it, and other writers copy Spark's schema
        is_early = SPARK_SCHEMA in notes and "parquet-mr" in (parquet.metadata.created_by or "")
        version = [2] if is_early else [3, 1]
    in_int96 = version < [3, 1] or b"org.apache.spark.legacyINT96" in notes
    in_others = version < [3] or b"org.apache.spark.legacyDateTime" in notes
    if not (in_int96 or in_others):
        return {}
    is_utc = notes.get(b"org.apache.spark.timeZone") in (b"UTC", b"Etc/UTC", b"GMT", b"Z")
    leaves = iter(parquet.schema)

    def limit(arrow: pa.DataType) -> int | None:
        is_int96 = next(leaves).physical_type == "INT96"
        if in_int96 if is_int96 else in_others and getattr(arrow, "tz", None):
            return (_GREGORIAN if is_utc else _YEAR_1900) * 86_400 * _PER_SECOND[arrow.unit]
        return _GREGORIAN if in_others and pa.types.is_date32(arrow) else None

    found = {each.name: [*map(limit, leaf_types(each.type))] for each in schema}
    return {name: own for name, own in found.items() if any(own)}


def shifted(batch: pa.RecordBatch, limits: Limits) -> dict[str, dict[int, str]]:
    """By column, the rows with such values, each with the reason."""
    return {
        name: dict.fromkeys(_rows(batch[name], iter(own)).tolist(), REASON)
        for name, own in limits.items()
        if name in batch.schema.names
    }


def _rows(column: pa.Array, limits: Iterator[int | None]) -> Ints:
    if fields_of(column.type):
        rows = np.concatenate([_rows(each, limits) for each in parts(column)])
        if pa.types.is_struct(storage(column).type):
            return rows
        return np.searchsorted(np.cumsum(sizes(column).to_numpy()), rows, "right")
    if (limit := next(limits)) is None:
        return np.empty(0, np.int64)
    numbers = (leaf := storage(column)).view(f"int{leaf.type.bit_width}")
    return np.flatnonzero(numbers.fill_null(0).to_numpy() < limit)
