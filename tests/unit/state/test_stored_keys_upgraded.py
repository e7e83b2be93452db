"""An upgrade gives stored keys what it gives those in memory, and mostly without reading them."""

import itertools
import random
import sys
from dataclasses import dataclass
from enum import Enum

import pytest
from keyed_for_tests import Asked
from stored_keys_for_tests import ALL_KEYS, Place

import activebroker as ab
from activebroker.runners.keyed.key_records import KeyRecords

KEYS = [str(n) for n in range(20)]


def version(limit=1, first=0, ttl=1000, extra=None, starts=False, hides=False, label=True):
    class Account(ab.KeyedFilter):
        key, time, output = "key", "at", object

        def __init__(self):
            self.count, self.limit, self.history = first, limit, [first]
            if extra is not None:
                self.extra = extra
            if label:
                self.label = "a"

        def enqueue(self, event):
            self.count += 1
            if event.content.do == "set":
                self.history.append(event.content.at)
                self.note = self.extra = event.content.at
                self.set_timer(event.content.at + 30)
            self.forward(self.told())

        def on_timer(self, time):
            self.forward((time, self.told()))

        def on_expire(self):
            self.forward(("expired", self.key))

        def told(self):
            return self.key, sorted(e for e in map(repr, vars(self).items()) if e[2] != "_")

    Account.ttl = ttl
    if starts:
        Account.on_start = lambda self: setattr(self, "started", self.key)
    if hides:
        Account.note = lambda self: None
    return Account


def both(filter):
    """A place that stores its keys, and one that has them in memory."""
    return Place(filter), Place(filter, cache=ALL_KEYS, block=1 << 20)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(24))
def test_a_series_of_upgrades_gives_the_same_states(seed):
    draw, places, at = random.Random(seed), both(version()), 0
    for _ in range(7):
        keys = draw.sample(KEYS, 20 if not at else draw.choice([1, 4]))
        events = [Asked(key, at := at + 1, draw.choice(["pass", "set"])) for key in keys]
        assert places[0].run(*events) == places[1].run(*events)
        draw.choice([places[0].move, places[0].checkpoint, tuple])()
        new = version(
            *(draw.choice([1, 1, 2]) for _ in range(2)),
            ttl=draw.choice([1000, 1000, 1000, 2000, 25, None]),
            extra=draw.choice([None, 5, 6]),
            **{name: draw.random() < 0.15 for name in ("starts", "hides")},
            label=draw.random() < 0.7,
        )
        migrate = (lambda state: state | {"count": 50}) if draw.random() < 0.1 else None
        assert [each.upgrade(new, migrate) for each in places] == [None, None]
    events = [*(Asked(key, at) for key in KEYS), Asked("late", 1500), Asked("later", 3000)]
    assert places[0].run(*events) == places[1].run(*events)
    assert places[0].end() == places[1].end() and not places[0].failures


def filled(filter, do="pass"):
    places = both(filter)
    for place in places:
        place.run(*(Asked(key, 0, do) for key in KEYS))
    places[0].move()
    return places


@pytest.mark.parametrize(
    "change", [{"limit": 2}, {"first": 7}, {"ttl": 2000}, {"ttl": None}, {"extra": 5}]
)
def test_new_code_reads_no_stored_key_and_writes_no_block(change, monkeypatch):
    place, _ = filled(version(), "set")
    before = place.checkpoint()[0]["JFK"].blocks
    monkeypatch.setattr(KeyRecords, "decode", None)
    assert place.upgrade(version(**change)) is None and len(place.table) == 20
    assert place.checkpoint()[0]["JFK"].blocks == before != ()


def expiring(ttl):
    class Expiring(ab.KeyedFilter):
        key, time, output, seen = "key", "at", object, 0

        def enqueue(self, event):
            self.seen += 1
            self.held = (lambda: 1) if event.content.do == "cancel" else None  # a joint key
            if event.content.do == "set" and self.ttl:
                self.set_timer(event.content.at + 20)
            self.forward((self.key, self.seen))

        def on_expire(self):
            self.forward(("expired", self.key, self.seen))

    Expiring.ttl = ttl
    if ttl:
        Expiring.on_timer = lambda self, time: self.forward((time, self.key))
    return Expiring


