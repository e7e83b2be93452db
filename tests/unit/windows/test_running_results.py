"""Early results, sliding windows, `Deduplicate` and the statistics, against plain Python."""

import math
import statistics
from dataclasses import asdict, dataclass
from datetime import UTC, datetime, timedelta, timezone
from pathlib import Path
from random import Random

import msgspec
import pytest
from driving_for_tests import Run, in_halves

import activebroker as ab
from activebroker.core.errors import InvalidFilter
from activebroker.pickling.namespace import Namespace
from activebroker.state.format import dumps, loads
from activebroker.testing import Publish, run_filter
from activebroker.windows import (
    Aggregate,
    Collect,
    Count,
    CountDistinct,
    Deduplicate,
    First,
    Fold,
    Global,
    Hopping,
    Last,
    Max,
    Mean,
    Quantile,
    Session,
    Sliding,
    Stddev,
    Sum,
    Top,
    Tumbling,
)

SEEDS = range(6)
STORED = Path(__file__).with_name("stored") / "running-2.msgpack"


@dataclass(frozen=True)
class Sale:
    shop: str | None
    at: int
    cents: int | None
    ms: float
    n: int


def sales(random, count=None):
    at, found = -7, []
    for n in range(count or random.choice([5, 60, 150])):
        at += random.choice([0, 0, 1, 1, 2, 9])
        cents = random.choice([None, -40, 0, 3, 3, 250, random.randrange(1000)])
        found.append(
            Sale(random.choice(["a", "a", "b", None]), at, cents, 1e9 + random.random(), n)
        )
    return found


def present(rows):
    return [each.cents for each in rows if each.cents is not None]


def large(rows):
    return [each for each in rows if each.cents is not None and each.cents > 100]


def best(rows, sign):
    known = (each for each in rows if each.cents is not None)
    return [each.n for each in sorted(known, key=lambda each: sign * each.cents)[:3]]


def quantile(rows, q):
    values = sorted(present(rows))
    rank = max(math.ceil(q * len(values)) - 1, 0)
    return pytest.approx(values[rank], rel=0.0101) if values else None


def is_even(sale):
    return hash(sale["n"] if isinstance(sale, dict) else sale.n) % 2 == 0


class Contents(list):
    """Sales, which equal the same as objects and as dicts."""

    def __eq__(self, found):
        return list(map(asdict, self)) == [e if isinstance(e, dict) else asdict(e) for e in found]


MERGING = {
    "n": (Count(), len),
    "large": (Count(where="cents > 100"), lambda rows: len(large(rows))),
    "total": (Sum("cents", where="cents > 100"), lambda rows: sum(present(large(rows))) or None),
    "mean": (Mean("ms"), lambda rows: pytest.approx(statistics.fmean(e.ms for e in rows), 1e-14)),
    "most": (
        Max("n", where=is_even),
        lambda rows: max((e.n for e in rows if is_even(e)), default=None),
    ),
    "spread": (
        Stddev("ms"),
        lambda rows: pytest.approx(statistics.stdev(e.ms for e in rows)) if rows[1:] else None,
    ),
    "low": (Quantile("cents", 0.25), lambda rows: quantile(rows, 0.25)),
    "top": (Quantile("cents", 1), lambda rows: quantile(rows, 1)),
    "kinds": (CountDistinct("cents", exact=False), lambda rows: len({*present(rows)})),
}
ORDERED = MERGING | {
    "best": (Top(3, by="cents", field="n"), lambda rows: best(rows, -1)),
    "worst": (Top(3, by="cents", field="n", least=True), lambda rows: best(rows, 1)),
    "last": (
        Last("cents", where=is_even),
        lambda rows: [None, *(e.cents for e in rows if is_even(e))][-1],
    ),
    "first": (First("n"), lambda rows: rows[0].n),
    "all": (Collect("n", where="cents > 100"), lambda rows: [e.n for e in large(rows)]),
    "exact": (CountDistinct("cents"), lambda rows: len({*present(rows)})),
}
FOLDED = ORDERED | {
    "whole": (
        Top(2, by="ms", where=is_even),
        lambda rows: Contents(sorted(filter(is_even, rows), key=lambda each: -each.ms)[:2]),
    ),
    "fold": (
        Fold(0, max, field="n", where=is_even),
        lambda rows: max([0, *(e.n for e in rows if is_even(e))]),
    ),
}


def aggregate(window, own=ORDERED, **options):
    return Aggregate(window, key="shop", time="at", **{n: e[0] for n, e in own.items()}, **options)


def row_of(rows, own, **bounds):
    return {"shop": rows[0].shop, **bounds, **{name: each[1](rows) for name, each in own.items()}}


