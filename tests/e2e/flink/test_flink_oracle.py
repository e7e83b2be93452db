"""Real Flink CEP finds the same matches, except as docs/reference/patterns.md lists."""

import random
from collections import Counter
from dataclasses import replace
from itertools import pairwise

import flink_for_tests as flink
import pytest
from pattern_oracle_for_tests import outcome
from patterns_for_tests import Case, Driver, Spec, Tick, ids, pattern_of, random_case, trailing

pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(flink.missing()), reason=flink.missing())]
SAME = 2000  # cases; a few more are drawn, for the ties


def is_range(step):
    return step.most not in (None, step.least)


def may_differ(case):
    """Whether Flink refuses the pattern, or it has one of the shapes in `DIFFERENCES`."""
    steps, last = case.steps, trailing(case.steps)
    if any(each.until and each.most for each in steps):
        return True
    for number, (before, step) in enumerate(pairwise(steps), 1):
        later = steps[number + 1 :]
        if (before.optional and step.negated) or (before.greedy and step.optional):
            return True
        if (before.negated and step.negated) or (before.greedy and before.until):
            return True
        if step.contiguity == "not_next" and later and all(each.optional for each in later):
            return True
        if step.contiguity == "not_followed_by":
            required = next((n for n, each in enumerate(later) if not each.optional), len(later))
            guarded = later[: required + 1]
            if is_range(before) or (before.repeats and step in last):
                return True
            if before.greedy and required == len(later):
                return True
            if any(is_range(each) or (each.optional and each.greedy) for each in guarded):
                return True
    return False


def found(pattern, case):
    return ids(Driver(pattern).feed(case.events).finish().contents)


def test_generated_patterns_have_the_same_matches_and_timeouts(request, capsys):
    rng, cases = random.Random(request.config.getoption("seed")), []
    while len(cases) < (SAME + 50) * (request.config.getoption("rounds") or 1):
        if not may_differ(case := random_case(rng, length=16)):
            cases.append(replace(case, within=case.within or 30) if case.skip else case)
    counts = Counter()
    for case, answer in zip(cases, flink.answers(cases), strict=True):
        assert not answer.error, case
        pattern = pattern_of(case)
        ours = sorted(found(pattern, case))
        if ours == sorted(answer.matches):
            counts.update(same=1, with_matches=bool(ours), matches=len(ours))
        else:  # Flink's heap orders the matches with the same first event in another way
            assert case.skip, case
            assert ours == outcome(case)[0], case
            assert sorted(answer.matches) == outcome(case, prefer=answer.matches)[0], case
            counts.update(other_tie=1)
        if case.within and not case.skip:
            expired = sorted(found(pattern.timeouts(), case))
            assert expired == sorted(set(answer.timeouts)), case
            counts.update(timeouts=len(expired))
    with capsys.disabled():
        print(f"\nFlink {flink.VERSION}, {len(cases)} cases: {dict(counts)}")
    assert counts["same"] >= SAME
    assert counts["with_matches"] > counts["same"] / 2


def example(stream, *steps):
    events = (Tick(0, 1 + n, kind, 0, n) for n, kind in enumerate(stream))
    return Case((replace(steps[0], contiguity="begin"), *steps[1:]), 20, (), tuple(events))


def step(kinds, contiguity="followed_by", **more):
    return Spec(kinds[0], contiguity, kinds, **more)


A, B, C = step("a"), step("b"), step("c")
NO_N, NO_M = step("n", "not_followed_by"), step("m", "not_followed_by")
MANY, RANGE = {"repeats": True, "most": None}, {"repeats": True, "most": 3}
# A case; the numbers of the events of each match here; and in Flink.
DIFFERENCES = {
    "repetition before a last negation": (example("ab", A, step("b", **MANY), NO_N), ["01"], []),
    "negation after a range": (
        example("abxnbc", A, step("b", **RANGE), NO_N, C),
        [],
        ["0145"],
    ),
    "negation before a range": (
        example("abxnb", A, NO_N, step("b", **RANGE)),
        ["01", "014"],
        ["01"],
    ),
    "two negations": (example("an", A, NO_N, NO_M), [], ["0"]),
    "not_next before optional steps": (
        example("a", A, step("na", "not_next"), step("b", optional=True)),
        ["0"],
        [],
    ),
    "until ends greed": (
        example("abxubc", A, step("b", greedy=True, until="u", **MANY), C),
        ["015"],
        [],
    ),
    "optional greedy step after a negation": (
        example("abc", A, NO_N, step("b", greedy=True, optional=True, **MANY), C),
        ["012"],
        ["012", "02"],
    ),
    "greed, a negation and optional steps": (
        example("abc", A, step("b", greedy=True, **MANY), NO_N, step("c", optional=True)),
        ["01", "012"],
        ["012"],
    ),
    "held matches at the end": (
        Case(
            (Spec("a", "begin", "a"), Spec("b", "followed_by", "b", above="a")),
            None,
            ("to_next",),
            (Tick(0, 1, "a", 9, 0), Tick(0, 2, "a", 0, 1), Tick(0, 3, "b", 5, 2)),
        ),
        ["12"],
        [],
    ),
}


def test_each_documented_difference_is_real():
    def spelled(matches):
        return sorted("".join(str(seq) for _, seq in each) for each in matches)

    cases = [case for case, _, _ in DIFFERENCES.values()]
    seen = {
        name: (case, spelled(found(pattern_of(case), case)), spelled(answer.matches))
        for name, case, answer in zip(DIFFERENCES, cases, flink.answers(cases), strict=True)
    }
    assert seen == DIFFERENCES
