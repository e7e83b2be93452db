"""Avro data from and to records."""

from __future__ import annotations

import base64
import datetime
import decimal
import io
import json
import math
import re
from collections.abc import Callable, Iterable
from typing import Any

from activebroker.core.errors import error_line
from activebroker.events.columns.kinds import Origin
from activebroker.events.columns.scalars import Decimals
from activebroker.io.payloads import Undecodable, UnusableSchema
from activebroker.records.natives import fits_float

_DIGITS = {"millis": 3, "micros": 6}  # of a second
_DECIMAL = Decimals(38, 18)  # refuses a float that may have lost digits
_ROUND = "round it in a filter, or change the schema"


class Avro:
    """The last of the schemas in `texts`, which may refer to the others. Raises UnusableSchema."""

    def __init__(self, texts: Iterable[str]) -> None:
        import fastavro  # slow to import

        self._fastavro: Any = fastavro
        self.names: dict[str, Any] = {}
        try:
            for text in texts:  # registries and Java's clients accept defaults of the wrong type
                plain = json.loads(text, object_hook=_without_enum_default)
                self.schema = self._fastavro.parse_schema(
                    plain, self.names, _ignore_default_error=True
                )
        except Exception as error:  # noqa: BLE001 - fastavro raises many kinds
            raise UnusableSchema(error_line(error)) from None

    def decode(self, data: bytes, what: str, id: int) -> Any:
        stream = io.BytesIO(data)
        try:
            datum = self._fastavro.schemaless_reader(stream, self.schema)
        except Exception as error:  # noqa: BLE001 - whatever damaged bytes lead to
            raise Undecodable(f"The {what} does not fit schema {id}: {error_line(error)}") from None
        if rest := len(data) - stream.tell():
            raise Undecodable(f"The {what} has {rest:,} bytes more than schema {id} describes.")
        return datum

    def encode(self, row: Any) -> bytes | Exception:
        """A row of `plain_contents` as a message's value, or why it cannot be one."""
        if isinstance(row, Exception):
            return row
        stream = io.BytesIO()
        try:
            datum = self._typed(row, self.schema)
            self._fastavro.validate(datum, self.schema)  # the writer alone lets an int overflow
            self._fastavro.schemaless_writer(stream, self.schema, datum)
        except Exception as error:  # noqa: BLE001 - fastavro raises many kinds
            reason = " ".join(error_line(error).split())
            return ValueError(f"The event does not fit the Avro schema: {reason}")
        return stream.getvalue()

    def _typed(self, value: Any, schema: Any) -> Any:
        """The value with the bytes, decimals and times that the schema has for JSON's strings."""
        if not isinstance(value, str | list | dict | float | int):
            return value
        if isinstance(schema, list):
            return self._in_union(value, schema)
        if isinstance(schema, str):
            schema = self.names.get(schema) or {"type": schema}
        kind = schema["type"]
        if isinstance(value, int | float):
            return _number(value, schema)
        if isinstance(value, str):
            logical, _, unit = schema.get("logicalType", "").removeprefix("local-").partition("-")
            if unit in _DIGITS and re.search(rf"\.\d{{{_DIGITS[unit]}}}0*[1-9]", value):
                raise ValueError(f"{schema['logicalType']} would cut {value}; {_ROUND}")
            parse = _FROM_STRING.get(logical) or _FROM_STRING.get(kind)
            return parse(value) if parse else value
        if isinstance(value, list):
            return [self._typed(e, schema["items"]) for e in value] if kind == "array" else value
        if kind == "map":
            return {key: self._typed(each, schema["values"]) for key, each in value.items()}
        if kind == "record":
            fields = (each for each in schema["fields"] if each["name"] in value)
            return {e["name"]: self._typed(value[e["name"]], e["type"]) for e in fields}
        return value

    def _in_union(self, value: Any, branches: list[Any]) -> Any:
        others = [each for each in branches if each != "null"]
        # Of several branches, fastavro takes the one that the value fits as it is.
        return self._typed(value, others[0]) if len(others) == 1 else value


def _without_enum_default(part: dict[str, Any]) -> dict[str, Any]:
    """It matters only to a reader with another schema than the writer's."""
    if part.get("type") == "enum":
        part.pop("default", None)
    return part


def _number(value: float, schema: dict[str, Any]) -> Any:
    if isinstance(value, bool) or not math.isfinite(value):
        return value
    if schema.get("logicalType") == "decimal":
        return _DECIMAL.convert(value, Origin.RECORD).normalize(decimal.Context(prec=38))
    may_round = (kind := schema["type"]) == "float" or (kind == "double" and type(value) is int)
    if may_round and not fits_float(decimal.Decimal(repr(value)), is_single=kind == "float"):
        raise ValueError(f"a {kind} cannot hold {value}; {_ROUND}")
    return value


def _timestamp(text: str) -> datetime.datetime:
    stamp = datetime.datetime.fromisoformat(text)
    # Else fastavro would take the time zone of whichever machine runs the sink.
    return stamp if stamp.tzinfo else stamp.replace(tzinfo=datetime.UTC)


def _bytes(text: str) -> bytes:
    return base64.b64decode(text, validate=True)


_FROM_STRING: dict[str, Callable[[str], Any]] = {
    "timestamp": _timestamp,
    "date": datetime.date.fromisoformat,
    "time": datetime.time.fromisoformat,
    "decimal": decimal.Decimal,
    "bytes": _bytes,
    "fixed": _bytes,
}
