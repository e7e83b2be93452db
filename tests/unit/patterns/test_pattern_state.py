"""The state of a pattern is bounded, shared, and stored in a format that stays."""

import ast
import tracemalloc
from pathlib import Path
from random import Random

import msgspec
import pytest
from block_store_for_tests import BlockStore
from patterns_for_tests import Driver, Tick, condition, ids

from activebroker.core.errors import PatternOverflow, PayloadRefused, TooManyKeys
from activebroker.patterns import Pattern
from derivation.protocol import InBlocks


def ticks(kinds, first=0, key=lambda number: 0):
    return [Tick(key(n), n, kind, 0, n) for n, kind in enumerate(kinds, first)]


def begun(**options):
    return Pattern(key="key", time="at", **options).begin("a", condition("a"))


def test_a_pattern_that_explodes_is_bounded_and_says_so():
    pattern = begun(within=1000, max_partial=50).one_or_more().combinations()
    driver = Driver(pattern.followed_by("b", condition("b"))).feed(ticks("a" * 200 + "b"))
    results = driver.finish()
    assert len(results.contents) == 50  # of 2 ** 200 - 1
    assert 1 <= len(results.errors) <= 4  # as the count gains a digit
    assert isinstance(error := results.errors[0], PatternOverflow)
    assert "of key 0, because it has more than max_partial=50" in str(error)


def test_one_partial_match_cannot_grow_for_ever():
    pattern = begun(max_length=2000).followed_by("b", condition("b")).one_or_more().greedy()
    driver = Driver(pattern.followed_by("c", condition("c"))).feed(ticks("a" + "b" * 1998))
    driver.reload().feed(ticks("b", 1999))  # a chain of that length can be pickled
    assert driver.evaluation.keys() == 0
    (error,) = driver.results.errors
    assert "max_length=2,000 events; matches may be missing. Set within" in str(error)


def test_the_event_of_one_key_too_many_is_a_dead_letter():
    pattern = begun(within=3, max_keys=2).followed_by("b", condition("b"))
    results = Driver(pattern).feed(ticks("aaaab", key=lambda n: min(n, 3))).finish()
    assert [(number, type(error)) for number, error in results.lost] == [(2, TooManyKeys)]
    assert ids(results.contents) == [(("a", 3), ("b", 4))]  # the first key has expired


def test_matches_that_are_held_back_count_as_partial_ones():
    rises = begun(max_partial=5).followed_by("b", condition("b", above="a")).skip_to_next()
    driver = Driver(rises).feed([Tick(0, 0, "a", 9, 0)])
    driver.feed([Tick(0, n, "ba"[n % 2], 1 - n % 2, n) for n in range(1, 21)])
    assert len(driver.results.contents) == 10
    assert len(driver.results.errors) == 1


def test_partial_matches_share_their_events():
    driver = Driver(begun().one_or_more().combinations().next("b", condition("b")))
    *_, parts = driver.feed(ticks("a" * 8)).evaluation.snapshot()
    events, links, (key,) = parts["partial matches"]
    assert (len(events), len(links), len(key[1])) == (8, 255, 255)


@pytest.mark.parametrize(
    ("pattern", "key"),
    [
        (begun(within=50).followed_by("b", condition("z")), lambda n: n),  # ever new keys
        (begun(within=10**9).followed_by("b", condition("b")), lambda n: n // 2),  # stale timers
        (begun(max_partial=20).followed_by_any("b", condition("z")), lambda n: n % 3),
    ],
)
@pytest.mark.slow
def test_memory_is_flat_on_a_stream_ten_times_as_long(pattern, key):
    driver, peaks = Driver(pattern), []
    tracemalloc.start()
    try:
        for first in range(0, 30_000, 1000):
            driver.feed(ticks("ab" * 500, first, key))
            driver.results.contents.clear()
            driver.results.ranks.clear()
            peaks.append(tracemalloc.get_traced_memory()[0])
    finally:
        tracemalloc.stop()
    assert max(peaks[-3:]) < max(peaks[:3]) + 100_000


def with_everything_open():
    pattern = begun(within=100).followed_by("b", condition("b")).one_or_more().greedy()
    pattern = pattern.until(condition("u")).followed_by("c", condition("c", above="a"))
    return Driver(pattern.skip_to_next())


STORED = Path(__file__).with_name("state_format_1.txt")  # after the kinds and values a5 a0 b0 c1 u0


def test_a_state_of_format_1_continues():
    number, events, *rest = ast.literal_eval(STORED.read_text())
    events = [(time, n, Tick(*fields), *more) for time, n, fields, *more in events]
    driver = with_everything_open()
    driver.evaluation.restore((number, events, *rest))
    results = driver.feed([Tick(0, 5, "b", 0, 5), Tick(0, 6, "c", 9, 6)]).finish()
    assert ids(results.contents) == [(("a", 0), ("b", 2), ("c", 6)), (("a", 1), ("b", 2), ("c", 3))]


def test_a_newer_format_is_refused_as_newer():
    with pytest.raises(PayloadRefused, match=r"format 4.*Upgrade activebroker"):
        with_everything_open().evaluation.restore((4, "anything"))


def test_only_a_pattern_of_the_same_shape_continues_the_state_of_another():
    layout = begun(within=5).followed_by("b", condition("b")).layout()
    assert layout == begun(within=5, max_partial=7).followed_by("b", condition("c")).layout()
    assert layout != begun(within=5).next("b", condition("b")).layout()
    assert layout != begun(within=6).followed_by("b", condition("b")).layout()


def recovered(driver, store):
    driver.evaluation = store.load(driver.pattern.evaluation(driver._context))
    return driver


IN_BLOCKS = STORED.with_name("state_format_2.msgpack")  # after an "a" for each of 20 keys


def test_a_state_of_format_2_continues():
    store, form = BlockStore(classes=[Tick]), tuple[InBlocks, dict[str, bytes]]
    store.state, store.blocks = msgspec.msgpack.decode(IN_BLOCKS.read_bytes(), type=form)
    driver = recovered(Driver(begun(within=100).followed_by("b", condition("b"))), store)
    results = driver.feed(ticks("b" * 20, 20, lambda n: n % 20)).finish()
    assert ids(results.contents) == [(("a", n), ("b", n + 20)) for n in range(20)]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_checkpoints_in_blocks_change_no_match(seed):
    random, store = Random(seed), BlockStore(200, [Tick])
    pattern = begun(within=random.choice([40, 150])).followed_by("b", condition("b")).one_or_more()
    pattern = (pattern.next if seed % 2 else pattern.followed_by)("c", condition("c"))
    pattern = (pattern, pattern.skip_to_next(), pattern.timeouts())[seed % 3]
    events = ticks(random.choices("aabcx", k=500), key=lambda _: random.randrange(25))
    driver, at = Driver(pattern), 0
    while at < len(events):
        driver.feed(events[at : (at := at + random.choice([1, 3, 9, 30]))])
        store.save(driver.evaluation, is_lost=(draw := random.random()) > 0.9)
        if draw < 0.3:
            recovered(driver, store)
    assert driver.finish().contents == driver.reset().feed(events).finish().contents != []
