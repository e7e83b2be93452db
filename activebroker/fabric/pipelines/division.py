"""Lays a pipeline out on several places; see docs/internals/shards.md.

Each step becomes one of these:
- a source with several readers, or a stateless step beside those readers;
- shards, if no step below needs the whole order. They divide their parent's events by key or by
  supplier, or each *follows* one shard of the parent;
- key groups between a partitioner and a merger, which keep the whole order;
- a step at one place.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace as replace_recorded
from itertools import cycle, islice

from msgspec.structs import replace

from activebroker.core.errors import InvalidFilter
from activebroker.core.names import is_feed
from activebroker.fabric.pipelines.recording import Recorded
from activebroker.fabric.pipelines.shard_keys import Proven, exchanges_of, key_below, why_unsharded
from activebroker.fabric.requests.derivation import Wanted, pack_steps
from activebroker.fabric.requests.division import (
    can_hash,
    key_of,
    readers_of,
    shard_count,
    why_undivided,
)
from activebroker.fabric.requests.partitioning import KEY_GROUPS
from activebroker.filters.filter import Union
from activebroker.filters.partitioned.shard import Exchange, Key, Shard
from activebroker.protocol.pipelines import ANYWHERE, POOL, READERS, PipelineInfo, Step
from activebroker.protocol.pools import PoolSpec
from activebroker.protocol.sources import Readers
from activebroker.protocol.specs import Partitioning, of_shard

BEGAN_WHOLE = "it began undivided, and cannot take its state along"


def as_written(steps: Iterable[Step]) -> list[Step]:
    """The steps of a revision under the names that its function has given them."""
    steps = list(steps)
    wholes = {each.name: each.shard.whole for each in steps if each.shard}
    return [
        replace(
            each,
            name=wholes.get(each.name, each.name),
            parents=tuple(wholes.get(parent, parent) for parent in each.parents),
        )
        for each in steps
        if not (each.gathers or (each.shard and each.shard.number))
    ]


def continuing(places: Readers | None, before: Readers | None) -> Readers | None:
    """Places whose pool, if its actors would be started alike, is the one that there is."""
    if places is None or places.pool is None:
        return places
    return replace(places, pool=_same_pool(places.pool, before and before.pool))


def _same_pool(new: PoolSpec, old: PoolSpec | None) -> PoolSpec:
    is_alike = old is not None and (old.options, old.shared) == (new.options, new.shared)
    return replace(new, name=old.name) if old is not None and is_alike else new


class Division:
    """The constructor does the work. `steps` are the result, parents first."""

    def __init__(
        self, recorded: Sequence[Recorded], place: Readers | None, info: PipelineInfo, key: bytes
    ) -> None:
        self.steps: list[Recorded] = []
        self._place, self._key = place, key
        self._running = {name: each.step for name, each in info.running.items()}
        self._before = {e.name: e for e in as_written(info.last.steps if info.last else ())}
        common = place, info.last and info.last.place
        self._common_pools = {each.pool.name for each in common if each and each.pool}
        self._children = defaultdict[str, list[Recorded]](list)
        for each in recorded:
            for parent in each.step.parents if each.step.kind != "source" else ():
                self._children[parent].append(each)
        self._shards: dict[str, tuple[Shard, Key]] = {}  # with the key of their output
        sources = {e.step.name: self._source(e) for e in recorded if e.step.kind == "source"}
        roots = {(e.step.parents[0], _is_divided(e.step)) for e in sources.values()}
        # The channels whose suppliers run at several places.
        self._at_readers = {name for name, _ in roots if (name, False) not in roots}
        for each in recorded:
            self.steps += (
                [sources[each.step.name]] if each.step.name in sources else self._lay(each)
            )

    def _places_of(self, recorded: Recorded) -> Readers | None:
        """Where a step is to be divided; None if it has a place of its own."""
        step = recorded.step
        if recorded.places is not None:
            return continuing(recorded.places, Readers(pool=self._own_pool(step.name)))
        is_placed = step.at != ANYWHERE or recorded.on_spark or is_feed(step.parents[0])
        return None if is_placed else self._place

    def _own_pool(self, name: str) -> PoolSpec | None:
        """The pool that a step has had for itself."""
        pool = self._before[name].pool if name in self._before else None
        return None if pool is None or pool.name in self._common_pools else pool

    def _source(self, recorded: Recorded) -> Recorded:
        if (places := self._places_of(recorded)) is None or recorded.connector is None:
            return recorded
        if not (why := why_undivided(recorded.connector)):
            readers = readers_of(recorded.connector, places)
            return _with(_at(recorded, places), readers=readers)
        found = _serial(recorded, places, why)
        return _with(found, readers=replace(places, count=1)) if found.step.pool else found

    def _lay(self, recorded: Recorded) -> list[Recorded]:
        step = recorded.step
        if step.pool is not None:  # its own
            return [_with(recorded, pool=_same_pool(step.pool, self._own_pool(step.name)))]
        if (places := self._places_of(recorded)) is None:
            return [recorded]
        if step.kind not in ("filter", "sink"):
            return [_with(recorded, serial=f"a {step.kind} runs at one broker")]
        if self._suits_readers(recorded):
            self._at_readers.add(step.name)
            return [_with(recorded, at=READERS)]
        found = self._shard_of(recorded, places)
        if isinstance(found, Shard):
            return list(self._in_shards(recorded, found, places))
        return [self._undivided(recorded, places, found)]

    def _suits_readers(self, recorded: Recorded) -> bool:
        step, before = recorded.step, self._before.get(recorded.step.name)
        if step.kind != "filter" or step.envelope is None or step.branches or step.since:
            return False
        running = self._running.get(step.name)
        if before is not None and (before.shard or before.partitioning):
            return False
        if running is not None and not (running.envelope and running.envelope.is_repeatable):
            return False
        return step.envelope.is_repeatable and step.parents[0] in self._at_readers

    # --- shards -------------------------------------------------------------------------------

    def _shard_of(self, recorded: Recorded, places: Readers) -> Shard | str:
        """The first shard of a step, or why it has none."""
        step = recorded.step
        running = self._running_shard(step.name)
        is_whole = running is None and step.name in self._running
        if (above := self._shards.get(step.parents[0])) and self._follows(recorded, above[1]):
            is_keyed = recorded.connector and key_of(recorded.connector, recorded.inputs[0])
            expects = tuple(above[1]) if is_keyed and not isinstance(above[1], Proven) else ()
            return Shard(step.name, 0, above[0].count, expects=expects)
        count = running.count if running and not places.count else shard_count(places)
        if count == 1:
            return ""
        exchanges = self._exchanges(recorded, running)
        if isinstance(exchanges, str):
            return exchanges
        if is_whole:
            return BEGAN_WHOLE
        key = exchanges[0].key
        for other in self._outsiders(recorded, key) if recorded.packed else ():
            # A later sink or log reads the union, so that the shards keep their states.
            if running is None or other.kind == "filter":
                return f"{other.name!r} needs the whole order"
        return Shard(step.name, 0, count, exchanges)

    def _running_shard(self, name: str) -> Shard | None:
        shard = (before := self._before.get(name)) and before.shard
        return shard if shard and shard.name in self._running else None

    def _exchanges(self, recorded: Recorded, running: Shard | None) -> tuple[Exchange, ...] | str:
        """How the events of a step's parents are divided, or why they cannot be."""
        has_readers = recorded.step.parents[0] in self._at_readers
        if running is not None and running.exchanges:
            has_readers = not running.exchanges[0].key
        if recorded.connector is None:
            return why_unsharded(recorded) or exchanges_of(recorded, has_readers)
        if why := why_undivided(recorded.connector):
            return why
        if (key := key_of(recorded.connector, recorded.inputs[0])) is None:
            return "its key is no field of strings or numbers"
        is_own = recorded.places is not None
        return (Exchange(key),) if key or has_readers or is_own else "it has no key"

    def _follows(self, recorded: Recorded, key: Key) -> bool:
        """Whether a step can take all events of one shard of its parent, which has this key."""
        step, running = recorded.step, self._running.get(recorded.step.name)
        if step.at != ANYWHERE or recorded.places or recorded.on_spark or len(step.parents) > 1:
            return False
        if running is not None and not running.gathers:  # it is undivided
            return False
        if step.kind == "filter":
            return key_below(recorded, key) is not None
        if recorded.connector is None or why_undivided(recorded.connector):
            return False
        own = key_of(recorded.connector, recorded.inputs[0])
        return (
            own == () or not key or ({*key} <= {*(own or ())} and can_hash(recorded.inputs[0], key))
        )

    def _outsiders(self, recorded: Recorded, key: Key) -> Iterator[Step]:
        """The steps below a step that cannot follow its shards."""
        key = key_below(recorded, key, is_first=True) or key
        yield from self._outsiders_below(recorded.step.name, key)

    def _outsiders_below(self, name: str, key: Key) -> Iterator[Step]:
        for child in self._children[name]:
            if not self._follows(child, key):
                yield child.step
            elif child.step.kind == "filter":
                yield from self._outsiders_below(child.step.name, key_below(child, key) or key)

    def _in_shards(self, recorded: Recorded, first: Shard, places: Readers) -> Iterator[Recorded]:
        step, parent = recorded.step, self._shards.get(recorded.step.parents[0])
        shards = [first.sibling(number) for number in range(first.count)]
        for shard in shards:
            parents = step.parents
            if parent is not None and not first.exchanges:
                parents = (parent[0].sibling(shard.number).name,)
            sink = step.connector and of_shard(step.connector, shard)
            own = _at(recorded, places, shard.number)
            yield _with(own, name=shard.name, parents=parents, shard=shard, connector=sink)
        if recorded.packed is None:
            return
        key = first.exchanges[0].key if first.exchanges else parent[1] if parent else ()
        key = key_below(recorded, key, is_first=bool(first.exchanges)) or key
        self._shards[step.name] = first, key
        is_read = not all(self._follows(each, key) for each in self._children[step.name])
        if step.named or is_read or not self._children[step.name]:
            yield self._union(recorded, shards, places, is_read)

    def _union(
        self, recorded: Recorded, shards: list[Shard], places: Readers, is_read: bool
    ) -> Recorded:
        """The channel that has a divided step's name."""
        assert recorded.packed is not None
        name, output = recorded.step.name, recorded.packed.output
        parents = [(each.name, output) for each in shards]
        packed = pack_steps(Union, parents, Wanted(ANYWHERE, name, None), self._key)
        step = Step(name, "filter", tuple(dict(parents)), packed.envelope.output, gathers=True)
        step = replace(step, envelope=packed.envelope, branches=packed.branches)
        why = "the steps that read all its shards get each key in order, not the whole" * is_read
        step = replace(step, named=recorded.step.named, serial=why)
        return _at(Recorded(step, packed, (output,) * len(shards)), places)

    # --- the whole order ----------------------------------------------------------------------

    def _undivided(self, recorded: Recorded, places: Readers, why: str) -> Recorded:
        """Key groups pay only for a filter that runs Python for each event."""
        step, packed, wanted = recorded.step, recorded.packed, recorded.wanted
        running = self._running.get(step.name)
        had = running.partitioning if running else None
        count = shard_count(places)
        if packed is None or wanted is None or recorded.pack is None or step.partial:
            return _serial(recorded, places, why)
        is_cheap = packed.envelope.exact or packed.envelope.on_columns or packed.envelope.several
        if had is None and (count == 1 or is_cheap or (running and not running.gathers)):
            return _serial(recorded, places, why)
        groups = had.groups if had else KEY_GROUPS + -KEY_GROUPS % count
        wanted = wanted._replace(partitioning=Partitioning(places.brokers[:groups], groups))
        try:
            inputs = list(zip(step.parents, recorded.inputs, strict=True))
            packed = recorded.pack(packed.filter, inputs, wanted=wanted)
        except InvalidFilter:
            return _serial(recorded, places, why)
        return _with(
            _at(replace_recorded(recorded, packed=packed, wanted=wanted), places),
            envelope=packed.envelope,
            branches=packed.branches,
            partitioning=wanted.partitioning,
            serial=f"its key groups have one partitioner and one merger, since {why}" * bool(why),
        )


def _is_divided(source: Step) -> bool:
    return source.readers is not None and not source.serial


def _with(recorded: Recorded, **changes: object) -> Recorded:
    return replace_recorded(recorded, step=replace(recorded.step, **changes))


def _at(recorded: Recorded, places: Readers, number: int = 0) -> Recorded:
    if places.pool is not None:
        return _with(recorded, at=POOL, pool=places.pool)
    return _with(recorded, at=next(islice(cycle(places.brokers), number, None)))


def _serial(recorded: Recorded, places: Readers, why: str) -> Recorded:
    """A connector that needs its machine is not given another place."""
    connector = recorded.step.connector
    is_pinned = connector is not None and not connector.portable
    return _with(recorded if is_pinned else _at(recorded, places), serial=why)
