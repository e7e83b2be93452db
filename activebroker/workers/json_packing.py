"""A batch of `Json` between a broker and a worker, with its columns and without new text.

A confined worker gets and returns text: its limits count bytes, and nothing short of parsing could
show that its columns agree with its text.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any

import msgspec
import numpy as np
import pyarrow as pa

from activebroker.core import decoding
from activebroker.core.errors import ProtocolError
from activebroker.events import JSON, Batch, EventType
from activebroker.events.batch import JsonBatch
from activebroker.events.columns.checking import Layout
from activebroker.events.columns.json_field import INTEGER, OTHER, TYPES, UNKNOWN, JsonField
from activebroker.events.columns.json_rows import JsonRows, Members
from activebroker.events.columns.partial import Wanted
from activebroker.events.wire import _MALFORMED
from predicate_extract.algebra.projection import Path

_MARK = b"J"  # which begins no batch of `dump`
_TEXT = pa.large_binary()
_TYPES = [pa.null(), *TYPES.values()]
_encoder = msgspec.msgpack.Encoder()
_wanted = lru_cache(maxsize=256)(Wanted)


class _Field(msgspec.Struct, array_like=True):
    type: int
    values: bytes  # an Arrow IPC message, like the other arrays
    states: bytes | None
    others: bytes | None


class _Members(msgspec.Struct):
    fields: dict[str, _Field | None]  # None: it is `nested`
    nested: dict[str, _Members]


class _Packed(msgspec.Struct, array_like=True):
    seqs: bytes
    times: bytes
    tombstones: bytes | None
    base: bytes | None
    parsed: list[tuple[Path, _Field]]
    cuts: list[tuple[Path, ...]]
    members: _Members | None


def is_packed(data: bytes) -> bool:
    return data[:1] == _MARK


def pack(batch: Batch) -> memoryview | None:
    """None if the batch has nothing that `dump` would lose or have to write."""
    if not batch._keeps_json(batch.num_rows):
        return None
    rows = batch._json_rows()
    packed = _Packed(
        batch.seqs.tobytes(),
        batch.times.tobytes(),
        None if batch.tombstones is None else batch.tombstones.tobytes(),
        _pack_array(rows.base),
        [(path, _pack_field(field)) for path, field in rows.parsed.items()],
        [cut.paths for cut in rows.cuts],
        None if rows.members is None else _pack_members(rows.members),
    )
    _encoder.encode_into(packed, data := bytearray(_MARK), len(_MARK))
    return memoryview(data)


def _pack_members(members: Members) -> _Members:
    return _Members(
        {key: None if isinstance(e, dict) else _pack_field(e) for key, e in members.items()},
        {key: _pack_members(e) for key, e in members.items() if isinstance(e, dict)},
    )


def _pack_field(field: JsonField) -> _Field:
    values, states = field.values, None if field.states is None else field.states.tobytes()
    return _Field(_TYPES.index(values.type), _pack_array(values), states, _pack_array(field.others))


def _pack_array(array: pa.Array | None) -> Any:
    if array is None:
        return None
    return memoryview(pa.RecordBatch.from_arrays([array], [""]).serialize())


def unpack(type: EventType, supplier: str, data: bytes) -> Batch:
    """The batch that `pack` stored. Raises `ProtocolError`."""
    try:
        packed = decoding.decode(memoryview(data)[len(_MARK) :], type=_Packed)
        count = len(seqs := np.frombuffer(packed.seqs, np.int64))
        times, deletes = np.frombuffer(packed.times, np.int64, count), packed.tombstones
        tombstones = None if deletes is None else np.frombuffer(deletes, np.uint8, count) > 0
        base = _array(packed.base, _TEXT, count)
        parsed = {path: _field(field, count) for path, field in packed.parsed}
        members = None if packed.members is None else _members(packed.members, count)
        _require(type.whole is JSON and (not parsed or () in parsed))
        _require(members is not None if base is None else not base.null_count)
    except _MALFORMED as error:
        raise ProtocolError(f"a batch of JSON columns is malformed: {error}") from error
    rows = JsonRows(count, base, parsed, tuple(map(_wanted, packed.cuts)), members)
    return JsonBatch(supplier, type, seqs, times, rows, tombstones)


def _members(packed: _Members, count: int) -> Members:
    members: Members = {}
    for key, its in packed.fields.items():
        if its is None:
            members[key] = _members(packed.nested[key], count)
        else:
            members[key] = field = _field(its, count)
            _require(field.missing is None and field.unreadable is None)
    return members


def _field(packed: _Field, count: int) -> JsonField:
    values = _array(packed.values, _TYPES[packed.type], count)
    if packed.states is None:
        return JsonField(values)
    states = np.frombuffer(packed.states, np.uint8, count)
    others = _array(packed.others, _TEXT, count)
    has_text = False if others is None else others.is_valid().to_numpy(False)
    _require((states <= UNKNOWN).all() and ((states == OTHER) == has_text).all())
    _require(values.type == pa.float64() or INTEGER not in states)
    return JsonField(values, states, others)


def _array(data: bytes | None, arrow: pa.DataType, count: int) -> pa.Array:
    if data is None:
        return None
    if arrow == pa.null():
        return pa.nulls(count)
    array = _layout(arrow).read(memoryview(data)).column(0)
    array.validate(full=True)
    _require(len(array) == count)
    return array


@lru_cache
def _layout(arrow: pa.DataType) -> Layout:
    return Layout(pa.schema([("", arrow)]))


def _require(is_consistent: object) -> None:
    if not is_consistent:
        raise ValueError("its parts contradict each other")
