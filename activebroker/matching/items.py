"""Predicates that users write for contents that are dicts: there `a.b` names items."""

from __future__ import annotations

from activebroker.events import JSON, EventType
from predicate_extract import Field, Predicate
from predicate_extract.algebra.header import HEADER, IS
from predicate_extract.algebra.substitution import substituted


def with_items(predicate: Predicate, type: EventType) -> Predicate:
    """The predicate as it reads contents of this type."""
    return substituted(predicate, _as_items) if type is JSON else predicate


def _as_items(field: Field) -> Field | None:
    if field in HEADER.values() or (field.path[:1] == IS.path and not field.keyed):
        return None
    return Field(field.path, (True,) * len(field.path))
