"""Generated patterns and streams, against the brute-force oracle and against themselves."""

import random

import pytest
from pattern_oracle_for_tests import outcome
from patterns_for_tests import Case, Driver, Spec, Tick, ids, pattern_of, random_case

from activebroker.patterns import selector

pytestmark = pytest.mark.slow
CASES = 6  # for each test; the analysis of their conditions takes most of the time


@pytest.fixture(autouse=True)
def few_rows_stay_in_columns(monkeypatch):
    """So that short streams have events of both kinds: objects, and rows."""
    monkeypatch.setattr(selector, "MANY", 3)


def cases(request, part, wants_more=lambda: False, **options):
    rounds, seed = max(1, request.config.getoption("rounds")), request.config.getoption("seed")
    for number in range(CASES * rounds + 100):
        if number >= CASES * rounds and not wants_more():
            return
        rng = random.Random(f"{request.node.originalname} {seed} {part} {number}")
        yield rng, random_case(rng, **options)


def other_stream(rng, case):
    """The same steps cost no further analysis."""
    kinds = [each.kind for each in case.events]
    rng.shuffle(kinds)
    events = [type(e)(e.key, e.at, kind, e.value, e.id) for e, kind in zip(case.events, kinds)]  # noqa: B905
    return type(case)(case.steps, case.within, case.skip, tuple(events))


@pytest.mark.parametrize("part", range(40))
def test_matches_and_timeouts_are_those_that_brute_force_finds(request, part):
    for rng, first in cases(request, part):
        pattern = pattern_of(first)
        matching = Driver(pattern)
        expiring = Driver(pattern.timeouts()) if first.within and not first.skip else None
        for case in (first, *(other_stream(rng, first) for _ in range(3))):
            matches, timeouts = outcome(case)
            results = matching.reset().feed(case.events).finish()
            assert sorted(ids(results.contents)) == matches, case
            assert not results.lost
            assert not results.errors
            if expiring:
                results = expiring.reset().feed(case.events).finish()
                assert sorted(ids(results.contents)) == timeouts, case


@pytest.mark.parametrize("skip", [(), ("to_next",), ("past_last",)])
@pytest.mark.parametrize("kinds", ["ax", "axbx", "axn", "aaxcx", "ac", "a"])
def test_a_negation_that_ends_a_match_without_within_is_decided_at_the_end(kinds, skip):
    """That is where the optional step is left out."""
    steps = (
        Spec("s0", "begin", "a"),
        Spec("s1", "not_followed_by", "n"),
        Spec("s2", "followed_by", "b", optional=True),
        Spec("s3", "not_next", "c"),
    )
    events = tuple(Tick(0, n + 1, kind, 0, n) for n, kind in enumerate(kinds))
    matches, _ = outcome(case := Case(steps, None, skip, events))
    assert sorted(ids(Driver(pattern_of(case)).feed(events).finish().contents)) == matches
    assert kinds != "ax" or matches == [(("s0", 0),)]


def drawn(rng, case):
    """The pattern of a case, perhaps for its timeouts, and perhaps with limits that it reaches."""
    limits = rng.choice([{}, {}, {"max_partial": 3}, {"max_length": 3}])
    pattern = pattern_of(case, **limits)
    return Driver(pattern.timeouts() if case.within and rng.random() < 0.3 else pattern)


def seen(results):
    return results.contents, results.ranks, [str(each) for each in results.errors]


@pytest.mark.parametrize("part", range(20))
def test_results_depend_neither_on_batches_nor_on_snapshots(request, part):
    for rng, case in cases(request, part, length=40):
        driver = drawn(rng, case)
        whole = seen(driver.feed(case.events).finish())
        driver.reset()
        rest = case.events
        while rest:
            size = rng.choice([1, 2, 5, 11])
            driver.feed(rest[:size], rng.random() < 0.3, rng if rng.random() < 0.5 else None)
            rest = rest[size:]
            due = driver.evaluation.due()
            if rng.random() < 0.5:
                assert driver.reload().evaluation.due() == due
            if rest and rng.random() < 0.5:
                made = len(driver.results.ranks)
                driver.evaluation.advance(rest[0].at)
                assert len(driver.results.ranks) == made or due[0] <= rest[0].at
        assert seen(driver.finish()) == whole, case


@pytest.mark.parametrize("part", range(20))
def test_the_results_of_a_key_do_not_depend_on_other_keys(request, part):
    for rng, case in cases(request, part, length=30):
        driver = drawn(rng, case)
        whole = driver.feed(case.events).finish()
        own = driver.reset().feed([each for each in case.events if each.key == 0]).finish()
        together = [(m, r) for m, r in zip(whole.contents, whole.ranks, strict=True) if m.key == 0]
        assert list(zip(own.contents, own.ranks, strict=True)) == together, case


@pytest.mark.parametrize("part", range(20))
def test_the_events_that_the_predicate_drops_make_no_difference(request, part):
    dropped = []
    for rng, case in cases(
        request, part, lambda: not any(dropped), length=30, relaxed=part % 4 != 3
    ):
        driver = drawn(rng, case)
        predicate = driver.pattern.extraction("", driver.type, header=False).predicate
        kept = [each for each in case.events if predicate.matches(each)]
        dropped.append(len(case.events) - len(kept))
        whole = seen(driver.feed(case.events).finish())
        assert seen(driver.reset().feed(kept).finish()) == whole, case
    assert any(dropped)


def guarded(tick):
    try:
        return 4 // tick.value == 2
    except ZeroDivisionError:
        return tick.kind == "d"


ODD_CONDITIONS = [
    lambda t: t.kind == "a" and 6 // t.value > 1,
    lambda t: 6 // (t.value - 1) > 2 and t.kind == "b",
    lambda t: {"a": True, "b": False, "c": False, "x": False}[t.kind],
    lambda t: t.kind == "c" and hash(t.value) % 2,
    lambda t, m: t.kind in "ab" and 1 / (t.value - m.s0.value) > 0,
    lambda t, m: t.value > 2 and (m.s0 is None or t.kind != m.s0.kind),
    guarded,
]


@pytest.mark.parametrize("part", range(20))
def test_nor_do_they_with_conditions_that_raise_or_are_not_exact(request, part):
    for rng, case in cases(request, part, length=30, relaxed=True):
        pattern = pattern_of(case)
        for name in "odd", "odder":
            method = rng.choice([pattern.followed_by, pattern.followed_by_any])
            pattern = method(name, rng.choice(ODD_CONDITIONS))
        driver = Driver(pattern)
        predicate = driver.pattern.extraction("", driver.type, header=False).predicate
        whole = driver.feed(case.events, small=True).finish()  # by Python alone
        kept = driver.reset().feed([e for e in case.events if predicate.matches(e)]).finish()
        assert seen(kept) == seen(whole), case
        assert sorted(n for n, _ in kept.lost) == sorted(n for n, _ in whole.lost), case
