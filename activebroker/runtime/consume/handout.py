"""The rows of a message for callbacks that keep up. These rows skip the queues: each thread gets
one task, which builds their events together and calls one callback after the other."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from activebroker.events import Batch, Event, Unreadable
from activebroker.events.slices import DENSE, PIECE
from activebroker.events.small_batch import SmallBatch, listed
from activebroker.runtime.threads.pool import Round, Strand

Report = Callable[[Batch, list[Unreadable]], None]


class Piece:
    """Rows whose events are built together, just before the first of them is needed. A row occurs
    once for each callback, so that callbacks share no object."""

    def __init__(self, batch: Batch) -> None:
        self._batch = self._picked = batch
        self.rows: list[int] = []
        self._events: list[Event] | None = None

    def read(self, first: int, end: int, report: Report) -> list[Event]:
        """The events of these rows. Those that cannot be built are reported."""
        if self._events is None:
            self._picked = _picked(self._batch, self.rows)
            self._events = self._picked.read()[1]
        if len(self._events) == len(self.rows):
            return self._events[first:end]
        batch = self._picked.slice(first, end - first)
        _, events, unreadable = batch.read()
        if unreadable:
            report(batch, unreadable)
        return events


class Call(Struct, gc=False):
    """The rows of a piece that one callback gets."""

    strand: Strand
    run: Callable[[Call], None]
    piece: Piece
    first: int
    end: int


class Handout:
    """Queues the calls for one batch. Its user holds the pool's lock from the first to the last."""

    def __init__(self, batch: Batch) -> None:
        self._batch = batch
        self._rounds: dict[object, Round] = {}  # by thread

    def add(self, strand: Strand, run: Callable[[Call], None], rows: list[int]) -> None:
        if (calls := self._rounds.get(strand.thread)) is None:
            if not self._rounds:
                self._batch = _as_lists(self._batch)
            calls = self._rounds[strand.thread] = strand.begin_round()
        piece = calls[-1].piece if calls and calls[-1].end < PIECE else Piece(self._batch)
        first = len(piece.rows)
        piece.rows += rows
        calls.append(Call(strand, run, piece, first, first + len(rows)))


def _as_lists(batch: Batch) -> Batch:
    """Arrow is then called once for the message, instead of for each piece."""
    if batch.__class__ is Batch and 1 < batch.num_rows <= DENSE and (lists := listed(batch)):
        return SmallBatch(batch.supplier, batch.type, lists)
    return batch


def _picked(batch: Batch, rows: list[int]) -> Batch:
    if len(rows) == batch.num_rows == 1:
        return batch
    if isinstance(batch, SmallBatch):
        lists = [[values[row] for row in rows] for values in batch.lists]
        return SmallBatch(batch.supplier, batch.type, lists)
    return batch.copy_of(rows)
