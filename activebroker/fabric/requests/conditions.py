"""A condition as people type it: `--where`, and `where=` in a URL.

A filter raises where it asks `None > 60`. Here that is no error: as in SQL, such a
comparison does not hold, nor does its opposite. A key that a JSON object lacks counts as null.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address, IPv6Address
from typing import Any
from uuid import UUID

import pyarrow as pa

from activebroker.core.errors import InvalidOption
from activebroker.events import ANY, JSON, EventType, Misfit
from activebroker.fabric.requests.since import condition
from predicate_extract import And, Call, Compare, Const, Field, In, IsNull, Not, Or, Predicate, Term
from predicate_extract.algebra.constants import Member, is_plain
from predicate_extract.algebra.header import HEADER, IS
from predicate_extract.algebra.simplify import conjunction, disjunction, negation
from predicate_extract.algebra.substitution import substituted

HELP = "Only events for which this holds, as in \"cents > 100 AND country = 'DE'\"."
NULL = Const(None)
ISO_DATE = re.compile(r"\d{4}-\d\d-\d\d")


def where_of(text: str, type: EventType, option: str = "--where") -> Predicate:
    """The predicate of an option. Raises InvalidSubscription, UnknownField and InvalidOption."""
    predicate = parsed(text, type)
    try:
        return _guarded(predicate, type, negated=False)
    except InvalidOption as error:
        raise InvalidOption(f"{option}: {error}") from None


def parsed(text: str, type: EventType = ANY) -> Predicate:
    """The condition as it is written. Raises as `where_of` does."""
    try:  # outside a locale of UTF-8, Python leaves the bytes of an argument undecoded
        text = text.encode(errors="surrogateescape").decode()
    except UnicodeError:
        raise InvalidOption("--where is neither UTF-8 nor in the locale's encoding.") from None
    return condition(text, type)


def has_fitting_constants(predicate: Predicate, type: EventType) -> bool:
    """Whether they are of their fields' types as they are. Raises InvalidOption."""
    try:
        return all(_with_fitting_constants(each, type) == each for each in _atoms(predicate))
    except InvalidOption as error:
        raise InvalidOption(f"--where: {error}") from None


def compared_with_dates(predicate: Predicate) -> Iterator[Field]:
    """The fields that are compared with a string in the form of an ISO date."""
    for field, constants in filter(None, map(_compared, _atoms(predicate))):
        if any(isinstance(each.value, str) and ISO_DATE.match(each.value) for each in constants):
            yield field


def _atoms(predicate: Predicate) -> Iterator[Predicate]:
    match predicate:
        case Not(part):
            yield from _atoms(part)
        case And(parts) | Or(parts):
            for part in parts:
                yield from _atoms(part)
        case _:
            yield predicate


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
    """In Python `'1067' == 1067` is false, without a warning."""
    if (compared := _compared(atom)) is None:
        return atom
    field, constants = compared
    values = [_fitting(each, field, type) for each in constants]
    term: Term = field
    if any(isinstance(each, UUID | IPv4Address | IPv6Address) for each in values):
        term, values = Call("str", (field,)), list(map(str, values))  # there are no such constants
    match atom:
        case In():
            return In(term, tuple(map(Const, values)), atom.hashed)
        case Compare(op, Const()):
            return Compare(op, Const(values[0]), term)
    assert isinstance(atom, Compare)
    return Compare(atom.op, term, Const(values[0]))


def _compared(atom: Term) -> tuple[Field, tuple[Const, ...]] | None:
    match atom:
        case Compare(_, Field() as field, Const() as const):
            return field, (const,)
        case Compare(_, Const() as const, Field() as field):
            return field, (const,)
        case In(Field() as field, constants):
            return field, constants
    return None


def _fitting(const: Const, field: Field, type: EventType) -> Any:
    column, value = _column(field, type), const.value
    if column is None or value is None:
        return value
    if pa.types.is_decimal(column.type) and isinstance(value, float):
        return Decimal(repr(value))
    if pa.types.is_string(column.type) and not column.metadata and isinstance(value, int | float):
        raise InvalidOption(f"{field} is a string. Put {const} in single quotes.")
    if not isinstance(value, str) or len(field.path) > 1 or column.name not in type.raw_fields:
        return value
    try:
        try:
            fitting = type.convert_field(column.name, value)
        except Misfit:
            fitting = type.convert_field(column.name, value, text=True)
    except Misfit as misfit:
        raise InvalidOption(f"{field} is compared with {const}: {misfit.text}") from None
    if isinstance(fitting, Enum):
        return Member(fitting.__class__.__name__, fitting.name)
    is_scalar = is_plain(fitting) or isinstance(fitting, UUID | IPv4Address | IPv6Address)
    return fitting if is_scalar else value
