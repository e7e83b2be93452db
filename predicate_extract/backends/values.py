"""The values of terms for many rows: by Arrow where it has Python's results, else one by one."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache
from itertools import repeat
from operator import itemgetter
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from predicate_extract.algebra.functions import FUNCTIONS
from predicate_extract.algebra.predicate import Predicate
from predicate_extract.algebra.substitution import renamed
from predicate_extract.algebra.terms import Call, Const, Field, Term
from predicate_extract.backends.columns import mask
from predicate_extract.backends.compiled import compiled
from predicate_extract.backends.objects import Bools, Column, _listed, column_of, objects

MANY = 128  # rows, from which on a call of Arrow pays
_INT, _FLOAT, _STR = pa.int64(), pa.float64(), pa.string()
TYPES = {int: _INT, float: _FLOAT, str: _STR, bool: pa.bool_()}
_CHECKED = {"+": "add", "-": "subtract", "*": "multiply", "neg": "negate", "abs": "abs"}


class Values:
    """`rows` are columns, or dicts. Those that raise, or may, are added to `unsure`; their values
    mean nothing. Methods raise Unfaithful for a field that columns do not hold."""

    def __init__(self, rows: pa.RecordBatch | list[dict[str, Any]]) -> None:
        self.rows = rows
        self.unsure: set[int] = set()

    def take(self, rows: Any) -> Values:
        """The values of these rows, which are in order, and none of which is unsure."""
        return Values(taken(self.rows, rows))

    def doubt(self, rows: Bools | pa.Array) -> None:
        self.unsure.update(np.flatnonzero(rows).tolist())

    def column(self, field: Field) -> Column:
        if (column := column_of(self.rows, field)).reached is not None:
            self.doubt(~column.reached)
        return column

    def of(self, term: Term) -> pa.Array | list[Any]:
        """An array has one of the types for int, float, str and bool."""
        rows, count = self.rows, len(self.rows)
        if isinstance(rows, list) and (count < MANY or isinstance(term, Field | Predicate)):
            return self.each(_on_dict(term), rows)
        if isinstance(term, Predicate):
            if (found := mask(term, rows)).raised is not None:
                self.doubt(found.raised)
            return pa.array(found.true)
        if isinstance(term, Field):
            column = self.column(term)
            is_simple = column.plain and column.array.type in TYPES.values()
            return column.array if is_simple else objects(column)
        if not (isinstance(term, Call) and term.fields()):
            return self.repeated(term)
        args = [each if isinstance(each, Const) else self.of(each) for each in term.args]
        return self.call(term.function, args)

    def repeated(self, term: Term) -> pa.Array | list[Any]:
        """The values of a term without fields."""
        try:
            one = [constant(term)]
        except ArithmeticError:  # it stands for a `raise`
            self.unsure.update(range(len(self.rows)))
            one = [False]
        with suppress(ValueError, OverflowError):
            return pa.repeat(as_arrow(one)[0], len(self.rows))
        return one * len(self.rows)

    def call(self, name: str, args: list[Any]) -> pa.Array | list[Any]:
        """A function of constants and of results of `of`."""
        with suppress(ValueError, OverflowError):  # also what Arrow raises for an overflow
            if len(self.rows) >= MANY and (made := native(name, *map(as_arrow, args))) is not None:
                if made.null_count:
                    self.doubt(made.is_null())
                return made
        lists = (repeat(a.value) if isinstance(a, Const) else as_list(a) for a in args)
        return self.each(FUNCTIONS[name].run, *lists)

    def each(self, function: Callable[..., Any], *columns: Iterable[Any]) -> list[Any]:
        made: list[Any] = []
        results = map(function, *columns)
        while True:
            try:
                made.extend(results)
                return made
            except Exception:  # noqa: BLE001 - whatever the filter would raise
                self.unsure.add(len(made))
                made.append(None)


def as_list(values: pa.Array | list[Any]) -> list[Any]:
    return values if isinstance(values, list) else _listed(values)


def taken(rows: Any, at: Any) -> Any:
    """The items of a list or of columns at these places, which are in order."""
    if len(at) == len(rows):
        return rows
    return [rows[row] for row in at.tolist()] if isinstance(rows, list) else rows.take(at)


def constant(term: Term) -> Any:
    """The value of a term without fields."""
    return _on_dict(term)({})


@lru_cache(maxsize=1024)
def _on_dict(term: Term) -> Callable[[Any], Any]:
    """It reads only items, so that no term from a peer gets at an object's attributes."""
    if isinstance(term, Field) and len(term.path) == 1:
        return itemgetter(*term.path)
    return compiled(renamed(term, lambda field: Field(field.path, (True,) * len(field.path))))


