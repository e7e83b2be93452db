"""Runs the stage of a sink: each checkpoint is a commit.

The other system commits before the directory has the checkpoint, so recovery may bring events that
are written already. Each commit therefore stores a *mark*, the offsets that it covers, and what
comes before the mark of an earlier place is dropped.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import zip_longest
from typing import Protocol, TypeVar

import msgspec

from activebroker.events import Batch, sketch
from activebroker.filters import Failure, RunResult
from activebroker.matching import Chunk, split
from activebroker.protocol.specs import NOWHERE, Offset, Offsets, StageSpec, later

T = TypeVar("T")
Span = tuple[str, Offset]  # the stream of a batch, and the offset after it


class Target(Protocol):
    """The other system: a `Sink`, with the driver's way to wait for it."""

    def open(self) -> bytes | None: ...
    def write(self, batch: Batch) -> Sequence[tuple[int, str]]: ...
    def commit(self, mark: bytes) -> None: ...
    def finish(self) -> None: ...
    def close(self) -> None: ...

    def failed(self, error: Exception) -> bool:
        """Close, and wait before the next attempt. False if the stage is gone."""

    def done(self, written: int, refused: int) -> None:
        """An attempt has succeeded."""

    def interrupt(self) -> None:
        """The stage is gone; any thread may call this."""


class Mark(msgspec.Struct, frozen=True):
    """It is stored in the other system, as JSON."""

    version: int
    offsets: Offsets
    number: int = 0  # tells marks with equal offsets apart, as after a replay of dead letters


class SinkWriter:
    """Writes until it succeeds, so its stage never acknowledges what is not committed."""

    def __init__(self, spec: StageSpec, target: Target) -> None:
        self.target = target
        self._spec = spec
        self._is_open = False
        self._had: Offsets | None = None  # by the mark of an earlier place; None until it is known
        self._saved: Offsets = dict(spec.checkpoint.inputs) if spec.checkpoint else {}
        self._batches: list[Batch] = []  # since the last commit
        self._offsets: Offsets = {}  # after them
        self._before: Offsets = {}  # those of the last commit, whose checkpoint may not be stored
        self._attempted: bytes | None = None  # the mark of a commit whose outcome is unknown
        self._commits = 0

    def prepare(self) -> None:
        """Try once to open the sink, so that its user learns of a fault before the first event."""
        try:
            self._open()
            self.target.done(0, 0)
        except Exception as error:  # noqa: BLE001 - it is shown, and tried again with the events
            self._is_open = False
            self.target.failed(error)

    def write(self, items: Sequence[Batch | str], spans: Sequence[Span]) -> RunResult:
        """Batches without spans are dead letters that are replayed."""
        result = RunResult()
        batches = [each for each in items if isinstance(each, Batch)]
        for batch, span in zip_longest(batches, spans):
            result.failures += self._persist(partial(self._write, batch, span)) or ()
        return result

    def commit(self) -> None:
        if self._batches:
            self._persist(self._commit)

    def finish(self) -> RunResult:
        self.commit()
        self._persist(self.target.finish)
        return RunResult()

    def close(self) -> None:
        self.target.close()

    def _persist(self, action: Callable[[], T]) -> T | None:
        """None if the stage is gone before that has succeeded."""
        while True:
            try:
                if not self._is_open:
                    self._open()
                return action()
            except Exception as error:  # noqa: BLE001 - whatever the other system does
                self._is_open = False
                if not self.target.failed(error):
                    return None

    def _open(self) -> None:
        mark = self.target.open()
        if self._had is None:
            offsets = {} if mark is None else _read(mark)
            self._had = {n: at for n, at in offsets.items() if at > self._saved.get(n, NOWHERE)}
        if mark is not None and mark == self._attempted:
            self._committed()
        for batch in self._batches:
            self.target.write(batch)
        self._is_open = True

    def _write(self, batch: Batch, span: Span | None) -> list[Failure]:
        assert self._had is not None
        if span is not None and (had := self._had.get(span[0])) is not None:
            _, new = split(Chunk(batch, upto=span[1]), had, self._spec.sequenced_input)
            if new is None:
                return []
            batch = new.batch
        refused = self.target.write(batch)
        self._batches.append(batch)
        if span is not None:
            self._offsets[span[0]] = span[1]
        self.target.done(batch.num_rows - len(refused), len(refused))
        return [self._failure(batch.slice(row, 1), reason) for row, reason in refused]

    def _commit(self) -> None:
        if self._batches:  # else an attempt has succeeded without an answer
            assert self._had is not None
            # A stage takes a checkpoint only when its last one is stored. So a mark needs no
            # offsets that two commits have had, though a channel may have had many suppliers.
            offsets = later(self._had, self._before | self._offsets)
            self._attempted = msgspec.json.encode(Mark(1, offsets, self._commits))
            self.target.commit(self._attempted)
            self._committed()
        self.target.done(0, 0)

    def _committed(self) -> None:
        assert self._had is not None
        for name in self._offsets:
            self._had.pop(name, None)
        self._before, self._offsets = self._offsets, {}
        self._batches, self._attempted = [], None
        self._commits += 1

    def _failure(self, row: Batch, reason: str) -> Failure:
        _, events, unreadable = row.read()
        content = sketch(events[0].content) if events else unreadable[0].content
        about = self._spec.channel, "sink", row.supplier, row.first_seq
        return Failure(*about, f"EventRefused: {reason}", "", content)


def _read(mark: bytes) -> Offsets:
    found = msgspec.json.decode(mark, type=Mark)
    if found.version != 1:
        raise ValueError("A newer release of activebroker has written to this sink: use that one.")
    return found.offsets
