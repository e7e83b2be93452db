"""The fields of events as the types and the input text of columns."""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from types import NoneType, SimpleNamespace
from typing import Any
from uuid import UUID

import msgspec
import pyarrow as pa

from activebroker.events import Batch, EventType
from activebroker.events.columns.containers import OptionalKey
from activebroker.events.columns.json_text import JsonValue, dumps, loads
from activebroker.events.columns.kinds import KIND, Kind
from activebroker.events.columns.scalars import Bool, Dated, Float, Int, Str
from activebroker.events.columns.temporal import timestamp_of_number
from activebroker.events.columns.values import Either
from activebroker.events.match import Match
from activebroker.io.postgresql.database import Column
from activebroker.records.encoders import each_content, json_messages
from activebroker.records.natives import item_of
from activebroker.records.plain import output_keys, plain
from activebroker.records.target import Unfit, target_of
from activebroker.records.verbatim import with_digits

JSONS, TIMES = ("json", "jsonb"), ("date", "timestamp", "timestamptz")
FRACTIONS, TEXTS = ("float4", "float8", "numeric"), ("text", "varchar", "bpchar", "enum", "uuid")
_OFFSET = re.compile(r"[\d-]+[T ][\d:.]+ ?[+-]\d")
# By the kind that a column's metadata names, or else by its Arrow type.
_TYPES = {
    "string": "text",
    "enum": "text",
    "bool": "boolean",
    "binary": "bytea",
    "uuid": "uuid",
    "int64": "bigint",
    "double": "float8",
    "decimal128": "numeric",
    "ipv4": "inet",
    "timestamp": "timestamp",
    "date32": "date",
    "time64": "time",
    "duration": "interval",
    "ipv6": "inet",
}


def fields_of(type: EventType) -> dict[str, Kind]:
    """By the names of their columns. Empty if only the events tell their fields."""
    target = target_of(type)
    if type.untyped or target.keeps_text or target.keeps_cells:
        return {}
    return {key: target.kinds[name] for name, key in output_keys(type.cls).items()}


def type_of_field(kind: Kind, owner: EventType) -> str | None:
    """None if only its values tell: in a generated class, as of a window, Json means unknown."""
    kind = item_of(kind.item if isinstance(kind, OptionalKey) else kind)
    if isinstance(kind, JsonValue) and owner.cls.__module__ == "types":
        return None
    if isinstance(kind, Either) and {*map(type, kind.alternatives.values())} == {Int, Float}:
        return "numeric"
    return _type_of(kind.arrow, kind.metadata.get(KIND))


def type_of_value(value: Any) -> str:
    if type(value) in (int, float, Decimal, msgspec.Raw):
        return "numeric"  # a later value may have a fraction
    if isinstance(value, bool | bytes | date | time | timedelta):
        return _type_of(pa.infer_type([value]))
    return "text" if isinstance(value, str | Enum | UUID) else "jsonb"


def _type_of(arrow: pa.DataType, kind: str | None = None) -> str:
    name = kind or re.split(r"\W", str(arrow))[0].removeprefix("large_")
    return "timestamptz" if getattr(arrow, "tz", None) else _TYPES.get(name, "jsonb")


def records_of(batch: Batch) -> list[Any]:
    """The values of each event by their columns, or the error that tells why it has none."""
    target = target_of(batch.type)
    if target.is_json or target.keeps_text or target.keeps_cells:
        return [e if isinstance(e, Exception) else with_digits(e) for e in json_messages(batch)]
    return each_content(batch, _record)


def _record(content: Any) -> dict[str, Any]:
    if isinstance(content, Mapping | SimpleNamespace | Match):
        items = plain(content) if isinstance(content, Match) else content
        items = items if isinstance(items, Mapping) else vars(items)
        return {str(key): value for key, value in items.items()}
    return {key: getattr(content, name) for name, key in output_keys(type(content)).items()}


def text_of(value: Any, column: Column) -> str | None:
    """Raises Unfit."""
    try:
        text = None if value is None else _text(value, column.base, column.is_array)
        if text and b"\0" in text.encode():
            raise Unfit("PostgreSQL's text cannot hold NUL; remove it, or use bytes")
    except (Unfit, ValueError, OverflowError, RecursionError) as error:
        raise Unfit(f"The field {column.name!r} does not fit {column.type}: {error}.") from None
    return text


def _text(value: Any, base: str, is_array: bool) -> str:
    if base in JSONS and not is_array:
        return dumps(plain(value)).decode()
    if type(value) in (int, float, msgspec.Raw):  # `plain` has no NaN
        text = bytes(value).decode() if type(value) is msgspec.Raw else repr(value)
        if base.startswith("timestamp"):
            return timestamp_of_number(loads(text)).isoformat()
        return text.removesuffix(".0") if base.startswith("int") else text
    if is_array and isinstance(items := value if type(value) is list else plain(value), list):
        return "{" + ",".join(_item(item, base) for item in items) + "}"
    if not isinstance(value := plain(value), str):
        return dumps(value).decode()
    if base == "bytea":
        return "\\x" + base64.b64decode(value, validate=True).hex()
    if base == "interval" and value.startswith("-P"):
        return re.sub(r"[\d.]+", r"-\g<0>", value[1:])
    if base == "timestamp" and _OFFSET.match(value):  # which the server would ignore
        return datetime.fromisoformat(value).astimezone(UTC).isoformat()
    return value


def _item(value: Any, base: str) -> str:
    if value is None or (type(value) is list and base not in JSONS):
        return "NULL" if value is None else _text(value, base, True)
    return '"' + _text(value, base, False).replace("\\", "\\\\").replace('"', '\\"') + '"'


def arrays_of(batch: Batch, columns: dict[str, Column], omitted: set[str]) -> dict[str, pa.Array]:
    """What Arrow writes to CSV as the columns' input. Raises if an event needs its own look."""
    if (fields := fields_of(batch.type)) and not batch.type.is_dict:
        arrays = zip(fields.items(), batch.columns.columns[2:], strict=True)
        return {n: _of_array(k, array, columns[n]) for (n, k), array in arrays if n not in omitted}
    if len({*map(len, records := records_of(batch))}) > 1:
        raise Unfit("the events have different fields")
    names = records[0].keys() - omitted
    return {name: _of_list([each[name] for each in records], columns[name]) for name in names}


def _of_array(kind: Kind, array: pa.Array, column: Column) -> pa.Array:
    item, base = type(item_of(kind)), column.base
    if issubclass(item, Dated) and base in TIMES:  # Arrow and the transaction are in UTC
        return array.view(pa.timestamp("us")) if pa.types.is_timestamp(array.type) else array
    if (item in (Int, Bool) and base not in TIMES) or (item is Float and base in FRACTIONS):
        return array
    if item is Str and base in TEXTS and not _has_nul(array):
        return array
    return _of_list(kind.decode(array), column)


def _of_list(items: list[Any], column: Column) -> pa.Array:
    classes, base = {*map(type, items)} - {NoneType}, column.base
    if classes in ({int}, {bool}) and base not in TIMES:
        return pa.array(items)
    if classes == {msgspec.Raw} and base in FRACTIONS:
        return pa.array([e and bytes(e) for e in items], pa.string())
    is_text = classes == {str} and base in (*TEXTS, "timestamptz")
    if is_text and not _has_nul(texts := pa.array(items, pa.string())):
        return texts
    return pa.array([text_of(value, column) for value in items], pa.string())


def _has_nul(texts: pa.Array) -> bool:
    return b"\0" in bytes(pa.concat_arrays([texts]).buffers()[2] or b"")  # of a slice alone
