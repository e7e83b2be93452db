"""`--where`: a condition as people type it.

A filter raises where it asks `None > 60`. On the command line that is no error: as in SQL, such a
comparison does not hold, nor does its opposite. A key that a JSON object lacks counts as null.
"""

from __future__ import annotations

from decimal import Decimal

import pyarrow as pa

from activebroker.core.errors import InvalidOption
from activebroker.events import JSON, EventType, Misfit
from activebroker.fabric.since import condition
from predicate_extract import And, Call, Compare, Const, Field, In, IsNull, Not, Or, Predicate, Term
from predicate_extract.algebra.header import HEADER, IS
from predicate_extract.algebra.simplify import conjunction, disjunction, negation
from predicate_extract.algebra.substitution import substituted

HELP = "Only events for which this holds, as in \"cents > 100 AND country = 'DE'\"."
NULL = Const(None)


def where_of(text: str, type: EventType) -> Predicate:
    """The predicate of `--where`. Raises InvalidSubscription, UnknownField and InvalidOption."""
    return _guarded(condition(text, type), type, negated=False)


def _guarded(predicate: Predicate, type: EventType, negated: bool) -> Predicate:
    match predicate:
        case Not(part):
            return _guarded(part, type, not negated)
        case And(parts) | Or(parts):
            join = conjunction if isinstance(predicate, And) != negated else disjunction
            return join(*(_guarded(part, type, negated) for part in parts))
    atom = _with_fitting_constants(predicate, type)
    atom = negation(atom) if negated else atom
    fields = [each for each in atom.fields() if _is_content(each)]
    values = {each: _value(each, type) for each in fields}
    if_null = None  # as if it raised
    if len(fields) == 1:
        if_null = substituted(atom, {fields[0]: NULL}.get).evaluate(None)
    needed = [
        Field(each.path[:steps], each.keyed[:steps])
        for each in fields
        for steps in range(1, len(each.path) + (if_null is None))
    ]
    there = conjunction(*(Not(IsNull(_value(e, type))) for e in needed if _may_be_null(e, type)))
    atom = substituted(atom, values.get)
    return disjunction(negation(there), atom) if if_null else conjunction(there, atom)


def _is_content(field: Field) -> bool:
    return bool(field.path) and field not in HEADER.values() and field.path[:1] != IS.path


def _value(field: Field, type: EventType) -> Term:
    if type is not JSON or not all(isinstance(key, str) for key in field.path):
        return field
    value: Term = Field(())
    for key in field.path:
        value = Call("get", (value, Const(key), NULL))
    return value


def _may_be_null(field: Field, type: EventType) -> bool:
    column = _column(field, type)
    return column is None or bool(column.nullable)


def _column(term: Term, type: EventType) -> pa.Field | None:
    if type.untyped or not isinstance(term, Field) or term.keyed:
        return None
    column, columns = None, list(type.schema)
    for name in term.path:
        if (column := next((each for each in columns if each.name == name), None)) is None:
            return None
        columns = list(column.type) if pa.types.is_struct(column.type) else []
    return column


def _with_fitting_constants(atom: Predicate, type: EventType) -> Predicate:
    match atom:
        case Compare(op, Field() as field, Const() as const):
            return Compare(op, field, _fitting(const, field, type))
        case Compare(op, Const() as const, Field() as field):
            return Compare(op, _fitting(const, field, type), field)
        case In(Field() as field, values, hashed):
            return In(field, tuple(_fitting(each, field, type) for each in values), hashed)
    return atom


def _fitting(const: Const, field: Field, type: EventType) -> Const:
    """A constant of the field's type. In Python `'1067' == 1067` is false, and nobody is told."""
    column, value, types = _column(field, type), const.value, pa.types
    if column is None or value is None:
        return const
    arrow, name = column.type, str(field.path[0])
    if types.is_decimal(arrow) and isinstance(value, float):
        return Const(Decimal(repr(value)))
    if types.is_string(arrow) and not column.metadata and isinstance(value, int | float):
        raise InvalidOption(f"--where: {field} is a string. Put {const} in single quotes.")
    kinds = types.is_temporal, types.is_decimal, types.is_integer, types.is_floating
    is_plain = any(is_kind(arrow) for is_kind in (*kinds, types.is_boolean))
    if is_plain and isinstance(value, str) and len(field.path) == 1 and name in type.raw_fields:
        try:
            return Const(type.convert_field(name, value, text=True))
        except Misfit as misfit:
            raise InvalidOption(
                f"--where: {field} is compared with {const}: {misfit.text}"
            ) from None
    return const
