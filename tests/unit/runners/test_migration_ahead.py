"""Keys that are migrated while the old version runs end up as if all were migrated at the cut."""

import gc
import random
import sys
from dataclasses import dataclass
from enum import Enum

import pytest
from keyed_for_tests import Asked
from stored_keys_for_tests import ALL_KEYS, Place

import activebroker as ab
from activebroker.shipping.envelopes.lineage import WatermarkReset

KEYS = [str(n) for n in range(16)]


def version(ttl=1000, starts=False, joins=False, aligned=False):
    class Account(ab.KeyedFilter):
        key, time, output, shared = "key", "at", object, aligned

        def __init__(self):
            self.count, self.history = 0, []

        def enqueue(self, event):
            self.count += 1
            self.history.append(event.content.at)
            self.held = (lambda: 1) if event.content.do == "join" else None
            if event.content.do == "set":
                self.set_timer(event.content.at + 30)
            if event.content.do == "forget":
                self.forget_key()
            self.forward(self.told())

        def on_timer(self, time):
            self.count += 100
            self.forward((time, self.told()))

        def on_expire(self):
            self.forward(("expired", self.told()))

        def on_end(self):
            self.forward(self.told())

        def told(self):
            return self.key, self.count, self.history[-3:], vars(self).get("started")

    def on_start(self):
        self.started = self.key
        if joins and int(self.key) % 3 == 0:
            self.made = lambda: 2

    Account.ttl = ttl
    if starts:
        Account.on_start = on_start
    return Account


def doubled(state):
    return state | {"count": 2 * state["count"]}


def filled(filter, **how):
    """A place that stores its keys, and one that has them in memory."""
    places = Place(filter, **how), Place(filter, cache=ALL_KEYS, block=1 << 20)
    for place in places:
        place.run(*(Asked(key, at) for at, key in enumerate(KEYS)))
    return places


def ready(place, successor):
    while not (progress := place.migrate(successor)).is_ready:
        pass
    return progress


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(16))
def test_events_during_a_migration_count_as_before_it(seed):
    draw, at, aligned = random.Random(seed), len(KEYS), seed % 4 == 3
    first = version(draw.choice([None, 1000]), aligned=aligned)
    (place, model), got, wanted = filled(first, cache=draw.choice([0, 8000])), [], []

    def run():
        nonlocal at
        kinds = draw.choices(["pass", "set", "forget", "join"], [4, 3, 2, 1], k=3)
        events = [Asked(draw.choice(KEYS), at := at + draw.randrange(4), do) for do in kinds]
        got.extend(place.run(*events))
        wanted.extend(model.run(*events))

    for _ in range(3):
        starts, joins = draw.random() < 0.5, draw.random() < 0.5
        new = version(draw.choice([None, 1000, 60]), starts, joins, aligned)
        migrate = draw.choice([doubled, doubled, None, WatermarkReset(at - 8)])
        successor = place.successor(new, migrate)
        for _ in range(draw.choice([1, 6])):
            place.migrate(successor, draw.choice([3, 20]))
            run()
            draw.choice([place.checkpoint, tuple, tuple])()
        assert [place.stage.upgrade(successor), model.upgrade(new, migrate)] == [None, None]
        draw.choice([place.move, tuple])()
        run()
        assert got == wanted
    last = [*(Asked(key, at) for key in KEYS[::2]), Asked("20", at + 55), Asked("21", at + 999)]
    assert place.run(*last) + place.end() == model.run(*last) + model.end()
    assert not place.failures


@pytest.fixture
def migrated(monkeypatch):
    """The keys that `noting` has seen."""
    monkeypatch.setattr(sys, "migrated", [], raising=False)
    return sys.migrated