def test_a_first_ttl_reads_a_stored_key_only_when_that_expires(monkeypatch):
    place, _ = filled(expiring(None))
    with monkeypatch.context() as patch:
        patch.setattr(KeyRecords, "decode", lambda _, keys, values: 1 / 0 if keys else [])
        assert place.upgrade(expiring(50)) is None
        assert place.run(Asked("a", 100), Asked("b", 149)) == [("a", 1), ("b", 1)]
        assert place.move() is None
    assert place.run(Asked("c", 150)) == [*(("expired", e, 1) for e in [*KEYS, "a"]), ("c", 1)]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_a_first_ttl_counts_from_the_first_event_for_all_keys(seed):
    draw, at = random.Random(seed), 0
    places = Place(expiring(None), cache=draw.choice([0, 8000])), both(expiring(None))[1]
    for ttl in None, 40, draw.choice([40, 60, 30, None]), 60:
        assert [each.upgrade(expiring(ttl)) for each in places] == [None, None]
        for _ in range(4):
            keys = draw.sample(KEYS, 20 if not at else 3)
            kinds = draw.choices(["pass", "set", "cancel"], [5, 3, 1], k=len(keys))
            events = [Asked(e, at := at + draw.randrange(5), kinds.pop()) for e in keys]
            assert places[0].run(*events) == places[1].run(*events)
            draw.choice([places[0].move, places[0].checkpoint, tuple])()
    assert places[0].run(Asked("late", 999)) == places[1].run(Asked("late", 999))
    assert len(places[0].table) == 1 and not places[0].failures


def test_a_migration_that_fails_for_one_stored_key_changes_nothing():
    place, same = filled(version())
    assert "ZeroDivision" in place.upgrade(version(2), lambda s: {"count": 1 / (s["key"] != "13")})
    events = [Asked(key, 1) for key in KEYS]
    assert place.run(*events) == same.run(*events)


def test_each_key_gets_its_own_initial_value(monkeypatch):
    class Numbered(version()):
        def __init__(self):
            super().__init__()
            self.id = next(sys.ids)

        def enqueue(self, event):
            self.forward(self.id)

    monkeypatch.setattr(sys, "ids", itertools.count(), raising=False)
    place, _ = filled(version())
    assert place.upgrade(Numbered) is None
    assert len(set(place.run(*(Asked(key, 1) for key in KEYS)))) == 20


def keeping(kept, make):
    class Keeping(ab.KeyedFilter):
        key, output, keeps = "key", object, kept

        def enqueue(self, event):
            self.forward(repr(vars(self).get("held")))
            self.held = make(kept) if self.key == "13" else None

    return Keeping


def test_a_stored_object_gets_the_new_fields_of_its_class():
    def shaped(fields):
        return dataclass(type("Held", (), {"__annotations__": dict.fromkeys(fields, int)} | fields))

    for place in filled(keeping(shaped({"a": 1}), lambda cls: cls())):
        for fields in {"a": 1, "b": 2}, {"a": 1, "b": 3}:
            assert place.upgrade(keeping(shaped(fields), lambda cls: cls())) is None
        assert place.run(Asked("13", 0)) == ["Held(a=1, b=2)"]


def test_an_upgrade_is_refused_if_a_stored_key_has_a_member_that_is_gone():
    for place in filled(keeping(Enum("Mood", "GOOD BAD"), lambda cls: cls.BAD)):
        assert "BAD" in place.upgrade(keeping(Enum("Mood", "GOOD"), lambda cls: cls.GOOD))
        assert place.run(Asked("13", 0)) == ["<Mood.BAD: 2>"]


def test_a_predicate_does_not_rely_on_an_attribute_that_one_stored_key_has_changed():
    class Old(ab.KeyedFilter):
        key = "key"

        def __init__(self):
            self.least = 5

        def enqueue(self, event):
            vars(self).update({"least": 0} if self.key == "13" else {})

    class New(Old):
        def enqueue(self, event):
            if event.content.at > self.least:
                ab.KeyedFilter.enqueue(self, event)

    stored, in_memory = filled(Old)
    assert stored.upgrade(New) == in_memory.upgrade(New)
    events = [Asked(key, 3) for key in KEYS]
    assert stored.run(*events) == in_memory.run(*events)