def events_of(rows, cls=Sale, suppliers=1):
    return [("", f"s{e.n % suppliers}", e if cls is Sale else asdict(e)) for e in rows]


def windows_of(window, rows):
    """By key and start: the events, and what gives the end after some of them."""
    found, sessions = {}, {}
    for row in rows:
        if isinstance(window, Session):
            start, last = sessions.get(row.shop, (0, -math.inf))
            sessions[row.shop] = (start := start if row.at <= last + window.gap else row.at), row.at
            starts = [start]
        elif isinstance(window, Global):
            starts = [None]
        else:
            hop = getattr(window, "hop", window.size)
            starts = [e for e in range(row.at - window.size + 1, row.at + 1) if e % hop == 0]
        for start in starts:
            found.setdefault((row.shop, start), []).append(row)
    return found


def with_early_results(window, rows, every, own):
    """With the time at which each is due."""
    for (_, start), inside in windows_of(window, rows).items():

        def bounds(some, start=start):
            if start is None:
                return {}
            is_session = isinstance(window, Session)
            return {
                "start": start,
                "end": some[-1].at + window.gap if is_session else start + window.size,
            }

        due = bounds(inside).get("end", math.inf) + isinstance(window, Session)
        for tick in sorted({(each.at // every + 1) * every for each in inside}):
            if tick < due:
                some = [each for each in inside if each.at < tick]
                yield (tick, 1), row_of(some, own, **bounds(some), final=False)
        yield (due, 0), row_of(inside, own, **bounds(inside), final=True)


def check_early(results, expected):
    expected = sorted(expected, key=lambda each: each[0])
    for shop in ("a", "b", None):
        found = [vars(each) for each in results if each.shop == shop]
        assert found == [row for _, row in expected if row["shop"] == shop]


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("window", [Tumbling(12), Hopping(12, 8), Session(5), Global()], ids=repr)
def test_early_results_have_the_events_before_their_tick(window, seed):
    rows, every = sales(random := Random(seed)), random.choice([1, 4, 5, 30])
    cls, own = ab.Json if seed % 3 == 1 else Sale, FOLDED if seed % 2 else ORDERED
    run = Run(aggregate(window, own, emit_every=every), cls).all(events_of(rows, cls), random)
    assert not (run.lost or run.reports)
    check_early(run.results, with_early_results(window, rows, every, own))


@pytest.mark.parametrize("seed", SEEDS[:3])
@pytest.mark.parametrize("window", [Tumbling(12), Hopping(12, 8), Global()], ids=repr)
def test_suppliers_compute_their_parts_of_early_results(window, seed):
    rows, own = sales(random := Random(seed)), MERGING | {"best": ORDERED["best"]}
    rows.sort(key=lambda each: (each.at, each.n % 3))
    whole = aggregate(window, own, emit_every=4, partial=True)
    run = in_halves(whole, Sale, events_of(rows, suppliers=3), random)
    check_early(run.results, with_early_results(window, rows, 4, own))


def sliding(window, rows, own):
    for row in rows:
        past = [each for each in rows[: row.n + 1] if each.shop == row.shop]
        if window.events:
            inside = past[-window.events :]
            yield row_of(inside, own, start=inside[0].at, end=row.at)
        elif window == Sliding(window.size, bounds="range"):
            inside = [e for e in rows if e.shop == row.shop and 0 <= row.at - e.at <= window.size]
            yield row_of(inside, own, start=row.at - window.size, end=row.at)
        else:
            inside = [each for each in past if each.at > row.at - window.size]
            yield row_of(inside, own, start=row.at - window.size, end=row.at)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    "window",
    [
        Sliding(1),
        Sliding(25),
        Sliding(events=4),
        Sliding(events=40),
        Sliding(2, bounds="range"),
        Sliding(140, bounds="range"),
    ],
    ids=repr,
)
def test_a_sliding_window_has_a_result_for_each_event(window, seed):
    rows, cls = sales(random := Random(seed)), ab.Json if seed % 3 == 1 else Sale
    run = Run(aggregate(window, FOLDED), cls).all(events_of(rows, cls), random)
    assert not (run.lost or run.reports)
    assert [*map(vars, run.results)] == [*sliding(window, rows, FOLDED)]
    assert run.results == Run(aggregate(window, FOLDED), cls).all(events_of(rows, cls)).results


@pytest.mark.parametrize("window", [Sliding(25), Sliding(events=4)], ids=repr)
def test_an_added_aggregate_waits_until_it_has_had_a_whole_sliding_window(window):
    rows, first = sales(Random(1), 120), {"n": MERGING["n"]}
    run = Run(aggregate(window, first), Sale)
    run.feed(events_of(rows[:50]))
    run.upgrade(aggregate(window, both := first | {"first": ORDERED["first"], "also": first["n"]}))
    found = [vars(each) for each in run.all(events_of(rows[50:]), Random(1)).results[50:]]
    expected = [*sliding(window, rows, both)][50:]
    assert found == [e if e["first"] >= 50 else e | {"first": None, "also": None} for e in expected]
    assert found[0]["first"] is None is not found[-1]["first"]


def test_a_bad_value_costs_a_sliding_window_only_its_event():
    rows = [{"at": at, "cents": cents} for at, cents in enumerate([1, "x", 2.5, None, 4])]
    found = run_filter(Aggregate(Sliding(events=2), time="at", sum=Sum("cents")), rows, ab.Json)
    assert ([e.sum for e in found.contents], [e.seq for e in found.errors]) == (
        [1, 3.5, 2.5, 4],
        [1],
    )


def firsts(rows, within):
    until = {}
    for row in rows:
        if row.shop is None or row.at >= until.get(row.shop, row.at):
            until[row.shop] = row.at + within
            yield row


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("cls", [Sale, ab.Json, object])
def test_deduplicate_forwards_the_first_within_a_time(cls, seed):
    rows, within = sales(random := Random(seed)), random.choice([1, 6, 1000])
    operator = Deduplicate(key="shop", time="at", within=within)
    run = Run(operator, cls).all(events_of(rows, cls), random)
    assert run.results == [each[2] for each in events_of([*firsts(rows, within)], cls)]


def test_deduplicate_forgets_keys_and_bounds_them():
    run = Run(Deduplicate(key="n", time="at", within=10, max_open=11), Sale)
    for at in range(0, 1000, 100):
        run.feed(events_of([Sale("a", n, 0, 0.0, n) for n in range(at, at + 100)]))
        assert (run.evaluation.keys(), run.lost) == (21, [])  # 10 stay for stragglers
    run.feed(events_of([Sale("a", 999, 0, 0.0, -1)]))
    assert "max_open" in str(run.lost[0][1])


def test_estimates_keep_their_stated_errors():
    random = Random(5)
    rows = [
        Sale("a", 0, random.randrange(10**9), random.lognormvariate(0, 4) - 1, n)
        for n in range(30_000)
    ]
    own = {f"q{n}": Quantile("ms", n / 100) for n in (0, 10, 50, 99)}
    whole = Aggregate(Global(), time="at", kinds=CountDistinct("cents", exact=False), **own)
    (found,) = Run(whole, Sale).all(events_of(rows)).results
    values = sorted(each.ms for each in rows)
    assert found.kinds == pytest.approx(len({*present(rows)}), rel=3 * 0.016)
    for name, each in own.items():
        assert vars(found)[name] == pytest.approx(
            values[max(round(each.q * 30_000) - 1, 0)], rel=0.0101
        )
    cut = Run(whole, Sale)
    for first in range(0, 30_000, 7_000):
        cut.feed(events_of(rows[::-1][first : first + 7_000]))
        cut.move()
    assert cut.all([]).results == [found]


def stored_cases():
    early = aggregate(Tumbling(40), emit_every=7)
    return {
        "early": early,
        "sliding": aggregate(Sliding(25)),
        "once": Deduplicate(key="shop", time="at", within=9),
    }


def halfway(operator):
    run, events = Run(operator, Sale), events_of(sales(Random(3), 60))
    run.feed(events[:33])
    return run, events[33:]


def write():
    with Namespace([Sale]).in_use(), STORED.open("xb") as file:
        states = {n: dumps(halfway(e)[0].evaluation.snapshot()) for n, e in stored_cases().items()}
        file.write(msgspec.msgpack.encode(states))


@pytest.mark.parametrize("name", ["early", "sliding", "once"])
def test_a_stored_state_continues(name):
    (resumed, rest), (wanted, _) = (halfway(stored_cases()[name]) for _ in range(2))
    resumed.evaluation = resumed.operator.evaluation(resumed.context)
    with Namespace([Sale]).in_use():
        resumed.evaluation.restore(loads(msgspec.msgpack.decode(STORED.read_bytes())[name]))
    assert resumed.evaluation.keys()
    # These sketches have no extremes to which an estimate could be limited.
    assert [*map(vars, resumed.all(rest).results)] == [
        vars(e) | {k: pytest.approx(v, rel=0.0101) for k in ("low", "top") if (v := vars(e).get(k))}
        for e in wanted.all(rest).results
    ]


@pytest.mark.parametrize("at", ["atlanta", ["atlanta", "dallas"]], ids=["one", "several"])
@pytest.mark.parametrize("name", ["early", "sliding", "once"])
def test_each_moves_and_is_upgraded_on_a_fabric(fabric, name, at):
    rows, channel = sales(Random(2), 150), fabric.channel("sales", Sale)
    made = channel.derive(stored_cases()[name], at=at)
    with made.subscribe(timeout=20) as results, channel.supplier() as shop:
        for first, step in (
            (0, lambda: made.move("dallas")),
            (50, lambda: made.upgrade(stored_cases()[name])),
        ):
            shop.publish_batch(rows[first : first + 50])
            shop.flush()
            step()
        assert made.state("a") or name == "once"
        shop.publish_batch(rows[100:])
        channel.close()
        found = [asdict(each.content) for each in results]
    assert found == [*map(asdict, run_filter(stored_cases()[name], rows).contents)]


def test_a_table_takes_updates_and_a_window_takes_final_results(fabric):
    rows, channel = sales(Random(4), 150), fabric.channel("sales", Sale)
    totals = channel.derive(Aggregate(Tumbling(20), key="shop", time="at", emit_every=3, n=Count()))
    running = channel.derive(
        Aggregate(Global(), time="at", emit_every=1, n=Count(), zero=Count("cents"))
    )
    below = totals.derive(Aggregate(Global(), time="start", all=Sum("n")))
    with below.subscribe(timeout=20) as results, running.subscribe(timeout=20) as updates:
        with channel.supplier() as shop:
            shop.publish_batch([*rows, Sale("a", rows[-1].at + 1, 0, 0.0, 0)])
            assert any(each.content.n == 150 for each in updates)  # before anything ends
        channel.close()
        assert [each.content.all for each in results] == [151]


def test_timestamps_and_the_time_of_publication():
    @dataclass(frozen=True)
    class Stamped:
        at: datetime
        id: int

    noon = datetime(2026, 1, 2, 12)
    rows = [Stamped(noon + timedelta(seconds=40 * n), n // 2) for n in range(4)]
    minute = timedelta(minutes=1)
    running = Aggregate(Global(), time="at", emit_every=minute, newest=Top(1, by="at"))
    assert [(e.final, e.newest) for e in run_filter(running, rows).contents] == [
        (False, rows[1:2]),
        (False, rows[2:3]),
        (False, rows[3:]),
        (True, rows[3:]),
    ]
    recent = run_filter(Aggregate(Sliding(minute), time="at", n=Count()), rows).contents
    assert [(e.end - e.start, e.n) for e in recent] == [(minute, 1), *[(minute, 2)] * 3]
    assert run_filter(Deduplicate(key="id", within=minute), rows).contents == rows[::2]
    last = run_filter(Aggregate(Sliding(events=3), n=Count()), rows).contents[-1]
    assert (last.n, last.end.tzinfo.utcoffset(None)) == (3, UTC.utcoffset(None))


def only(function, values):
    rows = [{"at": 0, "v": each} for each in values]
    run = run_filter(Aggregate(Global(), time="at", r=function), rows, object)
    assert not run.errors
    return run.contents[0].r


def test_statistics_of_unusual_values():
    assert only(Quantile("v", 0.99), [10] * 9 + [5000]) == pytest.approx(5000, rel=0.01)
    assert only(Quantile("v", 0.5), [1.0, 1.79e308, math.inf]) > 1e308
    assert only(Quantile("v", 0), [1.0, -math.inf]) == -math.inf
    assert math.isnan(only(Quantile("v", 1), [math.inf, math.nan]))
    assert only(Stddev("v"), [17 * 10**17 + n for n in range(3)]) == 1.0
    noon = datetime(2026, 1, 2, 12, tzinfo=UTC)
    same = [(1, 2), (1.0, 2), noon, noon.astimezone(timezone(timedelta(hours=1)))]
    assert only(CountDistinct("v", exact=False), same) == 2
    times = ["2026-01-01T02:00:00+05:00", "2026-01-01T00:00:00Z"]
    assert only(Top(1, by="v", field="v"), times) == times[1:]


def test_a_misspelt_field_in_an_aggregates_predicate_is_reported():
    counts = Aggregate(Global(), time="at", n=Count(where="stauts = 500"))
    (error,) = run_filter(counts, [{"at": 0, "status": 500}], ab.Json).errors
    assert "stauts" in error.error


@pytest.mark.parametrize("time", [None, "at"])
def test_a_key_with_none_in_it_is_no_duplicate(time):
    rows = [Sale("a", 0, None, 0.0, n) for n in range(2)]
    once = Deduplicate(key=("shop", "cents"), time=time, within=9)
    assert run_filter(once, rows).contents == rows


@pytest.mark.parametrize("at", ["atlanta", ["atlanta", "dallas"]], ids=["one", "several"])
@pytest.mark.parametrize("key", ["n", lambda sale: sale.n], ids=["field", "function"])
def test_deduplicate_without_a_time_waits_for_nobody_and_keeps_the_suppliers(fabric, key, at):
    channel = fabric.channel("sales", Sale)
    once = channel.derive(Deduplicate(key=key, within=600), name="once", at=at)
    with once.subscribe(timeout=20) as events, channel.supplier("a") as a:
        with channel.supplier("b") as b:
            a.publish(Sale("a", 50, 0, 0.0, 1))
            assert next(iter(events)).supplier == "a"
            once.move("dallas")
            once.upgrade(Deduplicate(key=key, within=900))
            b.publish_batch([Sale("b", 1, 0, 0.0, n) for n in (1, 2, 2, 3)])
        channel.close()
        assert [(e.supplier, e.content.n) for e in events] == [("b", 2), ("b", 3)]


def test_deduplicate_remembers_the_keys_of_a_backlog():
    def at(hours, n, supplier):
        return Publish(Sale("a", 0, 0, 0.0, n), supplier=supplier, time=hours * 3600 * 10**9)

    given = [at(9, 0, "live"), at(1, 1, "old"), at(1, 1, "old"), at(3, 1, "old")]
    run = run_filter(Deduplicate(key="n", within=3600), given, Sale)
    assert ([each.n for each in run.contents], run.errors) == ([0, 1, 1], [])


def test_running_totals_have_a_name_an_upgrade_and_a_state(fabric):
    def totals(**more):
        return Aggregate(Global(), key="shop", time="at", emit_every=5, n=Count(), **more)

    channel = fabric.channel("sales", Sale)
    made = channel.derive(totals(), name="totals", keep=True, at="atlanta")
    with made.subscribe(timeout=20) as results, channel.supplier() as shop:
        shop.publish_batch([Sale("a", 0, 0, 0.0, 0), Sale("b", 9, 0, 0.0, 0)])
        assert next(iter(results)).content.n == 1
        made.upgrade(totals(most=Max("n")))
        assert made.state("a") == [{"shop": "a", "final": False, "n": 1, "most": None}]


def test_a_window_below_early_hopping_windows_needs_a_lateness(fabric):
    channel = fabric.channel("sales", Sale)
    early = channel.derive(Aggregate(Hopping(20, 10), time="at", emit_every=5, n=Count()))
    with pytest.raises(InvalidFilter, match="lateness"):
        early.derive(Aggregate(Global(), time="start", n=Count()))
    below = early.derive(Aggregate(Global(), time="end", lateness=20, n=Count()))
    with below.subscribe(timeout=20) as results, channel.supplier() as shop:
        shop.publish_batch([Sale("a", at, 0, 0.0, 0) for at in (1, 12, 25)])
        channel.close()
        assert [each.content.n for each in results] == [4]


def test_names_of_new_options_stay_free_for_users():
    @dataclass(frozen=True, repr=False)
    class Located(Count):
        where: str = "here"

    own = {"emit_every": Count(), "final": Located(), "where": Count()}
    (found,) = run_filter(Aggregate(Tumbling(10**6), time="n", **own), sales(Random(0), 5)).contents
    assert (found.emit_every, found.final, found.where) == (5, 5, 5)
    assert vars(Count()) == {"field": None}  # so a stored filter has its digest


@pytest.mark.parametrize(
    ("make", "remedy"),
    [
        (lambda: Sliding(), "Sliding\\(600\\)"),
        (lambda: Aggregate(Sliding(5), emit_every=1), "leave out"),
        (lambda: Aggregate(Global(), partial=True), "needs emit_every"),
        (lambda: Aggregate(Tumbling(10), emit_every=3, partial=True), "must divide"),
        (lambda: Quantile("ms", 99), "0.99"),
        (lambda: Top(0, by="ms"), "Top\\(10"),
        (lambda: Count(where="cents >"), "no predicate"),
        (lambda: Deduplicate(key="n", within=1, lateness=2), "leave out lateness"),
        (lambda: Deduplicate(key=None, within=1), "needs a key"),
        (lambda: run_filter(Aggregate(Global(), s=Stddev("shop")), [], Sale), "needs numbers"),
    ],
)
def test_mistakes_are_refused_with_their_remedy(make, remedy):
    with pytest.raises(InvalidFilter, match=remedy):
        make()
