"""A pattern has the same results whether its keys are in memory or in its store."""

import gc
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random

import msgspec
import pytest
from block_store_for_tests import BlockStore
from patterns_for_tests import Driver, Tick, condition, ids, pattern_of, random_case
from stored_keys_for_tests import ALL_KEYS, TWO_KEYS, Place

from activebroker.core.errors import TooManyKeys
from activebroker.patterns import Pattern
from activebroker.patterns import pattern as module
from activebroker.pickling.identity import identity
from activebroker.pickling.namespace import Namespace
from activebroker.state.blocks import set_to
from activebroker.state.entry_records import EntryRecords
from activebroker.state.scratch import SCRATCH, Scratch
from derivation.protocol import InBlocks

FIXTURE = Path(__file__).with_name("state_format_3.msgpack")


@dataclass(frozen=True)
class FloatTick:
    key: float  # a NaN stays in memory
    at: float
    kind: str
    value: int
    id: int


@contextmanager
def cached(cache=TWO_KEYS, block=200):
    """Gives a store for checkpoints. Meanwhile, evaluations have a scratch."""
    classes = [Tick, FloatTick]
    with set_to(SCRATCH, Scratch({}, block, cache)), Namespace(classes).in_use():
        yield BlockStore(block, classes)


def recovered(driver, store):
    driver.evaluation = store.load(driver.pattern.evaluation(driver._context))
    return driver


def ticks(kinds, first=0, key=lambda number: number):
    return [Tick(key(n), n, kind, 0, n) for n, kind in enumerate(kinds, first)]


def pair(**options):
    begun = Pattern(key="key", time="at", **options).begin("a", condition("a"))
    return begun.followed_by("b", condition("b"))


def observed(driver, pieces, between):
    """All that an evaluation shows of itself while it takes pieces of events, or rewinds."""
    seen = []
    for piece in pieces:
        driver.feed(piece) if isinstance(piece, list) else driver.evaluation.rewind(piece)
        between(driver)
        evaluation = driver.evaluation
        seen.append((evaluation.keys(), (evaluation.due() or [0])[-1], evaluation.view(3, None)))
    results = driver.finish()
    return repr((seen, results.contents, results.ranks, results.lost, results.errors))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(18))
def test_results_do_not_depend_on_the_cache_or_on_checkpoints(seed):
    random = Random(seed)
    case = random_case(random, 260, relaxed=seed % 3 > 0)
    case = replace(case, within=case.within and case.within * 8)
    keys, cls, first = [*range(random.choice([6, 25]))], Tick, random.choice([0, 2**60 + 1])
    if seed % 4 == 0:
        keys, cls, first = [*map(float, keys), float("nan")], FloatTick, 0.5
    events = [cls(random.choice(keys), first + e.at, e.kind, e.value, e.id) for e in case.events]
    limits = random.choice([{}, {}, {"max_keys": 9}])
    pattern = pattern_of(case, max_partial=6, idle_timeout=9, close_on_idle=True, **limits)
    pattern = pattern.timeouts() if case.within and seed % 2 else pattern
    pieces, at = [], 0
    while at < len(events):
        pieces.append(events[at : (at := at + random.choice([1, 3, 9, 90]))])
        pieces += [pieces[-1][-1].at - 9] * (random.random() < 0.1)

    def between(driver):
        if (draw := random.random()) < 0.5:
            store.save(driver.evaluation, is_lost=draw > 0.45)
        if draw < 0.25:
            recovered(driver, store)

    expected = observed(Driver(pattern, cls), pieces, lambda _: None)
    with cached(random.choice([TWO_KEYS, TWO_KEYS, 15_000, ALL_KEYS])) as store:
        assert observed(Driver(pattern, cls), pieces, between) == expected


