"""What a stage of each role does with an item: pass it on, or have it run and label the output."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable
from itertools import chain
from typing import assert_never

from msgspec import structs

from activebroker.core.streams import ROUNDS
from activebroker.events.positioned import as_array
from activebroker.filters import Envelope, RunResult
from activebroker.filters.batch_limits import BatchLimits
from activebroker.filters.event_time.progress import is_progress
from activebroker.filters.partitioned.parcels import group_prefix, suppliers_in
from activebroker.filters.partitioned.part import KEY_GROUP, PARTITIONER, Part
from activebroker.filters.tables.reference import TableRef
from activebroker.matching import COUNTED, Chunk
from activebroker.node.dataplane.flow.inlet import supplier_of
from activebroker.node.dataplane.flow.outlet import Outlet
from activebroker.node.dataplane.stage.inbox import Item
from activebroker.node.dataplane.stage.pace import (
    COLUMN_BYTES,
    FIRST_COLUMN_BYTES,
    GROWTH,
    WORK_BYTES,
)
from activebroker.node.dataplane.stage.piece import Piece
from activebroker.protocol import roles
from activebroker.protocol.flows import StreamEnded
from activebroker.protocol.specs import Cut, Offset, Offsets
from activebroker.protocol.stage_spec import StageSpec
from predicate_extract.algebra.projection import Projection

Spans = tuple[tuple[str, Offset], ...]


class Operator:
    """Passes every item on, as a relay does. Where a predicate raises, the subscribers' filters
    report it."""

    exact = True  # the predicate alone decides, so that no code has to run
    has_code = True  # its runs may give events to a filter's Python
    stateless = True
    aligns = False  # it takes the events of all suppliers in time order
    merges = False  # it makes one stream of them, in an order that recovery has to repeat
    reorders = False  # its runner says itself where streams end
    commits = False  # it would make other output of the same input after a recovery
    varies = False  # a recovery could give it other input, or call its hooks at other times
    cuts: tuple[Cut, ...] | None = None  # of earlier places, if its output depends on such
    has_fixed_time, growth = False, 2  # see `Pace`
    first_bytes = 1  # of its first piece of work
    most_bytes: float = WORK_BYTES  # of any
    batches: BatchLimits | None = None  # in which it takes its events
    calls = False  # its runner is offered items: see `CallWindow`
    gets_all = False  # no predicate selects its rows, so their counts have no gaps
    always_ends = False  # its end hook runs even if it has not had all events
    prefix = ""  # that it puts before the names of its streams
    tables: tuple[TableRef, ...] = ()  # that it reads
    publishes = False  # others read its checkpoints, so it takes one after each run

    def passes(self, item: Item) -> bool:
        """Whether an item needs no run."""
        return True

    def passed(self, item: Item) -> list[Item]:
        """The output for such an item."""
        return [] if isinstance(item, Chunk) and is_progress(item.batch) else [item]

    def spans(self, piece: Piece) -> Spans:
        """The streams and offsets of a piece's items, if the runner needs them."""
        return _spans(piece.items) if self.reorders else ()

    def counts(self, piece: Piece) -> tuple[bytes, ...]:
        """The offsets of their rows, if the runner needs them."""
        return ()

    def begins(self, piece: Piece) -> Offsets:
        """The offsets after which a piece's output begins, if its input tells them."""
        return {}

    def made(self, result: RunResult, piece: Piece, inputs: Offsets) -> list[Item]:
        """The output of a run, with its streams. The stage had come to `inputs` before."""
        return []

    def delayed(self, unsent: Iterable[Item], outlet: Outlet) -> set[str]:
        """The suppliers with output that no flow below shows under their names yet."""
        return set(map(supplier_of, unsent))


class Branch(Operator):
    """Passes progress on, too: the join below it needs that."""

    def __init__(self, prefix: str, fields: Projection = None) -> None:
        self.prefix, self._fields = prefix, fields

    def passed(self, item: Item) -> list[Item]:
        if self._fields is not None and isinstance(item, Chunk) and not is_progress(item.batch):
            item = Chunk(item.batch.within(self._fields), upto=item.upto)
        return [_renamed(item, self.prefix)]


