"""Windows and joins equal their definitions, however the stream is cut and moved."""

from dataclasses import asdict, astuple, dataclass
from fractions import Fraction
from itertools import product
from random import Random

import pytest
from driving_for_tests import Run, in_halves

from activebroker import Json
from activebroker.windows import (
    Aggregate,
    Collect,
    Count,
    CountDistinct,
    First,
    Fold,
    Hopping,
    IntervalJoin,
    Last,
    Max,
    Mean,
    Min,
    Session,
    Sum,
    Tumbling,
)

SEEDS = [*range(1, 7), *(pytest.param(n, marks=pytest.mark.slow) for n in range(7, 200))]


@dataclass(frozen=True)
class Reading:
    at: int
    clock: float
    site: str | None
    line: int
    level: int | None
    value: float
    note: str | None


def readings(random, exact=True):
    """With `exact`, the floats add up the same in any order."""
    at, events = random.randrange(-50, 50), []
    steps = random.choice([(0, 0, 0, 1), (0, 1, 2), (0, 1, 3, 9), (0, 0, 1, 40)])
    for _ in range(random.choice([1, 20, 130])):
        at += random.choice(steps)
        site, note = random.choice(["a", "b", "ü", None]), random.choice(["x", "yy", "", None])
        level = random.choice([None, 1, 2, -7, 2**40, -(2**55)])
        value = random.randrange(-99, 99) / 8 if exact else random.uniform(-1, 1) * 10 ** (at % 9)
        reading = Reading(at, at / 10, site, random.randrange(3), level, value, note)
        events.append(("", random.choice("pqr"), reading))
    return sorted(events, key=lambda each: (each[2].at, each[1]))


def present(rows, field):
    return [value for each in rows if (value := getattr(each, field)) is not None]


def digits(total, value):
    return (total * 31 + value) % 1000


DEFINITIONS = {
    "n": (Count(), len),
    "levels": (Count("level"), lambda rows: len(present(rows, "level"))),
    "total": (Sum("level"), lambda r: sum(present(r, "level")) if present(r, "level") else None),
    "mass": (Sum("value"), lambda rows: sum(present(rows, "value"))),
    "mean": (Mean("value"), lambda rows: sum(present(rows, "value")) / len(rows)),
    "low": (Min("level"), lambda rows: min(present(rows, "level"), default=None)),
    "high": (Max("value"), lambda rows: max(present(rows, "value"))),
    "word": (Max("note"), lambda rows: max(present(rows, "note"), default=None)),
    "first": (First("note"), lambda rows: rows[0].note),
    "last": (Last("level"), lambda rows: rows[-1].level),
    "early": (First("level", skip_none=True), lambda r: [*present(r, "level"), None][0]),
    "recent": (Last("note", skip_none=True), lambda r: [None, *present(r, "note")][-1]),
    "kinds": (CountDistinct("note"), lambda rows: len(set(present(rows, "note")))),
    "notes": (Collect("note"), lambda rows: present(rows, "note")),
    "two": (Collect("level", limit=2), lambda rows: present(rows, "level")[:2]),
}
FOLDS = {
    "lines": (
        Fold(
            list,
            lambda a, v: a.append(v) or a,
            field="line",
            merge=lambda a, b: a.extend(b) or a,
            result=sorted,
        ),
        lambda rows: sorted(present(rows, "line")),
    ),
    "code": (
        Fold(0, digits, field="line"),
        lambda rows: sum(e.line * 31**i for i, e in enumerate(reversed(rows))) % 1000,
    ),
}
UNMERGEABLE = "notes", "two", "code"


def drawn(random, partial=False):
    """An aggregate, and the function that says what it makes of some contents."""
    time, unit = random.choice([("at", 1), ("clock", 10)])
    size, offset = random.randint(1, 12), random.randint(-3, 3)
    hop = random.choice([size, random.randint(1, size)])
    spans = [each if unit == 1 else each / unit for each in (size, hop, offset)]
    sessions = random.random() < 0.35
    if sessions:  # the end of a session is a sum of floats, which the oracle does not round
        time, unit, window = "at", 1, Session(size)
    elif size == hop:
        window = Tumbling(spans[0], offset=spans[2])
    else:
        window = Hopping(*spans[:2], offset=spans[2])
    key = random.choice([(), ("site",), ("line",), ("site", "line")])
    chosen = DEFINITIONS | (FOLDS if random.random() < 0.3 else {})
    chosen = {name: each for name, each in chosen.items() if not partial or name not in UNMERGEABLE}
    where = random.choice([None, None, "line > 0", lambda r: r.line > 0, lambda r: hash(r.line)])
    aggregates = {name: each[0] for name, each in chosen.items()}
    aggregate = Aggregate(window, key=key, time=time, where=where, partial=partial, **aggregates)

    def expected(contents):
        windows = {}
        for each in contents if where is None else [c for c in contents if c.line]:
            own = tuple(getattr(each, name) for name in key)
            starts = [s for s in range(each.at - size + 1, each.at + 1) if (s - offset) % hop == 0]
            if sessions:
                near = (
                    s for (k, s), r in windows.items() if k == own and r[-1].at + size >= each.at
                )
                starts = [next(near, each.at)]
            for start in starts:
                windows.setdefault((own, start), []).append(each)
        results = [
            (
                *own,
                start / unit,
                ((rows[-1].at if sessions else start) + size) / unit,
                *(define(rows) for _, define in chosen.values()),
            )
            for (own, start), rows in windows.items()
        ]
        return sorted(results, key=lambda each: each[len(key) + 1])

    return aggregate, expected


