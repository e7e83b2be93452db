"""All rows of a file, a frame or a list, as the batches of a lookup table."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import closing
from typing import Any, NamedTuple

import pyarrow as pa

from activebroker.core.errors import EventRefused, InvalidArgument
from activebroker.events import JSON, Batch, EventType, from_table
from activebroker.filters.tables.keys import field_values
from activebroker.io.connector import Context
from activebroker.io.driver.numbered import Numbered
from activebroker.io.source import Records, Source
from activebroker.records import Columns, CsvRows, infer, shape_of, type_from
from activebroker.records.inferred import widened
from activebroker.records.table_shapes import table_shape
from predicate_extract import TRUE, Field

_ROUNDED = re.compile(r"\d([.,]\d+)?E\+\d\d")  # what a spreadsheet makes of a long number


class Rows(NamedTuple):
    type: EventType
    batches: list[Batch]
    text: bool = False  # nothing has said whether its keys are strings or numbers


def read_rows(
    given: Any, type: EventType | None, key: Sequence[str], others: Sequence[str]
) -> Rows:
    """Of a source that ends, a frame or a list. An inferred type has the fields `key` and `others`
    as they are spelt there. Raises ConnectorFailed, InvalidArgument, and EventRefused for the first
    bad record: lookups would miss a row that is left out."""
    if type is None and isinstance(given, list | tuple):
        are_dicts = not given or isinstance(given[0], Mapping)
        type = JSON if are_dicts else EventType.of(given[0].__class__)
    if type is not None and not isinstance(given, Source):
        if type.untyped and hasattr(given, "__arrow_c_stream__"):
            given = pa.table(given).to_pylist()
        return Rows(type, from_table(type, given, "table", "", 0, 0))
    found = _read(given, type or JSON) if isinstance(given, Source) else _of_frame(given)
    is_text = any(isinstance(records.block, CsvRows) for records in found)
    rows = Rows(type or _inferred(found, key, others), [], is_text and type is None)
    type = rows.type
    for records in found:
        numbered = Numbered.of(records, "", 0, repeats=False)
        if (decoded := records.block.decode(type, TRUE)).bad:
            letter = numbered.letter(decoded, "", 0)
            raise EventRefused(
                f"A table cannot be made of {letter.origin}: {decoded.bad[0].reason}"
            )
        if (batch := numbered.batch(decoded, type, 0)) is not None:
            rows.batches.append(batch)
            for field in key if is_text else ():
                _check_digits(field_values(batch, field), records.origin)
    return rows


def _read(source: Source, type: EventType) -> list[Records]:
    found: list[Records] = []
    with closing(source):
        source.open(Context("table", "table", type), {})
        while (more := source.read(0.1)) is not None:
            found += more
    return found


def _of_frame(frame: Any) -> list[Records]:
    if not hasattr(frame, "__arrow_c_stream__"):
        raise InvalidArgument(
            "A table is made of a path, a URL, a data frame, an Arrow table or a list of rows; got "
            f"a {type(frame).__name__}."
        )
    table = pa.table(frame).replace_schema_metadata()
    batches = table.to_batches() or [pa.RecordBatch.from_pylist([], table.schema)]
    return [Records("", Columns(batch), origin="the frame") for batch in batches]


def _inferred(found: list[Records], key: Sequence[str], others: Sequence[str]) -> EventType:
    blocks = [records.block for records in found]
    reads = [Field((name,)) for name in (*key, *others)]
    if tables := [block.batch for block in blocks if isinstance(block, Columns)]:
        shape = table_shape(list(dict.fromkeys(table.schema for table in tables)), [], reads)
    else:
        shape = shape_of(infer(blocks, reads=reads))
        if not shape["fields"]:
            raise InvalidArgument(
                "The table's file has no rows that show their fields: give type=."
            )
        if shape["csv"]:  # as a number, a key would lose its leading zeros
            fields = [[n, k, "str" if {n, k} & {*key} else of] for n, k, of in shape["fields"]]
            shape = shape | {"fields": fields}
        else:  # only a sample was looked at
            shape = widened(shape)
    return EventType.of(type_from(shape | {"name": "TableRow"}))


def _check_digits(keys: list[Any], origin: str) -> None:
    for key in keys:
        if isinstance(key, str) and "E+" in key and _ROUNDED.fullmatch(key):
            raise EventRefused(
                f"The key {key!r} in {origin} has lost its digits in a spreadsheet. Format that "
                "column as text, and export it again."
            )