def noting(state):
    sys.migrated.append(state["key"])
    return state | {"count": 10 // state["count"]}


@pytest.mark.fast
def test_the_cut_migrates_only_the_keys_that_have_changed(migrated):
    place, _ = filled(version())
    successor = place.successor(version(), noting)
    progress = place.migrate(successor, 5)
    assert (progress.done, progress.total, progress.is_ready, len(migrated)) == (5, 16, False, 5)
    assert ready(place, successor).done == 16 and sorted(migrated) == sorted(KEYS)
    assert place.run(Asked("3", 20), Asked("4", 20, "forget"), Asked("new", 20))[0][1] == 2
    migrated.clear()
    assert place.stage.upgrade(successor) is None and sorted(migrated) == ["3", "new"]
    assert [each[1] for each in place.run(*(Asked(key, 20) for key in "345"))] == [6, 1, 11]


@pytest.mark.parametrize(
    ("old", "new", "migrate"),
    [
        (version(), version(starts=True), None),
        (version(), version(ttl=50), None),
        (version(ttl=None), version(), None),
        (version(), version(), WatermarkReset(3)),
    ],
)
def test_the_cut_reads_no_key_that_is_unchanged(old, new, migrate, monkeypatch):
    place, _ = filled(old)
    assert ready(place, successor := place.successor(new, migrate)).done == 16
    with monkeypatch.context() as patch:
        patch.setattr(type(place.table.records), "decode", None)
        assert place.stage.upgrade(successor) is None and len(place.table) == 16


def test_nothing_is_migrated_ahead_if_an_edit_will_do():
    place, _ = filled(version())
    assert ready(place, place.successor(version(ttl=2000))).total == 0


def failing(state):
    sys.migrated.append(state["key"])
    state["history"].clear()
    return state | {"count": 1 // (state["key"] != "13" or state["count"] > 1)}


def test_a_failure_is_reported_at_once_by_the_cut_and_changes_nothing(migrated):
    place, model = filled(version())
    ready(place, successor := place.successor(version(), failing))
    migrated.clear()
    why = place.stage.upgrade(successor)
    assert "ZeroDivisionError" in why and why.endswith("The key is '13'") and migrated == ["13"]
    assert place.table.on_write is None and place.end() == model.end()


@pytest.mark.parametrize("do", ["pass", "forget"])
def test_an_event_before_the_cut_repairs_the_key_that_has_failed(do, migrated):
    place, model = filled(version())
    ready(place, successor := place.successor(version(), failing))
    assert place.run(Asked("13", 20, do)) == model.run(Asked("13", 20, do))
    assert [place.stage.upgrade(successor), model.upgrade(version(), failing)] == [None, None]
    assert place.end() == model.end()


def test_a_stream_that_has_lost_its_store_is_migrated_at_the_cut():
    place, model = filled(version())
    place.migrate(successor := place.successor(version(), doubled), 8)
    place.table._end_store()  # as when the state has become small or busy
    assert place.run(*(Asked(e, 20) for e in KEYS)) == model.run(*(Asked(e, 20) for e in KEYS))
    assert [place.stage.upgrade(successor), model.upgrade(version(), doubled)] == [None, None]
    assert place.end() == model.end()


def test_keys_that_are_enums_are_dropped_by_their_names():
    @dataclass(frozen=True)
    class Painted:
        colour: Enum("Colour", "RED BLUE")
        size: float

    class Counting(ab.KeyedFilter):
        key, output, count = ("colour", "size"), object, 0

        def enqueue(self, event):
            self.count += 1
            self.forward(self.count)
            if self.count == 2:
                self.forget_key()

    colours = Painted.__annotations__["colour"]
    place, events = Place(Counting, Painted), [Painted(c, n / 2) for c in colours for n in range(4)]
    place.run(*events)
    assert ready(place, successor := place.successor(Counting, doubled)).done == 8
    place.run(events[1])
    assert place.stage.upgrade(successor) is None and place.run(*events[:3]) == [3, 1, 3]


def test_closing_frees_the_blocks_of_a_migration():
    gc.disable()
    try:
        place, _ = filled(version())
        place.migrate(place.successor(version(), doubled), 8)
        place.stage.close()
        assert not place.stage.store.blocks
    finally:
        gc.enable()
