"""Makes rows and deletions of Debezium's change events, in JSON or Avro."""

from __future__ import annotations

import base64
import logging
import re
from collections.abc import Callable, Mapping
from datetime import date, datetime, timedelta
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any, NoReturn

import msgspec

from activebroker.core.decoding import json_decoder
from activebroker.events import EventType
from activebroker.events.columns.json_text import loads
from activebroker.io.kafka.avro import Avro
from activebroker.io.kafka.registry import Reader
from activebroker.io.payloads import Undecodable, UnusableSchema, number
from activebroker.io.url import Url
from activebroker.records.target import target_of
from activebroker.records.verbatim import with_digits

log = logging.getLogger(__package__)
Convert = Callable[[Any], Any]
_members = json_decoder(dict[str, msgspec.Raw]).decode
_EPOCH = datetime(1970, 1, 1)
_NANOSECONDS = {None: 10**6, "Micro": 1000, "Nano": 1}
_TEMPORAL = re.compile(
    r"(?:io\.debezium\.time|org\.apache\.kafka\.connect\.data)\."
    r"(Micro|Nano)?(Date|Timestamp|Time|Duration)"
)
_TOAST = "__debezium_unavailable_value"
_TOASTS = (_TOAST, _TOAST.encode(), base64.b64encode(_TOAST.encode()).decode())
_UNAVAILABLE = (  # as a string, as bytes, in an array, in an hstore
    *_TOASTS,
    *([form] for form in _TOASTS),
    list(_TOAST.encode()),
    _TOAST.encode().hex(),
    ["b68a35a7-17ad-35b3-af2a-ae46edb4545a"],  # in a uuid[]: the UUID of that name
    {_TOAST: _TOAST},
    f'{{"{_TOAST}":"{_TOAST}"}}',
)
_BLANKS: dict[str, Any] = {  # by Arrow's names of types
    **dict.fromkeys(("int", "double", "decimal", "date", "timestamp"), 0),
    "string": "",
    "binary": "",
    "bool": False,
    "list": [],
    "time": "00:00",
    "duration": "PT0S",
}
_SCHEMAS = "Set schemas.enable=true for Debezium's converters, or use Avro."


class Debezium:
    def __init__(self, url: Url, type: EventType, registry: Reader | None) -> None:
        self._url, self._registry, self._has_warned = url, registry, False
        target = target_of(type)
        self._kinds = (
            {} if target.inferred else {k: target.kinds[n] for n, k in target.keys.items()}
        )
        sorts = {
            key: re.split("[^a-z]", str(kind.arrow).removeprefix("large_"))[0]
            for key, kind in self._kinds.items()
        }
        self._blanks = {
            key: None if kind.nullable else _BLANKS[sorts[key]]
            for key, kind in self._kinds.items()
            if target.requires(key) and (kind.nullable or sorts[key] in _BLANKS)
        }
        declared = {key: _DECLARED[sort] for key, sort in sorts.items() if sort in _DECLARED}
        row = partial(_converted, declared)
        self._by_class = {"key": row, "value": partial(_converted, {"before": row, "after": row})}

    def change(self, value: bytes | None, key: bytes | None) -> tuple[dict[str, Any] | None, bool]:
        """The row, or None if the record is about none; and whether it is deleted. Raises
        Undecodable."""
        match None if value is None else self._decode(value, "value"):
            case {"op": "c" | "r" | "u", "after": dict(after), **event}:
                return self._complete(after, event.get("before")), False
            case {"op": "d", "before": dict(before)}:
                return self._deleted(before), True
            case None if key is None:
                return None, False
            case None | {"op": "d"}:
                if key is None or not isinstance(columns := self._decode(key, "key"), dict):
                    raise Undecodable("It is a deletion, but its key names no columns.")
                return self._deleted(columns), True
            case {"op": "t"}:
                raise Undecodable(
                    "The table was truncated. Remove its earlier rows from consumers."
                )
            case {"op": "m"} | {"ddl": _, "source": _} | {"status": _, "data_collections": _}:
                return None, False
            case {"ts_ms": _, **others} if not others:  # a heartbeat
                return None, False
        raise Undecodable("Expected a change event of Debezium, with `op` and an object `after`.")

    def _decode(self, data: bytes, what: str) -> Any:
        try:
            if self._registry is not None and data[:1] == b"\0":
                schema, datum = self._registry.decode(data, what)
                if not isinstance(schema, Avro):
                    raise UnusableSchema("unwrap=debezium reads only plain JSON and Avro.")
                convert = _of_avro(schema)
            elif (members := _members(data)).keys() == {"schema", "payload"}:
                datum, convert = (
                    with_digits(bytes(members["payload"])),
                    _of_json(bytes(members["schema"])),
                )
            else:
                datum, convert = with_digits(data), self._by_class[what]
                if not self._has_warned:
                    self._has_warned = True
                    log.warning(
                        "%s has no schemas, so decimals may be Base64, and times numbers. %s",
                        self._url,
                        _SCHEMAS,
                    )
            return convert(datum) if convert and datum else datum
        except Undecodable:
            raise
        except (ValueError, TypeError, LookupError, AttributeError, RecursionError) as error:
            raise Undecodable(f"The {what} is not Debezium's: {error}") from None

    def _complete(self, after: dict[str, Any], before: Any) -> dict[str, Any]:
        for column, value in after.items():
            if value in _UNAVAILABLE and (not self._kinds or column in self._kinds):
                after[column] = before.get(column) if isinstance(before, dict) else None
                if not after[column] or after[column] in _UNAVAILABLE:
                    raise Undecodable(
                        f"The change lacks the unchanged, large value of {column!r}. Give the "
                        "table REPLICA IDENTITY FULL, or declare a class without that field."
                    )
        return after

    def _deleted(self, before: dict[str, Any]) -> dict[str, Any]:
        """Databases may send only the key, and a class may require more."""
        known = {k: v for k, v in before.items() if v is not None and v not in _UNAVAILABLE}
        return (self._blanks if self._kinds else dict.fromkeys(before)) | known


