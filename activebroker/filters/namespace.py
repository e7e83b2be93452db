"""The classes and functions of a filter's code, to which its state refers by name.

A broker cannot import them: they came by value, in the envelope. A name is resolved against the
code that runs now, which may be of another Python, from another file, or the filter's next version.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cached_property
from types import FunctionType
from typing import Any, NamedTuple

from activebroker.core.errors import PayloadRefused

FILTER = "<filter>"  # the name of the filter's own class, which an upgrade may change
Definition = type | FunctionType


class Reference(NamedTuple):
    """A name in a state. `fields` are those of a dataclass or a named tuple, in their order then;
    None for a function."""

    module: str
    qualname: str
    fields: tuple[str, ...] | None


class Namespace:
    """What one envelope has `defined`, and the classes that it `imported`; `cls` is the filter's.
    Names that it lacks are looked up in the `former` code, if there is some."""

    def __init__(
        self,
        defined: Iterable[Definition] = (),
        imported: Iterable[type] = (),
        cls: type | None = None,
        former: Namespace | None = None,
    ) -> None:
        self._defined, self._imported = dict.fromkeys(defined), tuple(imported)
        self._cls = cls
        self._former = former
        # The function that is the filter, and the digest of its pickle before it first ran.
        self.function: tuple[object, bytes] | None = None

    def after(self, former: Namespace) -> Namespace:
        """This namespace, for reading a state that other code has written."""
        both = Namespace(self._defined, self._imported, self._cls, former)
        both.function = self.function
        return both

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """States are written and read with these names meanwhile."""
        token = _CURRENT.set(self)
        try:
            yield
        finally:
            _CURRENT.reset(token)

    def reference(self, value: Definition) -> Reference | None:
        """How a state refers to a class or a function; None if it has to contain it."""
        reference = _reference(value)
        found = self._by_name.get(value.__name__, ())
        same = [each for each in found if _reference(each)[:2] == reference[:2]]
        if len(same) != 1 or same[0] not in self._defined:
            return None
        # A process may have the original of a definition, and copies from other envelopes.
        if isinstance(value, FunctionType):
            stands_alone = "<" not in value.__qualname__  # no closure, no lambda
            is_it = stands_alone and getattr(same[0], "__code__", None) == value.__code__
        elif same[0] is self._cls:
            return Reference("", FILTER, ())
        else:
            is_copy = "<" not in value.__qualname__ and _reference(same[0]) == reference
            is_it = same[0] is value or is_copy
        return reference if is_it else None

    def find(self, wanted: Reference) -> Definition | None:
        """What a name means here: the only definition with its module and its qualified name; else
        with that qualified name; else with its last part."""
        if wanted.qualname == FILTER:
            return self._cls
        found = [
            each
            for each in self._by_name.get(wanted.qualname.rpartition(".")[2], ())
            if isinstance(each, FunctionType) == (wanted.fields is None)
        ]
        qualified = [each for each in found if each.__qualname__ == wanted.qualname]
        exact = [each for each in qualified if each.__module__ == wanted.module]
        if len(best := exact or qualified or found) == 1:
            return best[0]
        return None if self._former is None else self._former.find(wanted)

    @cached_property
    def _by_name(self) -> dict[str, list[Definition]]:
        found: dict[str, list[Definition]] = {}
        for each in dict.fromkeys((*self._defined, *self._imported)):
            for name in {each.__name__, each.__qualname__.rpartition(".")[2]}:
                found.setdefault(name, []).append(each)
        return found


_CURRENT: ContextVar[Namespace | None] = ContextVar("namespace", default=None)


def current() -> Namespace:
    """The namespace in use; an empty one outside a runner."""
    return _CURRENT.get() or Namespace()


def named(module: str, qualname: str, fields: tuple[str, ...] | None) -> Any:
    """What a reference in a state is unpickled as. Raises PayloadRefused."""
    if (found := current().find(Reference(module, qualname, fields))) is None:
        what = "function" if fields is None else "class"
        raise PayloadRefused(
            f"The filter's state refers to the {what} {qualname} of {module}, and its code has no "
            f"{what} of that name, or several. Deploy code that refers to one, as by a class "
            f"attribute `keeps = {qualname.rpartition('.')[2]}`.",
            cause="unknown-name",
            name=qualname,
        )
    return found


def fields_of(cls: type) -> tuple[str, ...]:
    """The fields of a dataclass or a named tuple; none of another class."""
    if dataclasses.is_dataclass(cls):
        return tuple(each.name for each in dataclasses.fields(cls))
    return tuple(getattr(cls, "_fields", ())) if issubclass(cls, tuple) else ()


def _reference(value: Definition) -> Reference:
    fields = fields_of(value) if isinstance(value, type) else None
    return Reference(str(value.__module__), value.__qualname__, fields)
