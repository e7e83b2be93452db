"""How large a predicate may be: a node reads and indexes one while all its other work waits."""

from __future__ import annotations

import sys

from predicate_extract.algebra.predicate import And, In, Not, Or, Predicate
from predicate_extract.algebra.terms import Const, Field, Term
from predicate_extract.errors import PredicateTooLarge

#: Levels of a predicate.
MAX_DEPTH = 200
#: Conditions in a predicate.
MAX_CONDITIONS = 10_000
#: Fields, constants and functions outside `IN`.
MAX_TERMS = 50_000
#: Values in `IN`.
MAX_VALUES = 250_000
#: Characters in one constant.
MAX_CONSTANT = 1 << 20
#: Characters in a whole predicate.
MAX_TEXT = 32 << 20

_SHALLOW = 32  # levels that Python's usual limit of nested calls surely allows
_ROOM = 10_000  # calls: a level of a predicate takes a dozen, as does an `elif` in the analysis

_FILTER = "derive a filter, whose code has no such limit"
# By limit: its value, what it counts, and the remedy.
_LIMITS = {
    "depth": (MAX_DEPTH, "levels: it is nested too deeply", _FILTER),
    "conditions": (MAX_CONDITIONS, "conditions", f"write x IN (…) for many values, or {_FILTER}"),
    "terms": (MAX_TERMS, "fields, constants and functions outside IN", _FILTER),
    "values": (MAX_VALUES, "values in IN", _FILTER),
    "constant": (MAX_CONSTANT, "characters in one constant or name", _FILTER),
    "text": (MAX_TEXT, "characters", _FILTER),
}


def beyond(limit: str) -> PredicateTooLarge:
    """The error for a predicate that is past a limit."""
    most, what, remedy = _LIMITS[limit]
    return PredicateTooLarge(f"The predicate has more than {most:,} {what}.", limit, most, remedy)


def check_count(limit: str, count: int) -> None:
    """Raises: PredicateTooLarge, if the count is past this limit."""
    if count > _LIMITS[limit][0]:
        raise beyond(limit)


def check_depth(depth: int) -> None:
    """Make room for the calls that a predicate of this depth takes.

    Raises: PredicateTooLarge.
    """
    if depth > _SHALLOW:
        check_count("depth", depth)
        make_room()


def make_room() -> None:
    """Raise Python's limit of nested calls; for good, since another thread may need it, too."""
    sys.setrecursionlimit(max(sys.getrecursionlimit(), _ROOM))


def check_limits(whole: Term) -> None:
    """Look at a predicate without recursion, and at no more of it than the limits allow.

    Raises: PredicateTooLarge.
    """
    conditions = terms = values = 0
    pending = [(whole, 0)]
    while pending:
        term, depth = pending.pop()
        texts: list[object] = []
        if isinstance(term, Field):
            texts += term.path
            check_count("depth", len(term.path))
        elif isinstance(term, Const):
            texts.append(term.value)
        elif isinstance(term, In):
            check_count("values", values := values + len(term.values))
            texts += [const.value for const in term.values]
        if not isinstance(term, Predicate):
            check_count("terms", terms := terms + 1)
        elif isinstance(term, Not):  # of another one it is a term, so that their number is bounded
            check_count("terms", terms := terms + isinstance(term.part, Not))
        elif not isinstance(term, And | Or):
            check_count("conditions", conditions := conditions + 1)
        if texts:
            lengths = [len(each) for each in texts if type(each) is str or type(each) is bytes]
            check_count("constant", max(lengths, default=0))
        check_depth(depth)
        pending += [(part, depth + 1) for part in term.operands()]
