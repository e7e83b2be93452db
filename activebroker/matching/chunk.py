"""A batch on its way through a node, and its selection by a predicate."""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import numpy as np

from activebroker.events import ANY, Batch, Event, Reading, dump
from activebroker.matching.interest import EVERYTHING, Interest
from predicate_extract import Always, Const, Predicate
from predicate_extract.algebra.header import HEADER, IS, SUPPLIER, TYPE, reader
from predicate_extract.algebra.substitution import substituted
from predicate_extract.backends.columns import Mask, mask


@dataclass(slots=True)
class Chunk:
    """A batch that flows share, so that it is serialised once for all of them."""

    batch: Batch
    # The predicate that selected the rows is True for each of them. Otherwise the filter has to see
    # them: on some it may raise.
    certain: bool = True
    upto: tuple[int, int] = (0, 0)  # the offset after its last row, selected or not
    _buffers: list[Any] | None = None
    _rows: np.ndarray | None = None  # None: all rows up to `upto` are here

    @property
    def rows(self) -> np.ndarray:
        """The counts of its rows in the stream."""
        if self._rows is None:
            self._rows = np.arange(self.upto[1] - self.batch.num_rows, self.upto[1])
        return self._rows

    @property
    def nbytes(self) -> int:
        return self.batch.nbytes

    @property
    def buffers(self) -> list[Any]:
        """The batch as it goes over the wire."""
        if self._buffers is None:
            self._buffers = dump(self.batch)
        return self._buffers


def renumbered(chunk: Chunk, upto: tuple[int, int]) -> Chunk:
    """The same events with another offset."""
    return Chunk(chunk.batch, chunk.certain, upto, chunk._buffers)


def doubted(chunk: Chunk) -> Chunk:
    """The same events, not `certain`: the filter has to see them."""
    return Chunk(chunk.batch, False, chunk.upto, chunk._buffers, chunk._rows)


def split(chunk: Chunk, since: tuple[int, int], by_seq: bool) -> tuple[Chunk | None, Chunk | None]:
    """The part of a chunk before offset `since`, and the part from there on.

    `by_seq`: the rows' counts are their sequence numbers, as in a supplier's own stream.
    """
    if since >= chunk.upto:
        return chunk, None
    if since[0] != chunk.upto[0]:
        return None, chunk
    batch, rows = chunk.batch, None if by_seq else chunk.rows
    after = (batch.seqs if rows is None else rows) >= since[1]
    if after.all():
        return None, chunk
    if not after.any():
        return chunk, None
    first = int(np.argmax(after))  # the counts go up
    before, rest = batch.slice(0, first), batch.slice(first, batch.num_rows - first)
    return (
        Chunk(before, chunk.certain, since, None, None if rows is None else rows[:first]),
        Chunk(rest, chunk.certain, chunk.upto, None, None if rows is None else rows[first:]),
    )


class Selection:
    """What predicates select from a chunk. Each predicate is evaluated once, and untyped contents
    are read once."""

    def __init__(self, chunk: Chunk) -> None:
        self._chunk = chunk
        self._found: dict[Interest, Chunk | None] = {EVERYTHING: chunk}
        self._read: Reading | None = None

    def of(self, interest: Interest) -> Chunk | None:
        """The rows that are wanted: the chunk itself for everything, None if there are none.

        Rows on which the predicate raises are selected, since the filter raises on them, too. So
        are untyped contents that this process cannot read, and all rows if it cannot read the
        predicate.
        """
        if interest not in self._found:
            part = self._select(interest)
            self._found[interest] = part if part is None or interest.certain else doubted(part)
        return self._found[interest]

    def _select(self, interest: Interest) -> Chunk | None:
        if interest.predicate is None:
            return doubted(self._chunk)
        chunk, batch = self._chunk, self._chunk.batch
        found = self._judge(interest.predicate)
        if interest.onward != EVERYTHING.onward and found.true.any():
            found = Mask(found.true & self._judge(interest.further).keep, found.raised)
        keep = found.keep
        certain = batch.type is not ANY and (found.raised is None or not found.raised.any())
        if keep.all():
            return Chunk(batch, certain, chunk.upto, chunk._buffers, chunk._rows)
        if not keep.any():
            return None
        return Chunk(batch.filter(keep), certain, chunk.upto, None, chunk.rows[keep])

    def _judge(self, predicate: Predicate) -> Mask:
        batch = self._chunk.batch
        if header := _reads_header(predicate):
            predicate = _for_origin(predicate, batch.supplier, batch.type.names)
        if isinstance(predicate, Always):  # no column is made, and no object
            return Mask(np.full(batch.num_rows, predicate.value), None)
        if batch.type is not ANY:
            return mask(predicate, batch.columns)
        if self._read is None:
            self._read = batch.read()
        _, events, unreadable = self._read
        answers = [
            _answer(predicate, each) if header else predicate.evaluate(each.content)
            for each in events
        ]
        for each in unreadable:
            answers.insert(each.row, None)
        true, raised = ([each is wanted for each in answers] for wanted in (True, None))
        return Mask(np.array(true, np.bool_), np.array(raised, np.bool_))


def _answer(predicate: Predicate, event: Event) -> bool | None:
    try:
        return predicate.holds(reader(event))
    except Exception:  # noqa: BLE001 - whatever the filter would raise
        return None


@lru_cache(maxsize=1 << 16)
def _reads_header(predicate: Predicate) -> bool:
    return any(each in HEADER.values() or each.path[:1] == IS.path for each in predicate.fields())


@lru_cache(maxsize=4096)
def _for_origin(predicate: Predicate, supplier: str, types: tuple[str, ...]) -> Predicate:
    """What is left of a predicate for the events of one supplier and one type, whose name is
    followed by those of its ancestors."""
    known = {SUPPLIER: Const(supplier), TYPE: Const(types[0])}
    asked = (each for each in predicate.fields() if each.path[:1] == IS.path)
    known |= {each: Const(each.path[-1] in types) for each in asked}
    return substituted(predicate, known.get)


def select(chunk: Chunk, interest: Interest) -> Chunk | None:
    """What one predicate selects from a chunk; see `Selection`."""
    return Selection(chunk).of(interest)
