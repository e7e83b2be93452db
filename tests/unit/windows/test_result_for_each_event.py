"""With `emit="each"`, an event's result is that of a window which ends after this event."""

from dataclasses import dataclass
from itertools import islice
from random import Random

import pytest
from driving_for_tests import run

import activebroker as ab
from activebroker.core.errors import InvalidFilter
from activebroker.testing import check_snapshots, run_filter
from activebroker.windows import (
    Aggregate,
    Collect,
    Count,
    CountDistinct,
    Fold,
    Global,
    Last,
    Max,
    Sum,
    Top,
    Tumbling,
)


@dataclass(frozen=True)
class Sale:
    at: int
    shop: str
    cents: int | None


def sales(count, seed=0):
    random = Random(seed)
    return [
        Sale(n // 3, random.choice("aabc"), random.choice([None, *range(9)])) for n in range(count)
    ]


def appended(items, cents):
    items.append(8 // cents)
    return items


def totals(**options):
    return Aggregate(
        Global(),
        key="shop",
        emit="each",
        n=Count(),
        total=Sum("cents"),
        most=Max("cents"),
        last=Last("cents"),
        kinds=CountDistinct("cents"),
        top=Top(2, by="cents", field="cents"),
        first=Collect("cents", limit=3),
        **options,
    )


def expected(events):
    so_far = {}
    for sale in events:
        (own := so_far.setdefault(sale.shop, [])).append(sale.cents)
        known = [each for each in own if each is not None]
        yield {
            "shop": sale.shop,
            "n": len(own),
            "total": sum(known) if known else None,
            "most": max(known, default=None),
            "last": own[-1],
            "kinds": len(set(known)),
            "top": sorted(known)[::-1][:2],
            "first": known[:3],
        }


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("cls", [Sale, ab.Json, object])
def test_cuts_and_recoveries_make_no_difference(cls, seed):
    events = sales(200, seed)
    contents = list(map(vars, events)) if cls is ab.Json else events
    found = run(totals(time="at"), cls, contents, Random(seed) if seed else None)
    assert [vars(each) for each in found.results] == list(expected(events))


def test_events_that_are_lost_or_left_out_have_no_result():
    events, parts = sales(60), Fold([], appended, field="cents")
    window = totals(time="at", where="at != 4", max_open=2, parts=parts)
    found = run(window, Sale, events)
    fit = [each for each in events if each.at != 4 and each.cents != 0]
    good = [each for each in fit if each.shop in [*dict.fromkeys(e.shop for e in fit)][:2]]
    assert len(found.lost) == sum(each.at != 4 for each in events) - len(good)
    for n, (result, fields) in enumerate(zip(found.results, expected(good), strict=True)):
        own = [8 // e.cents for e in good[: n + 1] if e.shop == result.shop and e.cents]
        assert vars(result) == fields | {"parts": own}


def test_it_needs_no_time():
    assert list(map(vars, run_filter(totals(), sales(20)).contents)) == list(expected(sales(20)))
    check_snapshots(totals(), sales(3))


def test_an_aggregate_may_be_called_emit():
    (result,) = run_filter(Aggregate(Global(), time="at", emit=Count()), sales(3)).contents
    assert result.emit == 3


def test_mistakes_are_refused():
    for window, options, words in (
        (Global(), {"emit": "all"}, "emit is"),
        (Global(), {"emit": "each", "emit_every": 1}, "leave out"),
        (Global(), {"emit": "each", "partial": True}, "leave out"),
        (Tumbling(5), {"emit": "each"}, "Sliding"),
    ):
        with pytest.raises(InvalidFilter, match=words):
            Aggregate(window, n=Count(), **options)


@pytest.mark.slow
@pytest.mark.parametrize("at", ["a", ["a", "b"]], ids=["one", "groups"])
def test_results_come_beside_a_quiet_supplier_and_through_changes(at):
    def counts(**more):
        return Aggregate(Global(), key="shop", n=Count(), **more)

    with ab.Fabric(brokers=["a", "b"]) as fabric:
        channel = fabric.channel("sales", Sale)
        made = channel.derive(counts(emit="each"), at=at)
        with made.subscribe(timeout=20) as results:

            def sell(supplier, *shops):
                supplier.publish_batch([Sale(0, shop, 5) for shop in shops])
                return [(e.content.shop, e.content.n) for e in islice(results, len(shops))]

            with channel.supplier("east") as east, channel.supplier("west") as west:
                assert sell(west, "x", "y", "x") == [("x", 1), ("y", 1), ("x", 2)]
                assert sell(east, "y") == [("y", 2)]
                made.move("b" if at == "a" else ["b"])
                made.upgrade(counts(emit="each", most=Max("cents")))
                assert sell(west, "x", "z") == [("x", 3), ("z", 1)]
                assert [(e["n"], e["most"]) for e in made.state("z")] == [(1, 5)]
                with pytest.raises(ab.ActiveBrokerError, match="emit"):
                    made.upgrade(counts(most=Max("cents")))
            channel.close()
            assert not list(results) and not list(made.errors)


@pytest.mark.slow
@pytest.mark.parametrize("at", ["a", ["a", "b"]], ids=["one", "groups"])
def test_early_totals_on_the_clock_need_no_further_event(at):
    with ab.Fabric(brokers=["a", "b"]) as fabric:
        channel = fabric.channel("sales", Sale)
        made = channel.derive(Aggregate(Global(), key="shop", emit_every=0.1, n=Count()), at=at)
        with made.subscribe(timeout=20) as results, channel.supplier() as till:
            for count in (1, 2):
                till.publish(Sale(0, "x", 5))
                assert vars(next(iter(results)).content) == {
                    "shop": "x",
                    "final": False,
                    "n": count,
                }
