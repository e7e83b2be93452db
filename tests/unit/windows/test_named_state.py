"""Aggregates come and go while windows are open, and checkpoints cost by what has changed."""

import copy
from dataclasses import replace
from itertools import pairwise
from random import Random

import pytest
from block_store_for_tests import BlockStore
from driving_for_tests import Run, type_of
from test_windows_by_oracle import DEFINITIONS, FOLDS, SEEDS, UNMERGEABLE, Reading, readings

from activebroker.core.errors import PayloadRefused
from activebroker.windows import (
    Aggregate,
    Count,
    Fold,
    Hopping,
    IntervalJoin,
    Max,
    Min,
    Session,
    Sum,
    Tumbling,
)

KNOWN = DEFINITIONS | FOLDS
WINDOWS = Tumbling(7), Hopping(9, 3), Hopping(8, 3), Session(3)


def versions(random, window, partial=False):
    """Aggregates without end. Each has those of the first, and others, in any order."""
    names = [name for name in KNOWN if not partial or name not in UNMERGEABLE]
    first = chosen = random.sample(names, random.randrange(3))
    while True:
        own = {name: KNOWN[name][0] for name in random.sample(chosen, len(chosen))}
        yield Aggregate(window, key="site", time="at", partial=partial, **own)
        chosen = [name for name in names if name in first or random.random() < 0.5]


def pieces(random, events):
    cuts = [at for at in range(1, len(events)) if random.random() < 0.25]
    return [events[start:stop] for start, stop in pairwise([0, *cuts, len(events)])]


def rows_of(result, events):
    """The contents in a result's window, by their numbers."""
    numbered = enumerate(content for _, _, content in events)
    return {
        n: e for n, e in numbered if e.site == result.site and result.start <= e.at < result.end
    }


def bounds(run):
    return sorted((e.start, e.end, repr(e.site)) for e in run.results)


@pytest.mark.parametrize("seed", SEEDS)
def test_an_aggregate_is_none_exactly_in_the_windows_that_were_open(seed):
    random = Random(seed)
    coming, events = versions(random, WINDOWS[seed % 4]), readings(random)
    run = Run(first := next(coming), random.choice([Reading, Reading, object]))
    since, eras = dict.fromkeys(first.aggregates, 0), []  # for each result, the `since` of its time
    for piece in pieces(random, events):
        run.feed(piece, columns=random.random() < 0.5)
        eras += [since] * (len(run.results) - len(eras))
        run.disturb(random)
        if random.random() < 0.2:
            run.upgrade(next(coming))
            since = {name: since.get(name, run.count) for name in run.operator.aggregates}
    eras += [since] * (len(run.all([]).results) - len(eras))
    for result, era in zip(run.results, eras, strict=True):
        rows = rows_of(result, events)
        assert dict(list(vars(result).items())[3:]) == {
            name: KNOWN[name][1](list(rows.values())) if added <= min(rows) else None
            for name, added in era.items()
        }
    assert bounds(run) == bounds(Run(first, Reading).all(events))
    assert not run.lost and not run.reports


@pytest.mark.parametrize("seed", SEEDS)
def test_partial_results_under_way_never_give_a_part_of_a_value(seed):
    """Each supplier, and the merging filter, takes the upgrades at times of its own."""
    random = Random(seed)
    coming, events = versions(random, WINDOWS[seed % 4], partial=True), readings(random)
    wholes = [next(coming) for _ in range(4)]
    halves = [each.halves(type_of(Reading)) for each in wholes]
    sent, classes, times = [], {}, []

    def through(run, own, upgrade, convert=lambda content: content):
        for piece in [*pieces(random, own), None]:
            if piece:
                run.feed([("", name, convert(each)) for _, name, each in piece], columns=seed % 2)
                run.disturb(random)
                time = piece[-1][2].at
            while run.upgrades < 3 and (piece is None or random.random() < 0.4):
                upgrade(run, run.upgrades + 1)
                times.append(time)
        return run.all([]).results

    def upgrade_supplier(run, number):
        classes[number - 1] = run.output.cls
        run.upgrade(halves[number][0])
        classes[number] = run.output.cls

    def as_read(content):
        type_ = final.inputs[""]
        return type_.cls(**{k: v for k, v in vars(content).items() if k in type_.field_names})

    for name in sorted({each[1] for each in events}):
        own = [each for each in events if each[1] == name]
        sent += [("", name, e) for e in through(Run(halves[0][0], Reading), own, upgrade_supplier)]
    sent.sort(key=lambda each: each[2].at)
    final = Run(halves[0][1], classes[0])
    for result in through(
        final, sent, lambda run, n: run.upgrade(halves[n][1], classes[n]), as_read
    ):
        rows = list(rows_of(result, events).values())
        for name, value in list(vars(result).items())[3:]:
            if value is not None or name in wholes[0].aggregates or result.start > max(times):
                assert value == KNOWN[name][1](rows)
    assert bounds(final) == bounds(Run(wholes[0], Reading).all(events))
    assert not final.lost and not final.reports


