"""The copies of lookup tables at a node: one for each table, whatever the number of its readers.

A copy follows the states that the directory names, and reads their blocks from the directory's
node. It lives as long as a stage or the program uses it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice

from activebroker.core.errors import PayloadRefused
from activebroker.filters.tables.store import TableStore, head_of
from activebroker.node.block_compression import unpack
from activebroker.node.context import Context
from activebroker.node.dataplane.block_cache import AT_ONCE
from activebroker.protocol.blocks import FetchBlock
from activebroker.protocol.frame import Buffers
from activebroker.protocol.tables import TableState

PROGRAM = 0  # in place of a stage's id
Stores = dict[str, TableStore]


@dataclass(slots=True)
class _Read:
    lacking: dict[str, None]
    found: dict[str, bytes]
    done: Callable[[dict[str, bytes] | None], None]


@dataclass(slots=True)
class _Copy:
    store: TableStore = field(default_factory=TableStore)
    users: set[int] = field(default_factory=set)
    # Blocks that are not in the store yet. Most outlast a state that is replaced while it is read.
    found: dict[str, bytes] = field(default_factory=dict)


class TableReplicas:
    def __init__(self, context: Context) -> None:
        self.copies: dict[tuple[str, int], _Copy] = {}  # by name and id
        self._context = context
        self._reads: list[_Read] = []
        self._asked: set[str] = set()

    def follow(
        self, user: int, tables: Mapping[str, TableState], done: Callable[[Stores | None], None]
    ) -> None:
        """Bring copies up to these states, or later ones. `done` gets None if a state has been
        replaced, and its blocks are gone; or if they are damaged."""
        copies = {name: self._copy(user, name, table.id) for name, table in tables.items()}

        def advance(found: object = ()) -> None:
            if found is None:
                return done(None)
            for name, copy in copies.items():
                if head_of(state := tables[name].state).version > copy.store.version:
                    if lacking := [e for e in copy.store.lacks(state) if e not in copy.found]:
                        return self.read(lacking, advance, copy.found)
                    try:
                        copy.store.follow(state, copy.found)
                    except PayloadRefused:
                        return done(None)
                    copy.found.clear()
            return done({name: copy.store for name, copy in copies.items()})

        advance()

    def release(self, user: int, table: str | None = None) -> None:
        for key, copy in list(self.copies.items()):
            if table in (None, key[0]):
                copy.users.discard(user)
            if not copy.users:
                del self.copies[key]

    def read(
        self,
        names: Sequence[str],
        done: Callable[[dict[str, bytes] | None], None],
        found: dict[str, bytes] | None = None,
    ) -> None:
        """Get blocks from the directory's node, into `found`. `done` gets None if one is gone."""
        self._reads.append(_Read(dict.fromkeys(names), {} if found is None else found, done))
        self._go_on()

    def arrived(self, source: str, name: str, buffers: Buffers) -> None:
        if source != self._context.directory or name not in self._asked:
            return
        self._asked.remove(name)
        block = unpack(bytes(buffers[0])) if buffers else None
        waiting = [read for read in self._reads if name in read.lacking]
        if block is None:
            self._reads = [read for read in self._reads if name not in read.lacking]
        for read in waiting:
            if block is None:
                read.done(None)
            else:
                read.found[name] = block
                del read.lacking[name]
        self._go_on()

    def abandon(self) -> None:
        """The directory is lost, and sends no further block."""
        reads, self._reads = self._reads, []
        for read in reads:
            read.done(None)

    def _copy(self, user: int, name: str, id: int) -> _Copy:
        if (copy := self.copies.get((name, id))) is None:
            copy = self.copies[name, id] = _Copy()
        copy.users.add(user)
        return copy

    def _go_on(self) -> None:
        complete = [read for read in self._reads if not read.lacking]
        self._reads = [read for read in self._reads if read.lacking]
        for read in self._reads:
            for name in islice(read.lacking, AT_ONCE):
                if name not in self._asked:
                    self._asked.add(name)
                    self._context.send(self._context.directory, FetchBlock(name), ())
        for read in complete:
            read.done(read.found)