def as_arrow(values: Any) -> Any:
    """Raises ValueError or OverflowError unless all but None have the same one of `TYPES`."""
    if isinstance(values, Const):
        return as_arrow([values.value])[0]
    if not isinstance(values, list):
        return values
    (cls,) = set(map(type, values)) - {type(None)}
    if cls not in TYPES:
        raise ValueError(cls)
    return pa.array(values, TYPES[cls])


def native(name: str, *args: Any) -> pa.Array | None:
    """Null for the rows that Python has to decide; None if Arrow has no such function."""
    types = {each.type for each in args}
    if types <= {_INT, _STR} and (name in ("concat", "str") or (name, types) == ("+", {_STR})):
        if any(getattr(each, "null_count", 0) for each in args) or (name == "str" and args[1:]):
            return None  # "None" is a text, too
        return pc.binary_join_element_wise(*(each.cast(_STR) for each in args), "")
    if types == {_STR} and len(args) == 1:
        if name in ("lower", "upper") and pc.all(pc.string_is_ascii(*args)).as_py():
            return pc.call_function(f"ascii_{name}", args)
        return pc.utf8_length(*args).cast(_INT) if name == "len" else None
    if not types <= {_INT, _FLOAT} or (name in ("min", "max") and len(types) > 1):
        return None
    if name in ("round", "int") and isinstance(args[0], pa.DoubleArray):
        return _rounded(name, *args)
    if _FLOAT in types or name in ("/", "float"):
        args = tuple(each.cast(_FLOAT) for each in args)  # which raises beyond 2**53
    match name, args:
        case "float", (one,):
            return one
        case "/", (one, other):
            return pc.divide(one, pc.if_else(pc.equal(other, 0.0), None, other))
        case (("//" | "%"), (one, pa.Int64Scalar() as other)) if other.as_py() > 0:
            run = np.floor_divide if name == "//" else np.remainder
            return pa.array(run(one.to_numpy(), other.as_py()))  # which raises for a null
        case (("min" | "max"), (one, other)):
            return pc.if_else((pc.less if name == "min" else pc.greater)(other, one), other, one)
    return pc.call_function(f"{_CHECKED[name]}_checked", args) if name in _CHECKED else None


def _rounded(name: str, floats: pa.Array, *digits: Any) -> pa.Array | None:
    """`round` or `int` of floats, as `native`."""
    match name, digits:
        case _, ():
            whole = (np.rint if name == "round" else np.trunc)(floats.fill_null(0.0).to_numpy())
            if not (np.abs(whole) < 2**62).all():
                return None
            made = whole.astype(np.int64)
        case "round", (pa.Int64Scalar() as given,) if 0 <= (places := given.as_py()) <= 15:
            exact = floats.fill_null(0.0).to_numpy()
            with np.errstate(all="ignore"):
                whole = np.rint(scaled := exact * 10**places)
                # The product is rounded, which may move it onto a half, though not across one.
                close = ~((np.abs(scaled - whole) < 0.5) & (np.abs(scaled) < 2**50))
            made = whole / 10**places
            made[close] = [round(each, places) for each in exact[close].tolist()]
        case _:
            return None
    return pa.array(made, mask=floats.is_null().to_numpy(False) if floats.null_count else None)