@lru_cache(maxsize=1024)
def _of_json(schema: bytes) -> Convert | None:
    return _converter(loads(schema), None)


@lru_cache(maxsize=1024)
def _of_avro(avro: Avro) -> Convert | None:
    return _converter(avro.schema, avro.names)


def _converter(schema: Any, names: Mapping[str, Any] | None) -> Convert | None:
    """What decodes the logical types in a schema of Kafka Connect, or with `names` of Avro."""
    if isinstance(schema, list):
        return _converter(next((branch for branch in schema if branch != "null"), None), names)
    if isinstance(schema, str):
        schema = (names or {}).get(schema) or {"type": schema}
    if schema is None or "logicalType" in schema:  # which the Avro reader has applied
        return None
    name = schema.get("connect.name") or schema.get("name") or ""
    if found := _TEMPORAL.fullmatch(name):
        return partial(_temporal, found[2], _NANOSECONDS[found[1]])
    if name == "org.apache.kafka.connect.data.Decimal":
        return partial(
            _decimal, (schema.get("parameters") or schema["connect.parameters"])["scale"]
        )
    if name == "io.debezium.data.VariableScaleDecimal":
        return lambda value: _decimal(value["scale"], value["value"])
    if item := _converter(schema.get("items"), names):
        return lambda values: (
            values
            if values in _UNAVAILABLE
            else [None if value is None else item(value) for value in values]
        )
    if names is not None and schema["type"] in ("float", "double"):
        return number
    parts = (
        (f["field"], f) if names is None else (f["name"], f["type"])
        for f in schema.get("fields", ())
    )
    columns = {column: convert for column, part in parts if (convert := _converter(part, names))}
    return partial(_converted, columns) if columns else None


def _converted(columns: Mapping[str, Convert], row: dict[str, Any]) -> dict[str, Any]:
    for column, convert in columns.items():
        if (value := row.get(column)) is not None:
            try:
                row[column] = convert(value)
            except (ValueError, ArithmeticError) as error:
                kind = UnusableSchema if isinstance(error, UnusableSchema) else Undecodable
                raise kind(f"{column}: {error}") from None
    return row


def _decimal(scale: int | str, value: Any) -> Any:
    if isinstance(value, str):
        value = base64.b64decode(value, validate=True)
    if not isinstance(value, bytes):  # decimal.format=NUMERIC
        return value
    return format(
        Decimal(f"{int.from_bytes(value, signed=True)}E{-int(scale)}"),
        "f" if abs(int(scale)) < 1000 else "",
    )


def _temporal(kind: str, unit: int, count: int) -> date | timedelta | str:
    if kind == "Date":
        return _EPOCH.date() + timedelta(count)
    micros, nanos = divmod(count * unit, 1000)
    span = timedelta(microseconds=micros)
    if kind == "Duration" or (kind == "Time" and span.days):  # MySQL's TIME may exceed a day
        return span
    moment = _EPOCH + span if kind == "Timestamp" else (_EPOCH + span).time()
    return f"{moment.isoformat(timespec='microseconds')}{nanos:03}" if nanos else moment.isoformat()


def _unknown(what: str) -> NoReturn:
    raise UnusableSchema(f"without a schema, its {what} is not known. {_SCHEMAS}")


def _plain_decimal(value: Any) -> Any:
    """One value in Base64 stops the source, since another may look like digits."""
    is_number = not isinstance(value, str) or re.fullmatch(r"-?([\d.]+|NAN|\w*INFINITY)", value)
    return value if is_number else _unknown("scale")


_DECLARED: dict[str, Convert] = {  # without a schema, by the type of a class's field
    "date": lambda value: _temporal("Date", 0, value) if type(value) is int else value,
    "decimal": _plain_decimal,
    **dict.fromkeys(
        ("time", "duration"), lambda value: _unknown("unit") if type(value) is int else value
    ),
}