class Sequencer(Operator):
    commits = True


class Log(Operator):
    """See `LogStage`."""

    def passes(self, item: Item) -> bool:
        return False


class Filter(Operator):
    def __init__(self, spec: StageSpec, envelope: Envelope) -> None:
        self.exact = envelope.exact
        self.stateless = envelope.exact and not envelope.lineage.carries
        self.aligns = self.reorders = envelope.alignment is not None
        if self.aligns:  # its output follows the watermark, and is too rare to renew the room
            self.growth = GROWTH
        if self.aligns and envelope.on_columns:
            self.has_code = False  # a window of built-in aggregates
        if envelope.on_columns and isinstance(spec.role, roles.FilterRole):
            self.growth, self.first_bytes = GROWTH, FIRST_COLUMN_BYTES
            self.most_bytes = COLUMN_BYTES
        self.commits, self.tables = envelope.commits, envelope.tables
        if spec.spooled and (self.tables or not (self.stateless and spec.sequenced)):
            self.commits = True  # see `spooled_stages.py`
        if isinstance(spec.role, roles.FilterRole):
            # No flush could tell when a recovered filter has read a log as far as it had before.
            self.varies = envelope.varies or (self.aligns and spec.input.logged)
            # The version that repairs it may count its output differently.
            self.varies |= envelope.on_error == "stop" and spec.durable and not spec.sequenced
        self.batches = envelope.batches
        self.has_fixed_time = self.batches is not None or spec.engine == "spark"
        runs = not isinstance(spec.role, roles.PartRole) or spec.role.part.role == KEY_GROUP
        self.calls = runs and envelope.calls is not None
        if spec.engine == "spark" or self.calls:  # whose jobs take all that credit lets wait
            self.most_bytes = math.inf
        self._is_sequenced = spec.sequenced
        self._tracks = envelope.tracking is not None

    def passes(self, item: Item) -> bool:
        if isinstance(item, StreamEnded):
            return self.stateless
        if is_progress(item.batch):  # unless it needs that, a remnant of the version before
            return not (self._tracks or self.aligns)
        return self.exact and item.certain

    def made(self, result: RunResult, piece: Piece, inputs: Offsets) -> list[Item]:
        if self.reorders:
            return _as_numbered(result, "" if self.aligns else piece.suffix)
        made: list[Item] = []
        suffix = piece.suffix
        for batch in result.batches:
            if suffix:  # what is made of replayed events stays in their stream
                batch = batch.of_supplier(batch.supplier + suffix)
            stream, count = piece.upto.get(batch.supplier) or inputs.get(batch.supplier, (0, 0))
            if count < COUNTED:
                count = batch.last_seq + 1 if self._is_sequenced else 0  # else the outlet counts
            made.append(Chunk(batch, upto=(stream, count)))
        return made if (end := piece.end) is None else [*made, end]


class Keeper(Filter):
    publishes, has_code = True, False
    growth = GROWTH  # each piece costs a checkpoint


class Sink(Filter):
    always_ends = gets_all = True
    has_code = False

    def __init__(self, spec: StageSpec, envelope: Envelope) -> None:
        super().__init__(spec, envelope)
        self.exact = self.stateless = False
        self.has_fixed_time = True

    def spans(self, piece: Piece) -> Spans:
        return _spans(item for item in piece.items if isinstance(item, Chunk))