@pytest.mark.parametrize("seed", SEEDS)
def test_windows_equal_their_definition_in_the_order_of_their_ends(seed):
    random = Random(seed)
    (aggregate, expected), events = drawn(random), readings(random)
    found = Run(aggregate, Reading).all(events, random)
    assert list(map(astuple, found.results)) == expected([each[2] for each in events])
    assert not found.lost and not found.reports


@pytest.mark.parametrize("seed", SEEDS)
def test_partial_results_merge_into_the_same_windows(seed):
    random = Random(seed)
    (aggregate, expected), events = drawn(random, partial=True), readings(random)
    found = in_halves(aggregate, Reading, events, random)
    assert unordered(map(astuple, found.results)) == unordered(expected([e[2] for e in events]))
    assert not found.lost and not found.reports
    for name, whole in in_halves(aggregate, Reading, events).parts.items():
        marks = [[(e.mark, e.at, e.until) for e in p.results] for p in (whole, found.parts[name])]
        assert marks[0] == marks[1] and whole.ranks == found.parts[name].ranks


def unordered(rows):
    def numbers_alike(value):
        return Fraction(value) if isinstance(value, int | float) else value

    return sorted(repr(list(map(numbers_alike, row))) for row in rows)


@pytest.mark.parametrize("seed", SEEDS[::3])
@pytest.mark.parametrize("partial", [False, True])
@pytest.mark.parametrize("cls", [Json, object])
def test_untyped_events_give_the_same_windows(cls, partial, seed):
    random = Random(seed)
    (aggregate, expected), events = drawn(random, partial), readings(random)
    wanted = expected([each[2] for each in events])
    if cls is Json:
        events = [("", supplier, asdict(each)) for _, supplier, each in events]
        if callable(aggregate.where):
            aggregate.where = lambda r: r["line"] > 0
    found = (
        in_halves(aggregate, cls, events, random)
        if partial
        else Run(aggregate, cls).all(events, random)
    )
    assert unordered(vars(each).values() for each in found.results) == unordered(wanted)


@pytest.mark.parametrize("seed", SEEDS[::2])
def test_rounding_and_the_limit_do_not_depend_on_batches(seed):
    random = Random(seed)
    (aggregate, _), events = drawn(random), readings(random, exact=False)
    aggregate.max_open = random.choice([2, 9, 40, 10**6])
    whole, cut = Run(aggregate, Reading).all(events), Run(aggregate, Reading).all(events, random)
    assert (whole.results, whole.ranks) == (cut.results, cut.ranks)
    assert [number for number, _ in whole.lost] == [number for number, _ in cut.lost]


@pytest.mark.parametrize("seed", SEEDS[::2])
def test_an_event_on_which_a_fold_raises_leaves_no_trace(seed):
    random = Random(seed)
    (aggregate, expected), events = drawn(random), readings(random)
    picky = Fold(0, lambda a, r: a + 0 // (r.level != 2))
    aggregate.aggregates = {"picky": picky, **aggregate.aggregates}  # before one that mutates
    found = Run(aggregate, Reading).all(events, random)
    good = [each for _, _, each in events if each.level != 2]
    others = [tuple(v for k, v in vars(e).items() if k != "picky") for e in found.results]
    assert others == expected(good)
    counts = [e.level == 2 and (aggregate.where is None or e.line > 0) for _, _, e in events]
    assert [number for number, _ in found.lost] == [i for i, bad in enumerate(counts) if bad]


@pytest.mark.parametrize("seed", SEEDS[::2])
def test_a_join_has_the_pairs_of_its_definition(seed):
    random = Random(seed)
    events = [(random.choice("lr"), supplier, each) for _, supplier, each in readings(random)]
    low, how = random.randint(-6, 4), random.choice(["inner", "left", "right", "full"])
    high = low + random.randint(0, 6)
    join = IntervalJoin(key="site", time="at", between=(low, high), how=how)
    lefts, rights = ([e for parent, _, e in events if parent == side] for side in "lr")

    def fits(left, right):
        return (
            left.site is not None and left.site == right.site and low <= right.at - left.at <= high
        )

    wanted = [(a.site, max(a.at, b.at), a, b) for a, b in product(lefts, rights) if fits(a, b)]
    for a in lefts if how in ("left", "full") else ():
        wanted += [(a.site, a.at + max(high, 0), a, None)] * (not any(fits(a, b) for b in rights))
    for b in rights if how in ("right", "full") else ():
        wanted += [(b.site, b.at + max(-low, 0), None, b)] * (not any(fits(a, b) for a in lefts))
    found = Run(join, {"l": Reading, "r": Reading}).all(events, random)
    assert unordered(vars(each).values() for each in found.results) == unordered(wanted)
    assert found.results == Run(join, {"l": Reading, "r": Reading}).all(events).results
    times = [each.time for each in found.results]
    assert times == sorted(times) and not found.lost