def lines(numbers, at=0, parent=""):
    return [(parent, "s", Reading(at, 0.0, None, line, 1, 1.0, None)) for line in numbers]


def by_line(window=WINDOWS[0], **aggregates):
    return Run(Aggregate(window, key="line", time="at", **aggregates), Reading)


@pytest.mark.slow
@pytest.mark.parametrize("window", WINDOWS)
def test_a_checkpoint_costs_by_the_windows_that_changed(window):
    run, store = by_line(window, n=Count(), total=Sum("level")), BlockStore(16_384)
    run.feed(lines(range(10_000)))
    whole = store.save(run.evaluation)
    for _ in ("as it runs", "after a recovery"):
        run.feed(lines(range(0, 10_000, 100)))
        assert store.save(run.evaluation) < whole / 50
        run.evaluation = store.load(run.blank())


def test_a_checkpoint_of_a_join_costs_by_the_events_that_changed():
    join = IntervalJoin(key="line", time="at", between=(0, 9), how="left")
    run, store = Run(join, {"l": Reading, "r": Reading}), BlockStore(4096)
    run.feed(lines(range(3000), parent="l"))
    whole = store.save(run.evaluation)
    run.evaluation = store.load(run.blank())
    run.feed(lines([5, 1500, 2900], parent="r"))
    assert store.save(run.evaluation) < whole / 10


@pytest.mark.parametrize("changes", [1, 100, 200])
def test_outdated_rows_and_small_blocks_do_not_pile_up(changes):
    run, store, random = by_line(n=Count()), BlockStore(4096), Random(1)
    run.scratch.block_bytes = 4096
    run.feed(lines(range(2000)))
    whole, blocks = store.save(run.evaluation), len(store.blocks)
    for _ in range(80):
        run.feed(lines(random.sample(range(2000), changes)))
        store.save(run.evaluation)
        assert sum(map(len, store.blocks.values())) < 2.5 * whole and len(store.blocks) < 4 * blocks


def test_a_small_state_needs_no_block():
    run, store = by_line(n=Count()), BlockStore()
    run.feed(lines(range(10)))
    assert store.save(run.evaluation) < 1000 and not store.blocks


def test_a_failed_checkpoint_loses_no_change_and_a_failed_step_makes_none():
    def step(seen, reading):
        seen[:] = [(each for each in ()) if reading.note else reading.at]  # pickle refuses that
        return seen if reading.at < 2 else 1 / 0

    run, store = by_line(seen=Fold(list, step)), BlockStore(100)
    run.feed(lines(range(3)))
    store.save(run.evaluation)
    run.feed([*lines([0], at=1), ("", "s", replace(lines([1], at=1)[0][2], note="generator"))])
    with pytest.raises(TypeError, match="generator"):
        store.save(run.evaluation)
    for line in (1, 2):
        run.feed(lines([line], at=line))
        store.save(run.evaluation)
    run.evaluation = store.load(run.blank())
    assert [each.seen for each in run.all([]).results] == [[1], [1], [0]]


def test_a_state_continues_only_with_its_layout():
    (run := by_line(x=Max("level"))).feed(lines([0]))
    state = run.evaluation.snapshot()
    for other in by_line(x=Min("level")), by_line(x=Max("at")), by_line(Session(7), x=Max("level")):
        with pytest.raises(PayloadRefused, match="was stored as"):
            other.evaluation.restore(state)
    (renamed := by_line(y=Max("level"))).evaluation.restore(copy.deepcopy(state))  # as on Spark
    assert [each.y for each in renamed.all([]).results] == [1]