def test_cold_keys_time_out_in_order_and_in_bounded_memory(monkeypatch):
    with cached() as store:
        driver = Driver(pair(within=100).timeouts()).feed(ticks("a" * 50, key=lambda n: n * 7 % 50))
        assert len(driver.evaluation._keys) <= 2 >= len(driver.evaluation._timers)
        with monkeypatch.context() as patch:
            patch.delattr(EntryRecords, "decode")
            store.save(driver.evaluation)
            assert recovered(driver, store).evaluation.due() == (100, 149)
        driver.evaluation.advance(130)
        assert ids(driver.results.contents) == [(("a", n),) for n in range(31)]
        assert driver.evaluation.keys() == 19 and len(driver.evaluation._keys) <= 2
        assert len(driver.reload().finish().contents) == 50


def test_a_checkpoint_costs_by_the_keys_that_changed():
    with cached(ALL_KEYS, 4096) as store:
        driver = Driver(pair()).feed(ticks("a" * 3000))
        whole = store.save(driver.evaluation)
        recovered(driver, store).feed(ticks("abab", 3000, lambda n: n * 701 % 3000))
        assert store.save(driver.evaluation) < whole / 100


@pytest.mark.parametrize(
    ("given", "has_store", "refused"),
    [({}, True, 0), ({}, False, 20), ({"max_keys": 10}, True, 20)],
)
def test_the_default_limit_counts_only_keys_in_memory(given, has_store, refused, monkeypatch):
    monkeypatch.setattr(module, "MAX_KEYS", default := module._Default(10))
    monkeypatch.setitem(Pattern.__init__.__kwdefaults__, "max_keys", default)
    assert identity(pair(**given)) == identity(pair())
    with cached() as store, set_to(SCRATCH, SCRATCH.get() if has_store else None):
        driver = Driver(pair(**given)).feed(ticks("a" * 5))
        store.save(driver.evaluation)
        results = driver.feed(ticks("a" * 25, 5)).finish()
    assert [type(error) for _, error in results.lost] == [TooManyKeys] * refused


def test_a_key_is_spelt_as_its_event_has_spelt_it():
    events = [FloatTick(key, n, "a", 0, n) for n, key in enumerate([0.0, -0.0, 1.0, 2.0, 3.0])]
    with cached():
        driver = Driver(pair(), FloatTick).feed(events).feed([FloatTick(0.0, 9, "b", 0, 9)])
    assert [str(each.key) for each in driver.results.contents] == ["0.0", "-0.0"]


def test_an_upgrade_decodes_no_cold_key(monkeypatch):
    place = Place(pair(within=100), Tick, block=200)
    place.run(*ticks("a" * 20))
    with monkeypatch.context() as patch:
        patch.delattr(EntryRecords, "decode")
        assert place.upgrade(pair(within=100, max_keys=20)) is None and place.move() is None
    place.run(*ticks("aa", 20))
    matches = place.run(*ticks("b" * 20, 40, lambda n: n - 40)) + place.end()
    assert [each.key for each in matches] == list(range(20)) and len(place.failures) == 2


def test_an_upgrade_migrates_all_keys_if_their_classes_may_have_changed(monkeypatch):
    place = Place(pair(within=100).timeouts(), Tick, block=200)
    place.run(*ticks("a" * 20))
    monkeypatch.setattr(EntryRecords, "under", lambda *_: None)
    assert place.upgrade(pair(within=100, max_partial=5).timeouts()) is None
    assert place.move() is None and [each.key for each in place.end()] == list(range(20))


def test_closing_frees_the_blocks():
    gc.disable()
    try:
        (place := Place(pair(within=100), Tick)).run(*ticks("a" * 20))
        assert place.stage.store.blocks
        place.stage.close()
        assert not place.stage.store.blocks
    finally:
        gc.enable()


def test_a_state_of_format_3_continues():
    """It was taken after an "a" for each of 20 keys."""
    with cached() as store:
        form = tuple[InBlocks, dict[str, bytes]]
        store.state, store.blocks = msgspec.msgpack.decode(FIXTURE.read_bytes(), type=form)
        driver = recovered(Driver(pair(within=100)), store)
        results = driver.feed(ticks("b" * 20, 105, lambda n: 124 - n)).finish()
    assert ids(results.contents) == [(("a", 19 - n), ("b", 105 + n)) for n in range(7)]
