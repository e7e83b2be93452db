"""An event counts in those of its windows that its supplier's watermark has not closed."""

from dataclasses import asdict, dataclass
from pathlib import Path
from random import Random

import numpy as np
import pytest
from block_store_for_tests import BlockStore
from brokers_for_tests import until
from driving_for_tests import Run

import activebroker as ab
from activebroker.events import Event, build_batch
from activebroker.filters.event_time.ordered import Ordered
from activebroker.state.format import loads
from activebroker.testing import Publish, check_snapshots, run_filter
from activebroker.windows import (
    Aggregate,
    Collect,
    Count,
    Deduplicate,
    First,
    Fold,
    Global,
    Hopping,
    Last,
    Session,
    Sliding,
    Sum,
    Top,
    Tumbling,
)

SHAPES = [Tumbling(12), Hopping(12, 4), Hopping(10, 4), Session(3), Global()]


@dataclass(frozen=True)
class Sale:
    at: int
    shop: int = 0
    id: int = 0
    rank: int = 0


def counts(window, times, **options):
    found = run_filter(Aggregate(window, time="at", n=Count(), **options), map(Sale, times))
    return [tuple(vars(e).values()) for e in found.contents], [times[e.seq] for e in found.errors]


@pytest.mark.fast
@pytest.mark.parametrize(
    ("window", "times", "results", "late"),
    [
        (Tumbling(10), [5, 1, 10, 9], [(0, 10, 2), (10, 20, 1)], [9]),
        (Hopping(10, 5), [10, 9, 4], [(5, 15, 2), (10, 20, 1)], [9, 4]),
        (Hopping(10, 5), [14, 10], [(5, 15, 2), (10, 20, 2)], []),
        (Hopping(10, 4), [10, 9], [(4, 14, 2), (8, 18, 2)], [9]),
        (Hopping(10, 5, zone="Asia/Tokyo"), [10, 9, 4], [(5, 15, 2), (10, 20, 1)], [9, 4]),
        (Tumbling(months=1), [10**6, 5, -1], [(0, 31 * 86400, 2)], [-1]),
        (Global(), [1000, -5], [(2,)], []),
        (Session(3), [10, 12, 7, 4, 0], [(4, 15, 4)], [0]),
        (Session(3), [0, 5, 2], [(0, 3, 1), (2, 8, 2)], []),
        (Sliding(10), [5, 4], [(-5, 5, 1)], [4]),
    ],
)
def test_an_event_counts_in_its_open_windows(window, times, results, late):
    assert counts(window, times) == counts(window, times, late="window") == (results, late)
    behind = [at for n, at in enumerate(times) if at < max(times[: n + 1])]
    assert counts(window, times, late="event")[1] == behind


def test_the_next_early_result_has_a_straggler_and_a_moved_start_is_reported():
    assert counts(Global(), [1, 12, 2], emit_every=10)[0] == [(False, 1), (False, 3), (True, 3)]
    sessions = Aggregate(Session(5), time="at", emit_every=10, n=Count())
    found = run_filter(sessions, map(Sale, [8, 7, 11, 9, 6]))
    assert [(e.start, e.final, e.n) for e in found.contents] == [(7, False, 2), (6, True, 5)]
    assert ["from 7 to 6" in each.error for each in found.errors] == [True]


def test_another_rule_is_refused():
    with pytest.raises(ab.errors.InvalidFilter, match='late is "window" or "event"'):
        Aggregate(Global(), late="default")


