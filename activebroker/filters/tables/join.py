"""Looks up a column of keys in a table. The cost depends on the keys, not on the table's size."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from itertools import repeat
from operator import getitem
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from activebroker.core.limits import MAX_BATCH_BYTES
from activebroker.events.columns.json_field import JsonField
from activebroker.events.columns.json_text import is_json
from activebroker.filters.tables.table import Table
from predicate_extract.algebra.functions import FUNCTIONS
from predicate_extract.backends.values import Values, as_arrow, as_list

Rows = npt.NDArray[np.int64]
READS = "item", "get", "getattr", "keys", "contains"  # the functions that read a table's row
_OF_DICTS: dict[str, Callable[..., Any]] = {"item": getitem, "get": dict.get}
_SCALARS = frozenset((str, int, float, bool))


@dataclass(frozen=True, slots=True)
class Joined:
    """A value for each distinct key, and each row's place among them. The values belong to the
    table, and must not be changed."""

    distinct: list[Any]
    codes: Rows

    def __len__(self) -> int:
        return len(self.codes)

    def take(self, rows: Rows) -> Joined:
        return Joined(self.distinct, self.codes[rows])

    def used(self) -> list[Any]:
        """The distinct values that some row has."""
        return [self.distinct[code] for code in np.bincount(self.codes).nonzero()[0].tolist()]

    def map(self, values: Values, function: Callable[..., Any], *constants: Any) -> Joined:
        """Apply a function once for each key. Rows on which it raises are unsure in `values`."""
        by_key = Values([])
        made = by_key.each(function, self.distinct, *map(repeat, constants))
        if by_key.unsure:
            values.doubt(np.isin(self.codes, list(by_key.unsure)))
        return Joined(made, self.codes)

    def read(self, values: Values, name: str, *constants: Any) -> Joined:
        """`map` with one of the `READS`."""
        classes, run = set(map(type, self.distinct)) - {dict, type(None)}, FUNCTIONS[name].run
        if name == "getattr" or not classes:
            return self.map(values, _OF_DICTS.get(name, run), *constants)
        fields = getattr(classes.pop(), "__field_names__", {})
        if classes or name not in _OF_DICTS or (field := fields.get(constants[0])) is None:
            return self.map(values, as_dict).map(values, run, *constants)
        # Its attribute is the item, except for None, which may stand for an absent key.
        made = list(map(getattr, self.distinct, repeat(field), repeat(None)))
        if _SCALARS.issuperset(map(type, made)):
            return Joined(made, self.codes)
        return Joined(list(zip(made, self.distinct, strict=True)), self.codes).map(
            values, lambda e: e[0] if type(e[0]) in _SCALARS else run(as_dict(e[1]), *constants)
        )

    def column(self) -> pa.Array | JsonField | list[Any]:
        """The value of each row. Raises MemoryError if no batch could hold them."""
        try:
            array = as_arrow(self.distinct)
        except (ValueError, OverflowError):
            if set(map(type, self.distinct)) <= {int, float, type(None)} and is_json(self.distinct):
                return JsonField.of(self.distinct).take(self.codes)
            self._check(np.fromiter(map(len, map(repr, self.distinct)), np.int64))
            return list(map(self.distinct.__getitem__, self.codes.tolist()))
        if array.type == pa.string():
            self._check(pc.binary_length(array).fill_null(0).to_numpy())
        return array.take(self.codes)

    def _check(self, sizes: Rows) -> None:
        if sizes[self.codes].sum(dtype=np.int64) > MAX_BATCH_BYTES:
            raise MemoryError("the rows of the table are too large to join in one batch")


def as_dict(row: Any) -> Any:
    """A row of an inferred class as the dict that it stands for; any other value as it is."""
    return {} | row if hasattr(type(row), "__shape__") else row


def join(table: Table, keys: pa.Array | list[Any], values: Values) -> Joined:
    """`table.get` of each key, at the filter's version. Rows on which that raises are unsure."""
    coded = _coded(keys)
    with suppress(Exception):  # a key that no row could have, or a row that cannot be decoded
        return Joined(table._shared_rows(coded.distinct), coded.codes)
    found: dict[int, Any] = {}
    for cls in set(map(type, coded.distinct)):
        alike = [key for key in coded.distinct if type(key) is cls]
        with suppress(Exception):
            found.update(zip(map(id, alike), table._shared_rows(alike), strict=True))
    return coded.map(values, lambda key: found[id(key)] if id(key) in found else table.get(key))


def _coded(keys: pa.Array | list[Any]) -> Joined:
    if not isinstance(keys, list):
        encoded = keys.dictionary_encode(null_encoding="encode")
        return Joined(as_list(encoded.dictionary), encoded.indices.to_numpy())
    try:  # equal keys, such as 1 and 1.0, find the same row
        places = {key: place for place, key in enumerate(dict.fromkeys(keys))}
    except TypeError:
        return Joined(keys, np.arange(len(keys)))
    return Joined(list(places), np.fromiter(map(places.__getitem__, keys), np.int64, len(keys)))
