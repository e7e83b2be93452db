"""A process's copy of a table, which follows the checkpoints of the table's keeper.

A version is a count of changes. Within a generation, segments are only appended. When the keeper
drops superseded rows it begins a new generation, which every copy reads whole.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from itertools import count
from typing import Any, NamedTuple, TypeVar

import msgspec

from activebroker.core.decoding import UNDECODABLE, decode
from activebroker.core.errors import PayloadRefused, ProtocolError
from activebroker.filters.tables.segment import Segment
from derivation.protocol import InBlocks, State

FORMAT = 1
T = TypeVar("T")


class _Versioned(msgspec.Struct, frozen=True):
    format: int = FORMAT


class TableHead(_Versioned, frozen=True):
    """The snapshot of a keeper. Each block is a list of segments."""

    generation: int = 0
    floor: int = 0
    blocks: tuple[tuple[str, int], ...] = ()  # names, each with its last version
    times: dict[str, float] = {}  # by supplier, the newest time of its rows in seconds
    unordered: tuple[str, ...] = ()  # the suppliers whose next row may well be older than that

    @property
    def version(self) -> int:
        return self.blocks[-1][1] if self.blocks else 0


def head_of(state: State | None) -> TableHead:
    """No state is the empty table. Raises PayloadRefused."""
    if not (data := state.snapshot if isinstance(state, InBlocks) else state):
        return TableHead()
    if (format := _decoded(data, _Versioned).format) > FORMAT:
        raise PayloadRefused(
            f"The table is stored in format {format}, and this release reads up to {FORMAT}. "
            "Upgrade activebroker here.",
            cause="newer-format",
            format=format,
        )
    return _decoded(data, TableHead)


def segments_in(block: bytes) -> list[Segment]:
    """Raises PayloadRefused."""
    return _decoded(block, list[Segment])


def _decoded(data: bytes, type: type[T]) -> T:
    try:
        return decode(data, type=type)
    except UNDECODABLE as error:
        raise PayloadRefused(
            f"The table's state is damaged: {error}. Restore a backup, or create the table again.",
            cause="damaged",
        ) from None


@dataclass(eq=False)
class Generation:
    """All versions from `floor` on. One thread may append while others read."""

    number: int = 0  # the version at which it began
    floor: int = 0
    segments: list[Segment] = field(default_factory=list, repr=False)
    nbytes: int = 0
    indexes: dict[Any, Any] = field(default_factory=dict, repr=False)  # shared by all its readers
    serial: int = field(default_factory=count().__next__, repr=False)  # names it to workers

    @property
    def version(self) -> int:
        return self.segments[-1].last if self.segments else 0

    def extend(self, segments: Iterable[Segment]) -> None:
        """Skips those that it has."""
        for segment in segments:
            if segment.last > self.version:
                self.segments.append(segment)
                self.nbytes += segment.nbytes

    def __reduce__(self) -> tuple[Any, ...]:
        return Generation, (self.number, self.floor, self.segments[:], self.nbytes)


class Pin(NamedTuple):
    """One version of a table, which stays readable whatever happens to its store."""

    generation: Generation
    version: int


class TableStore:
    """It decodes no rows, so a node's thread can use it."""

    def __init__(self) -> None:
        self.generation = Generation()

    @property
    def version(self) -> int:
        return self.generation.version

    @property
    def floor(self) -> int:
        return self.generation.floor

    def lacks(self, state: State | None) -> list[str]:
        """The blocks that `follow` needs; none for a state that is not newer."""
        if (head := head_of(state)).version <= self.version:
            return []
        reached = self.version if head.generation == self.generation.number else 0
        return [name for name, last in head.blocks if last > reached]

    def follow(self, state: State | None, blocks: Mapping[str, bytes]) -> None:
        """Raises PayloadRefused."""
        new = [each for name in self.lacks(state) for each in segments_in(blocks[name])]
        if new and (head := head_of(state)).generation != self.generation.number:
            self.generation = Generation(head.generation, head.floor)
        self.generation.extend(new)

    def pin(self, version: int | None = None) -> Pin:
        """By default the newest version. Raises ProtocolError for one that is not here."""
        if version is not None and not self.floor <= version <= self.version:
            raise ProtocolError(
                f"version {version} of a table is needed, and this process has those from "
                f"{self.floor} to {self.version}"
            )
        return Pin(self.generation, self.version if version is None else version)
