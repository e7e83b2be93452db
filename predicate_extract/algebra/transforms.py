"""An exact transform: all that a filter does, as conditions and expressions over its input."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from predicate_extract.algebra.predicate import TRUE, Predicate
from predicate_extract.algebra.syntax import OR, written_name
from predicate_extract.algebra.terms import Field, Term


@dataclass(frozen=True, slots=True)
class Record:
    """A new content, or an object inside one, with all its fields. A `Predicate` gives a bool."""

    fields: tuple[tuple[str, Term | Record], ...]
    cls: type = dict

    def terms(self) -> Iterator[Term]:
        for _, value in self.fields:
            yield from value.terms() if isinstance(value, Record) else (value,)

    def __str__(self) -> str:
        texts = ((k, v if isinstance(v, Record) else v.within(OR)) for k, v in self.fields)
        return "{" + ", ".join(f"{written_name(name)}: {text}" for name, text in texts) + "}"


@dataclass(frozen=True, slots=True)
class Case:
    """What is forwarded where `when` is true."""

    when: Predicate
    output: Record

    def __str__(self) -> str:
        return f"{self.output}" if self.when == TRUE else f"{self.output} WHEN {self.when}"


@dataclass(frozen=True, slots=True)
class ExactTransform:
    """At most one of the `cases` is true of an event; if all are false, the event is dropped.

    Only the filter can say what happens where a condition raises, or a term of the true case.
    `can_raise` is False if the schema rules that out. Whether a value fits the type of its output
    field is for the caller to check.
    """

    cases: tuple[Case, ...]
    can_raise: bool = True

    def terms(self) -> list[Term]:
        return [term for case in self.cases for term in (case.when, *case.output.terms())]

    def fields(self) -> tuple[Field, ...]:
        """The fields that the expressions read."""
        return tuple(dict.fromkeys(each for term in self.terms() for each in term.fields()))
