"""A dict for large states, which knows what has changed."""

from __future__ import annotations

import copy
import weakref
from collections.abc import Iterable, Iterator, Mapping, MutableMapping
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Any, TypeVar, final

from activebroker.core.errors import InvalidFilter
from activebroker.filters.state.blocks import COMPARING, READING, WRITING, SnapshotWriter
from activebroker.filters.state.journal import Journal

K = TypeVar("K")
V = TypeVar("V")

_IMMUTABLE = frozenset(
    {type(None), bool, int, float, complex, str, bytes, Decimal, date, datetime, timedelta}
)
ENTRY_BYTES = 1024  # assumed size of an entry, to decide whether a journal is worthwhile


@final
class StateDict(MutableMapping[K, V]):
    """A dict for large filter state: a checkpoint or a move writes only the changed entries.

    Use it like a dict; it also keeps insertion order. An entry counts as changed when it is
    set, and when its value is read and can be changed in place: `d[key].append(x)` is detected, and
    iterating over `d.values()` marks every mutable value as changed. There are two rules:

    - Look a value up again for each event. A change through a reference that was kept from an
      earlier event may be missing after a move or a recovery.
    - Entries are pickled separately. Keys have to compare by value, and an object that two entries
      share may come back as two.

    In a keyed filter it is an ordinary value: the state of a changed key is written whole.

    >>> seen = StateDict({"IBM": 1})
    >>> seen["SAP"] = seen.get("SAP", 0) + 1
    >>> seen
    StateDict({'IBM': 1, 'SAP': 1})
    """

    __slots__ = ("__weakref__", "_data", "_journal")

    def __init__(self, entries: Mapping[K, V] | Iterable[tuple[K, V]] = (), /) -> None:
        self._data: dict[K, V] = dict(entries)
        self._journal: Journal | None = None  # from the first snapshot on

    def __getitem__(self, key: K) -> V:
        value = self._data[key]
        if self._journal is not None and not _immutable(value):
            self._journal.changed[key] = None
        return value

    def __setitem__(self, key: K, value: V) -> None:
        self._data[key] = value
        if self._journal is not None:
            self._journal.changed[key] = None

    def __delitem__(self, key: K) -> None:
        del self._data[key]
        if self._journal is not None:
            self._journal.forget(key)

    def __contains__(self, key: object) -> bool:
        return key in self._data

    def __iter__(self) -> Iterator[K]:
        return iter(self._data)

    def __reversed__(self) -> Iterator[K]:
        return reversed(self._data)

    def __len__(self) -> int:
        return len(self._data)

    def popitem(self) -> tuple[K, V]:
        """Remove and return the last entry, as a dict does. Raises KeyError if there is none."""
        key, value = self._data.popitem()
        if self._journal is not None:
            self._journal.forget(key)
        return key, value

    def clear(self) -> None:
        self._data.clear()
        if self._journal is not None:
            self._journal.intact, self._journal = False, None

    def __repr__(self) -> str:
        return f"StateDict({self._data!r})"

    def __copy__(self) -> StateDict[K, V]:
        return StateDict(self)

    def __deepcopy__(self, memo: dict[int, Any]) -> StateDict[K, V]:
        return StateDict(copy.deepcopy(self._data, memo))

    def __reduce__(self) -> tuple[Any, ...]:
        """In a checkpoint or a move, a reference to its blocks; anywhere else, its entries."""
        if COMPARING.get() and self._journal is not None:
            return tuple, ((len(self), [(key, self._data[key]) for key in self._journal.changed]),)
        writing = WRITING.get()
        if writing is None or writing.stream is None or len(self) * ENTRY_BYTES <= writing.size:
            if writing is not None:
                self._journal = None
            return StateDict, (self._data,)
        return _read, (self._write(writing), len(self))

    def _write(self, writing: SnapshotWriter) -> str:
        journal = self._journal
        if journal is None or not journal.intact or not writing.has(journal):
            self._keep(journal := Journal(self._data))
        return writing.write(journal)

    def _keep(self, journal: Journal) -> None:
        self._data, self._journal, journal.owner = journal.data, journal, weakref.ref(self)


def _read(last: str, length: int) -> StateDict[Any, Any]:
    if (journal_of := READING.get()) is None:
        raise InvalidFilter(
            "A StateDict that was pickled in snapshot() can only be unpickled in restore(). For "
            "other purposes, pickle dict(it)."
        )
    made: StateDict[Any, Any] = StateDict()
    made._keep(journal_of(last))
    if len(made) != length:
        raise InvalidFilter(
            f"A StateDict of {length:,} entries has come back with {len(made):,}: its keys have to "
            "equal their copies, as strings, numbers and tuples of them do."
        )
    return made


def _immutable(value: Any) -> bool:
    kind = type(value)
    return kind in _IMMUTABLE or (kind is tuple and all(map(_immutable, value)))
