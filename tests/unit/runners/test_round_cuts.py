"""A partitioner that is given its cuts makes the same rounds of other batches."""

import random
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cache
from itertools import pairwise

import msgspec
import pytest

from activebroker.events import EventType, TypeRegistry, encode
from activebroker.filters import FIFOFilter, KeyedFilter
from activebroker.filters.event_time.alignment import Facts
from activebroker.runners.partitioned.key_hash import column_group_of, group_of
from activebroker.runners.partitioned.parcels import Ticks, batches_of, parcels_in, places_of
from activebroker.runners.partitioned.part import PARTITIONER, Part
from activebroker.runners.partitioned.runners import part_runner
from activebroker.runners.results import RunContext
from activebroker.shipping.analysis.predicates import analyse
from activebroker.shipping.filter_spec import FilterSpec
from activebroker.shipping.packer import pack
from activebroker.shipping.payload import load
from activebroker.windows import Aggregate, Count, Tumbling

KEY, GROUPS = b"k" * 32, 3
REPEATING = Facts(decides=False)


@dataclass(frozen=True)
class Call:
    line: int
    city: str | None
    at: int


CALL = EventType.of(Call)


class Rows(FIFOFilter):
    def enqueue(self, event):
        super().enqueue(event)


class Keyed(KeyedFilter):
    key, shared = ("line", "city"), False

    def enqueue(self, event):
        super().enqueue(event)


class Shared(Keyed):
    shared = True


WINDOW = Aggregate(Tumbling(5), key=("line", "city"), time="at", lateness=2, n=Count())
KINDS = {"rows": Rows, "keyed": Keyed, "shared": Shared, "window": WINDOW}


@cache
def packed(kind):
    spec = FilterSpec.of(KINDS[kind]).partitioned()
    envelope = pack(spec, CALL, analyse(spec, CALL), key=KEY)
    return load(envelope, KEY, TypeRegistry()), envelope


class Place:
    """A partitioner that is restored from its snapshot before each run."""

    def __init__(self, kind, column_hash=False):
        self.part = Part(PARTITIONER, "out", GROUPS, column_hash=column_hash)
        self.group_of = column_group_of if column_hash else group_of
        self.kind, self.state, self.pending = kind, {}, []
        self.rounds, self.cuts, self.failed = [], [], []
        self.run(None, Facts(opened={"A": 1, "B": 1}))

    def run(self, batch, facts):
        runner = part_runner(*packed(self.kind), self.part)
        runner.restore(self.state)
        items = [] if batch is None else [batch]
        spans = [(each.supplier, (1, each.last_seq + 1)) for each in items]
        result = runner.run(items, RunContext(spans, facts, cuts=self.pending))
        self.pending = [cut for cut in self.pending if cut not in result.cuts]
        self.cuts += result.cuts
        self.failed += [(each.supplier, each.seq) for each in result.failures]
        self.rounds += map(self._events, result.batches)
        self.state = runner.snapshot()
        if result.standing is not None and result.standing.more:
            self.run(None, facts)

    def _events(self, round):
        found = []
        for group, parcel in parcels_in(round):
            batches = batches_of(parcel, packed(self.kind)[0].types)
            events = [event for batch in batches for event in batch.events()]
            for place, event in zip(places_of(parcel).tolist(), events, strict=True):
                key = event.content.line, event.content.city
                assert self.kind == "rows" or group == self.group_of(key, GROUPS)
                found.append((event.supplier, event.seq, group, place))
        return sorted(found)


def calls(supplier, count):
    """Many have equal times, and some are out of order."""
    made = [Call(n % 7, (None, "Oslo", "Rome")[n % 3], n // 6 - n % 2) for n in range(count)]
    return encode(CALL, made, supplier, 0, 0)


def feed(place, rng, facts, suppliers="AB", count=60):
    queues = []
    for whole in (calls(name, count) for name in suppliers):
        ends = [0, *sorted(rng.sample(range(1, count), rng.randint(1, 9))), count]
        queues.append([whole.slice(first, end - first) for first, end in pairwise(ends)])
    while queues := [each for each in queues if each]:
        place.run(rng.choice(queues).pop(0), facts)


def two_places(kind, rng):
    first, second = Place(kind), Place(kind)
    feed(first, rng, Facts())
    second.pending = list(first.cuts)
    return first, second


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", range(4))
def test_other_batches_make_the_same_rounds(kind, seed):
    first, second = two_places(kind, rng := random.Random(seed))
    feed(second, rng, REPEATING)
    order = sorted if kind in ("rows", "keyed") else list
    assert not second.pending and order(second.rounds) == order(first.rounds)


@pytest.mark.parametrize("kind", ["shared", "window"])
@pytest.mark.parametrize("news", [Facts(), Facts(logged=True, gone=("B",))], ids=["live", "log"])
def test_rounds_are_repeated_without_a_supplier_that_is_gone(kind, news):
    def of_a(place):
        return [[each[1] for each in round if each[0] == "A"] for round in place.rounds]

    first, second = two_places(kind, rng := random.Random(1))
    feed(second, rng, Facts(logged=True) if news.logged else REPEATING, "A")
    assert second.pending
    second.run(None, news)
    assert of_a(second)[: len(first.rounds)] == of_a(first)


def test_a_supplier_that_returns_after_its_rounds_gets_dead_letters():
    _, second = two_places("shared", rng := random.Random(1))
    feed(second, rng, REPEATING, "A")
    second.run(None, Facts())
    feed(second, rng, Facts(), "B", count=63)
    assert second.failed == [("B", seq) for seq in range(60)]
    assert [each[1] for round in second.rounds for each in round if each[0] == "B"] == [60, 61, 62]


@pytest.mark.parametrize("kind", ["keyed", "window"])
def test_the_keys_of_a_large_batch_go_to_their_groups(kind):
    place = Place(kind)
    for name in "AB":
        place.run(calls(name, 600), Facts())
    assert sum(map(len, place.rounds)) > 1100


@pytest.mark.parametrize("kind", ["keyed", "window"])
@pytest.mark.parametrize("count", [60, 600])
@pytest.mark.parametrize("column_hash", [False, True])
def test_a_channel_has_one_hash_for_batches_of_any_size(kind, count, column_hash):
    place = Place(kind, column_hash)
    place.run(calls("A", count), Facts())
    place.run(calls("B", count), Facts())
    assert sum(map(len, place.rounds)) > count


def test_a_part_that_was_stored_without_a_hash_keeps_the_first():
    stored = msgspec.msgpack.encode({"role": PARTITIONER, "whole": "out", "groups": GROUPS})
    assert not msgspec.msgpack.decode(stored, type=Part).column_hash


def test_equal_ticks_have_equal_bytes():
    """A new worker's parcels are compared with the old one's, and its strings are other objects."""
    name, time = "supplier", datetime(2026, 1, 1, tzinfo=UTC)
    one = Ticks([0, 1], [0, 1], [0, 0], [time, time], [name, name])
    other = one._replace(newest=[time, time.replace()], suppliers=[name, "".join(name)])
    assert one.packed() == other.packed() and Ticks.of(one.packed()) == one