class Partitioner(Filter):
    """Its runner names the streams of its rounds."""

    most_bytes = 3 * WORK_BYTES  # the key groups share a piece, and each has a fixed cost for it

    def __init__(self, spec: StageSpec, envelope: Envelope, cuts: tuple[Cut, ...]) -> None:
        super().__init__(spec, envelope)
        self.reorders, self.commits, self.cuts = True, False, cuts
        self.merges, self.tables = envelope.shared, ()
        if self.batches is not None and isinstance(spec.role, roles.PartRole):  # one for each group
            size = self.batches.size * spec.role.part.groups
            self.batches = structs.replace(self.batches, size=size)

    def counts(self, piece: Piece) -> tuple[bytes, ...]:
        known = (item.positions if isinstance(item, Chunk) else None for item in piece.items)
        return tuple(
            b"" if at is None or self.aligns else as_array(at).astype("int64").tobytes()
            for at in known
        )

    def made(self, result: RunResult, piece: Piece, inputs: Offsets) -> list[Item]:
        return _as_numbered(result, "")

    def delayed(self, unsent: Iterable[Item], outlet: Outlet) -> set[str]:
        """A round of all suppliers has left the merger when all key groups have acknowledged it."""
        found = super().delayed(unsent := list(unsent), outlet)
        retained = (item for group in outlet.subscribers.values() for *_, item in group.retained)
        for item in chain(unsent, retained):
            if isinstance(item, Chunk) and item.batch.supplier == ROUNDS:
                found.update(suppliers_in(item.batch))
        return found


class KeyGroup(Filter):
    growth = GROWTH  # else the group with the smallest share of a round would shrink the next

    def __init__(self, spec: StageSpec, envelope: Envelope, part: Part) -> None:
        super().__init__(spec, envelope)
        self.aligns = self.reorders = False
        self.prefix, self._groups = group_prefix(part.number), part.groups
        self.batches = None  # its rows are parcels

    def begins(self, piece: Piece) -> Offsets:
        """It answers each round once. Rounds that were lost with their supplier count too, or the
        merger would take the next answers of a recovered group for repetitions."""
        chunks = [item for item in piece.items if isinstance(item, Chunk)]
        rounds = Counter(map(supplier_of, chunks))
        return {
            self.prefix + name: (stream, count // self._groups - rounds[name])
            for name, (stream, count) in _spans(chunks)
        }

    def spans(self, piece: Piece) -> Spans:
        return _spans(piece.items)

    def made(self, result: RunResult, piece: Piece, inputs: Offsets) -> list[Item]:
        return [_renamed(item, self.prefix) for item in super().made(result, piece, inputs)]


class Merger(Filter):
    has_code = False

    def __init__(self, spec: StageSpec, envelope: Envelope, part: Part) -> None:
        super().__init__(spec, envelope)
        self.aligns, self.reorders, self.batches, self.tables = False, True, None, ()
        self.commits = not part.ordered  # recovery would interleave the groups in another way
        self.varies = envelope.varies


def operator_for(spec: StageSpec) -> Operator:
    role, envelope = spec.role, spec.envelope
    if isinstance(role, roles.RelayRole):
        return Operator()
    assert envelope is not None
    match role:
        case roles.FilterRole():
            return Filter(spec, envelope)
        case roles.BranchRole(prefix):
            return Branch(prefix, spec.fields)
        case roles.SequencerRole():
            return Sequencer()
        case roles.LogRole():
            return Log()
        case roles.SinkRole():
            return Sink(spec, envelope)
        case roles.KeeperRole():
            return Keeper(spec, envelope)
        case roles.PartRole(part, cuts):
            if part.role == PARTITIONER:
                return Partitioner(spec, envelope, cuts)
            return (KeyGroup if part.role == KEY_GROUP else Merger)(spec, envelope, part)
        case _:
            assert_never(role)


def _spans(items: Iterable[Item]) -> Spans:
    return tuple((supplier_of(item), item.upto) for item in items)


def _as_numbered(result: RunResult, suffix: str) -> list[Item]:
    """The output of a runner that reorders its input, and so says itself where streams end."""
    return [
        StreamEnded(0, 0, item + suffix, (stream, 0))
        if isinstance(item, str)
        else Chunk(item.of_supplier(item.supplier + suffix), upto=(stream, 0))
        for item, stream in result.output
    ]


def _renamed(item: Item, prefix: str) -> Item:
    if isinstance(item, StreamEnded):
        return structs.replace(item, supplier=prefix + item.supplier)
    return Chunk(item.batch.of_supplier(prefix + item.batch.supplier), upto=item.upto)