def by_definition(window, streams, lateness):
    """The windows by key and start, each with its events in time order; and the late events."""
    placed, windows, sessions, late = [], {}, {}, 0
    for name, sales in streams.items():
        for seq, sale in enumerate(sales):
            watermark = max(each.at for each in sales[: seq + 1]) - lateness
            placed.append((max(sale.at, watermark), name, seq, sale))
    for place, *_, sale in sorted(placed):
        starts = [None]
        if isinstance(window, Session):
            start, end = sessions.get(sale.shop, (0, -999))
            starts = [sale.at] * (sale.at + window.gap >= (start if end >= place else place))
            if starts and end >= place:
                starts = [min(start, sale.at)]
            if starts:
                sessions[sale.shop] = starts[0], max(end, sale.at + window.gap)
                starts = [sessions[sale.shop]]
                joined = windows.pop((sale.shop, (start, end))) if end >= place else []
                windows[sale.shop, starts[0]] = joined
        elif not isinstance(window, Global):
            size, hop = window.size, getattr(window, "hop", window.size)
            starts = [(s, s + size) for s in range(place - size + 1, sale.at + 1) if s % hop == 0]
            missed = any(s % hop == 0 for s in range(sale.at - size + 1, place - size + 1))
            late += bool(starts and missed and sale.shop)
        late += not starts
        for bounds in starts if sale.shop else ():
            windows.setdefault((sale.shop, bounds), []).append(sale)
        late -= not (starts or sale.shop)
    return {k: sorted(v, key=lambda e: (e.at, e.id)) for k, v in windows.items() if v}, late


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(100))
@pytest.mark.parametrize("mode", ["plain", "partial", "key groups"])
def test_results_equal_the_definition_in_any_batches(mode, seed):
    random, window = Random(seed), SHAPES[seed % len(SHAPES)]
    lateness, cls = random.choice([0, 2]), random.choice([Sale, ab.Json])
    count, pace = random.choice([(40, 1), (40, 1), (400, 8)])
    streams = {
        name: [
            Sale(n // pace - random.choice([0, 0, 1, 3, 7, 15]), random.randrange(4), first + n)
            for n in range(count)
        ]
        for name, first in (("east", 0), ("west", 1000))
    }
    aggregates = {
        "total": (Sum("id"), sum),
        "first": (First("id"), lambda ids: ids[0]),
        "last": (Last("id", where="id >= 0"), lambda ids: ids[-1]),
    }
    if mode != "partial":
        aggregates |= {
            "all": (Collect("id"), list),
            "two": (Collect("id", limit=2), lambda e: e[:2]),
        }
    if random.random() < 0.3:
        aggregates["n"] = Fold(0, lambda n, _: n + 1, merge=lambda a, b: a + b), len
    is_early = window == Global() or (not isinstance(window, Session) and random.random() < 0.3)
    aggregate = Aggregate(
        window,
        key="shop",
        time="at",
        lateness=lateness,
        where="shop > 0",
        suppliers=list(streams),
        partial=mode == "partial",
        **{"emit_every": 2} if is_early else {},
        **{name: function for name, (function, _) in aggregates.items()},
        top=Top(2, by="rank", field="at"),
    )
    with ab.Fabric(["a", "b"] * (mode == "key groups")) as fabric:
        sales, place = fabric.channel("sales", cls), {}
        if mode == "key groups":
            place = {"at": ["a", "b"]}
        derived = sales.derive(aggregate, **place)
        with derived.subscribe() as results:
            for name, own in random.sample(list(streams.items()), 2):
                size = random.choice([count // 13, count])
                own = own if cls is Sale else list(map(asdict, own))
                with sales.supplier(name) as supplier:
                    for start in range(0, count, size):
                        supplier.publish_batch(own[start : start + size])
                        supplier.flush()
            sales.close()
            found = [each.content for each in results]
        errors = list(derived.errors)
    if is_early and count < 100:  # one event at a time
        convert = asdict if cls is ab.Json else lambda sale: sale
        steps = [Publish(convert(e), supplier=n) for n, own in streams.items() for e in own]
        singly = run_filter(aggregate, steps, cls).contents
        assert sorted(map(repr, found)) == sorted(map(repr, singly))
    found = [each for each in found if getattr(each, "final", True)]
    windows, late = by_definition(window, streams, lateness)
    assert len(found) == len(windows)
    for result in found:
        own = windows[result.shop, None if window == Global() else (result.start, result.end)]
        assert result.top == [each.at for each in own[:2]]
        for name, (_, define) in aggregates.items():
            assert getattr(result, name) == define([each.id for each in own]), name
    assert all("would have kept it" in each.error for each in errors)
    assert len(errors) == late or (mode == "partial" and len(errors) > late)


PLACES = {"plain": {}, "partial": {}, "key groups": {"at": ["a", "b"]}}


@pytest.fixture
def fabric():
    with ab.Fabric(["a", "b"]) as made:
        yield made


@pytest.mark.slow
@pytest.mark.parametrize("mode", PLACES)
@pytest.mark.parametrize("fails", ["above", "itself", "by the rule"])
def test_a_replayed_letter_counts_while_its_window_is_open(fabric, mode, fails):
    def window(bad=None, **options):
        n = Fold(0, lambda n, sale: n + 1 // (sale.id != bad), merge=lambda a, b: a + b)
        options |= {"key": "shop", "time": "at", "partial": mode == "partial"}
        return Aggregate(Tumbling(10), n=n, first=First("at"), **options)

    times, parent = [1, 2, 11, 12, 13, 14], (sales := fabric.channel("sales", Sale))
    first = window(1 if fails == "itself" else None)
    if fails == "above":
        parent = sales.derive(lambda sale: hash(1 // (sale.id != 1)) > 0, at="a")
    elif fails == "by the rule":
        times, first = [2, 1, 12, 11, 13, 14], window(late="event")
    derived = parent.derive(first, **PLACES[mode])
    failing = parent if fails == "above" else derived
    with derived.subscribe() as results:
        with sales.supplier("east") as east:
            east.publish_batch([Sale(at, id=at % 10) for at in times])
            found = [next(iter(results))]
            until(lambda: len(failing.errors) == 2, "the dead letters")
            assert failing.upgrade((lambda sale: hash(1) > 0) if fails == "above" else window())
            failing.errors.replay()
            east.publish(Sale(15))
        sales.close()
        found += results
    assert [(e.content.n, e.content.first) for e in found] == [(1, 2), (5, 11)]
    assert [each.error.partition(":")[0] for each in derived.errors] == ["LateEvent"]


@pytest.mark.parametrize("mode", PLACES)
def test_a_supplier_that_opens_behind_the_watermark_counts_in_open_windows(fabric, mode):
    sales, options = fabric.channel("sales", Sale), {"partial": mode == "partial", "key": "shop"}
    derived = sales.derive(
        Aggregate(Hopping(10, 5), time="at", n=Count(), **options), **PLACES[mode]
    )
    with derived.subscribe() as results:
        for name, times in (("east", [4, 6]), ("west", [-1, 3])):
            with sales.supplier(name) as supplier:
                supplier.publish_batch(list(map(Sale, times)))
                assert name == "west" or next(iter(results)).content.end == 5
        sales.close()
        assert [(e.content.end, e.content.n) for e in results] == [(10, 3), (15, 1)]
    assert sorted("counted only" in each.error for each in derived.errors) == [False, True]


@pytest.mark.parametrize("mode", PLACES)
def test_an_event_that_misses_some_windows_is_a_letter_that_no_replay_counts(fabric, mode):
    sales, options = fabric.channel("sales", Sale), {"partial": mode == "partial", "key": "shop"}
    derived = sales.derive(
        Aggregate(Hopping(10, 5), time="at", n=Count(), **options), **PLACES[mode]
    )
    with derived.subscribe() as results:
        with sales.supplier("east") as east:
            east.publish_batch([Sale(10), Sale(9)])
            until(lambda: len(derived.errors) == 1, "the dead letter")
            assert derived.errors.replay() == 0
        sales.close()
        assert [(e.content.end, e.content.n) for e in results] == [(15, 2), (20, 1)]
    (letter,) = derived.errors
    assert (letter.supplier, letter.seq) == ("east", 1)
    assert "lateness=1 would have kept it. It has counted only" in letter.error


@pytest.mark.slow
@pytest.mark.parametrize("mode", PLACES)
def test_a_replayed_letter_that_misses_some_windows_counts_once(fabric, mode):
    def window(**rule):
        options = {"partial": mode == "partial", "key": "shop", "time": "at"}
        return Aggregate(Hopping(20, 5), n=Count(), **options, **rule)

    sales = fabric.channel("sales", Sale)
    derived = sales.derive(window(late="event"), fields="all", **PLACES[mode])
    with derived.subscribe() as results:
        with sales.supplier("east") as east:
            east.publish_batch([Sale(10), Sale(9)])
            until(lambda: len(derived.errors) == 1, "the dead letter")
            derived.upgrade(window())
            assert [derived.errors.replay() for _ in range(2)] == [1, 0]
        sales.close()
        found = [(e.content.end, e.content.n) for e in results]
    assert found == [(15, 2), (20, 2), (25, 2), (30, 1)]
    assert ["counted only" in each.error for each in derived.errors] == [True]


def test_a_replayed_letter_that_moves_a_session_counts_once(fabric):
    def window(**rule):
        return Aggregate(Session(5), time="at", emit_every=10, n=Count(), **rule)

    sales = fabric.channel("sales", Sale)
    derived = sales.derive(window(late="event"))
    with derived.subscribe() as results:
        with sales.supplier("east") as east:
            east.publish_batch(list(map(Sale, [8, 11, 6])))
            until(lambda: len(derived.errors) == 1, "the dead letter")
            derived.upgrade(window())
            assert [derived.errors.replay() for _ in range(2)] == [1, 0]
        sales.close()
        assert [e.content.n for e in results if e.content.final] == [3]


@pytest.mark.parametrize("window", [Tumbling(10), Session(1)])
def test_the_log_names_the_lateness_that_would_have_kept_an_event(caplog, window):
    contents = [{"at": f"2024-01-01T00:00:{second}Z"} for second in ("20.7", "08.4")]
    with ab.Fabric() as fabric:
        sales = fabric.channel("sales", ab.Json)
        with sales.derive(Aggregate(window, time="at", lateness=2, n=Count())).subscribe():
            with sales.supplier() as supplier:
                supplier.publish_batch(contents)
            until(lambda: "lateness=12.3 would have kept it" in caplog.text, "the dead letters")
    patient = Aggregate(window, time="at", lateness=12.3, late="event", n=Count())
    assert not run_filter(patient, contents, ab.Json).errors


@pytest.mark.slow
@pytest.mark.parametrize("window", SHAPES)
def test_stragglers_outlast_a_snapshot(window):
    aggregate = Aggregate(window, key="shop", time="at", all=Collect("at"), last=Last("at"))
    times = [5, 6, 3, 1, 9, 7, 2, 13, 4, 10]
    check_snapshots(aggregate, [Sale(at, shop) for at in times for shop in (0, 1)])


def test_a_stored_window_is_recognised_and_keeps_its_rule_until_an_upgrade(fabric):
    def window(**rule):
        return Aggregate(Tumbling(100), time="at", all=Collect("at"), **rule)

    sales, stored = fabric.channel("sales", Sale), window()
    del vars(stored)["__late__"]  # as in the pickle of a release without the option
    for each in (stored, window(late="event"), window()):
        derived = sales.derive(each, name="day", keep=True)
    with derived.subscribe() as results:
        with sales.supplier() as supplier:
            supplier.publish_batch([Sale(5), Sale(4)])
            until(lambda: len(derived.errors) == 1, "the dead letters")
            assert not derived.upgrade(window())
            assert derived.upgrade(window(late="window"))
            assert not derived.upgrade(window())
            supplier.publish_batch([Sale(6), Sale(9), Sale(7), Sale(3)])  # 5 has no stored time
            until(lambda: len(derived.errors) == 2, "the dead letters")
            assert derived.upgrade(window(late="event"))
            supplier.publish(Sale(8))
        sales.close()
        assert [each.content.all for each in results] == [[5, 6, 7, 9]]


def feed(run, times, shops=(0,)):
    """Give an evaluation events, each with its time and its place."""
    for at, place in times:
        batch = build_batch(run.inputs[""], [Event(Sale(at, n), "Sale", "s", n, 0) for n in shops])
        places, own = (np.full(len(shops), each) for each in (place, at))
        numbers, run.count = run.count + np.arange(len(shops)), run.count + len(shops)
        run.evaluation.process(Ordered([batch], [""], None, places, numbers, own_times=own))


def test_a_checkpoint_of_changes_has_a_session_once_whose_start_has_moved():
    run = Run(Aggregate(Session(5), key="shop", time="at", n=Count()), Sale)
    store = BlockStore(2000, [Sale])
    for at, shops in ((10, range(100)), (8, [7])):
        feed(run, [(at, 10)], shops)
        store.save(run.evaluation)
    store.load(run.blank()).finish()
    assert sorted((each.start, each.n) for each in run.results) == [(8, 2), *[(10, 1)] * 99]


def test_a_stored_state_with_stragglers_continues():
    """It has the times 6, 11, 7 and 12."""
    run = Run(Aggregate(Hopping(10, 5), time="at", all=Collect("at"), last=Last("at")), Sale)
    run.evaluation.restore(loads((Path(__file__).parent / "stored/stragglers.state").read_bytes()))
    run.count = 4
    feed(run, [(10, 12)])
    run.evaluation.finish()
    assert [(e.all, e.last) for e in run.results] == [([6, 7, 10, 11, 12], 12), ([10, 11, 12], 12)]


def test_a_stored_state_of_deduplicate_keeps_its_grace():
    """Shop 0 was forwarded at 0 and shop 1 at 12, which is the watermark."""
    run = Run(Deduplicate(key="shop", time="at", within=10), Sale)
    run.evaluation.restore(loads((Path(__file__).parent / "stored/grace-2.state").read_bytes()))
    run.count = 2
    feed(run, [(9, 12)], [0, 2])
    feed(run, [(13, 13)], [0, 1, 2])
    assert (run.results, run.lost) == ([Sale(9, shop=2), Sale(13, shop=0)], [])


def test_the_state_of_a_key_has_its_stragglers(fabric):
    sales = fabric.channel("sales", Sale)
    derived = sales.derive(Aggregate(Hopping(10, 5), key="shop", time="at", all=Collect("at")))
    with derived.subscribe(), sales.supplier() as supplier:
        supplier.publish_batch([Sale(11), Sale(7), Sale(8, shop=1)])
        until(lambda: [e["all"] for e in derived.state(0) or ()] == [[7, 11], [11]], "the state")


def test_after_a_reset_a_replay_counts_what_a_wrong_time_has_made_late(fabric):
    sales = fabric.channel("sales", Sale)
    derived = sales.derive(Aggregate(Tumbling(10), time="at", all=Collect("at")))
    with derived.subscribe() as results:
        with sales.supplier() as supplier:
            supplier.publish_batch([Sale(10**6), Sale(1), Sale(13)])
            until(lambda: len(derived.errors) == 2, "the dead letters")
            derived.reset_watermark(2)
            derived.errors.replay()
            supplier.publish_batch([Sale(5), Sale(12)])
        sales.close()
        assert [each.content.all for each in results] == [[1, 5], [12, 13]]


@pytest.mark.parametrize("is_shared", [False, True])
def test_a_keyed_filter_names_the_lateness_too(is_shared):
    class PerShop(ab.KeyedFilter):
        key, time, lateness, shared = "shop", "at", 2, is_shared

        def enqueue(self, event):
            super().enqueue(event)

    (failure,) = run_filter(PerShop, [Sale(20), Sale(13)]).errors
    assert "lateness=7 would have kept it" in failure.error


def test_no_lateness_is_advised_for_a_time_that_is_decades_behind():
    class PerShop(ab.KeyedFilter):
        key, time, lateness = "shop", "at", 2

        def enqueue(self, event):
            super().enqueue(event)

    now = 1_790_000_000
    for filter in (PerShop, Aggregate(Tumbling(10), time="at", n=Count())):
        (failure,) = run_filter(filter, [Sale(now), Sale(now + 1), Sale(0)]).errors
        assert "one of the two times is probably wrong" in failure.error
        assert "lateness=" not in failure.error


def test_files_that_overlap_in_time_need_a_source_each(tmp_path):
    for name in "ab":
        (tmp_path / f"{name}.jsonl").write_text(
            "".join(f'{{"at":{n}}}\n' for n in range(0, 40, 10))
        )

    def run(*paths):
        with ab.Fabric() as fabric:
            rows = fabric.channel("rows", ab.Json)
            counts = rows.derive(Aggregate(Tumbling(10), time="at", n=Count()))
            results = counts.subscribe(timeout=20)
            for source in [rows.add_source(each) for each in paths]:
                source.wait(20)
            rows.close()
            return [each.content.n for each in results], [each.error for each in counts.errors]

    assert "add one source for each file" in run(tmp_path)[1][0]
    assert run(tmp_path / "a.jsonl", tmp_path / "b.jsonl") == ([2, 2, 2, 2], [])
