"""The hash of keys, computed on columns.

Stored states are divided by it, so it must never change. Keys that are equal in Python have one
hash, whatever holds them: 1, 1.0 and true; a missing field and None. Other keys may share a hash,
which only affects the balance.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from activebroker.events import Batch, EventType
from activebroker.events.columns.generic import kind_of
from activebroker.events.paths import FieldPath, find_path
from activebroker.events.small_batch import FEW

Hashes = npt.NDArray[np.uint64]

_BASE, _MIX, _ALL = 0x100000001B3, 0x9E3779B97F4A7C15, 2**64 - 1
_OTHER = 0x5BD1E995  # of None, NaN, and all that is neither a number nor a string
_LONGEST = 256  # bytes of a string that count, from its end


def hashes_of(batch: Batch, fields: Sequence[str]) -> Hashes:
    """The hash of each row's key. Its type has to be `is_hashable`."""
    return _combined(_of_field(batch, find_path(batch.type, name)) for name in fields)


def hashes_of_keys(columns: Iterable[Sequence[Any]]) -> Hashes:
    """The same for keys that are given as the values of each field."""
    return _combined(map(_of_values, columns))


def is_hashable(type: EventType, fields: Sequence[str]) -> bool:
    """Whether the fields hold JSON values, strings or numbers, which every process reads alike."""
    paths = [find_path(type, name) for name in fields]
    return bool(paths) and not type.untyped and all(_is_plain(type, each) for each in paths)


def _is_plain(type: EventType, path: FieldPath | None) -> bool:
    if path is None or (field := path.field) is None or path.is_wide:
        return path is not None and (type.is_dict or path.is_wide)
    kinds = pa.types.is_integer, pa.types.is_floating, pa.types.is_string, pa.types.is_boolean
    return kind_of(field) == "json" or (not kind_of(field) and any(e(field.type) for e in kinds))


def _combined(columns: Iterable[Hashes]) -> Hashes:
    """The upper half of each product, since the lower bits of a product mix badly."""
    found: Any = np.uint64(0)
    for column in columns:
        found = (found ^ column) * np.uint64(_MIX)
        found = (found ^ (found >> np.uint64(29))) * np.uint64(_MIX)
    hashes: Hashes = found >> np.uint64(32)
    return hashes


def _of_field(batch: Batch, path: FieldPath | None) -> Hashes:
    if path is None:  # a version of the type that lacks the field
        return np.full(len(batch), _OTHER, np.uint64)
    if (parsed := path.json_field(batch)) is not None:
        if parsed.irregular is None and parsed.unreadable is None and parsed.missing is None:
            return _of_column(parsed.values)
    elif path.field and path.is_column and not path.is_wide and kind_of(path.field) != "json":
        return _of_column(path.column(batch.columns))
    return _of_values(path.values(batch))


def _of_column(column: pa.Array) -> Hashes:
    kind = column.type
    if pa.types.is_dictionary(kind):
        return _of_column(column.dictionary_decode())
    if pa.types.is_string(kind) or pa.types.is_binary(kind):
        found = _of_strings(column)
    elif pa.types.is_integer(kind) or pa.types.is_boolean(kind):
        whole = column.fill_null(pa.scalar(0).cast(kind)) if column.null_count else column
        found = whole.to_numpy(zero_copy_only=False).astype(np.uint64)
    else:
        return _of_values(column.to_pylist())
    if column.null_count:
        found[column.is_null().to_numpy(zero_copy_only=False)] = _OTHER
    return found


def _of_strings(column: pa.Array) -> Hashes:
    """A polynomial of the bytes, with one pass over the rows for each position from the end."""
    _, offsets, data = column.buffers()
    bounds = np.frombuffer(offsets, np.int32)[column.offset : column.offset + len(column) + 1]
    ends, lengths = bounds[1:], np.diff(bounds)
    found, shortest = lengths.astype(np.uint64), int(lengths.min(initial=_LONGEST))
    text, power = np.frombuffer(data or b"", np.uint8), 1
    rows: Any = slice(None)
    for back in range(1, min(int(lengths.max(initial=0)), _LONGEST) + 1):
        power = power * _BASE & _ALL
        if back > shortest:
            rows = np.flatnonzero(lengths >= back)
        found[rows] += text[ends[rows] - back].astype(np.uint64) * np.uint64(power)
    return found


def _of_values(values: Sequence[Any]) -> Hashes:
    if len(values) >= FEW and set(map(type, values)) == {str}:
        encoded = [each.encode(errors="surrogatepass") for each in values]
        return _of_strings(pa.array(encoded, pa.binary()))
    return np.fromiter(map(_of_value, values), np.uint64, len(values))


def _of_value(value: Any) -> int:
    if isinstance(value, str):
        value = value.encode(errors="surrogatepass")
    if isinstance(value, bytes):
        found = 0
        for byte in value[-_LONGEST:]:
            found = (found + byte) * _BASE & _ALL
        return found + len(value) & _ALL
    if isinstance(value, int) or (isinstance(value, float) and value.is_integer()):
        return int(value) & _ALL
    if isinstance(value, float) and value == value:
        return int.from_bytes(struct.pack("<d", value), "little")
    return _OTHER
