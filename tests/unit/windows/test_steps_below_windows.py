"""Joins and lookups downstream of windows."""

from dataclasses import dataclass

import pytest

import activebroker as ab
from activebroker.testing import run_pipeline
from activebroker.windows import Aggregate, Count, Hopping, IntervalJoin, Session, Sum, Tumbling


@dataclass(frozen=True)
class Hit:
    page: str
    at: int


HITS = [Hit("ab"[at % 3 == 0], at) for at in range(400) if at % 100 < 80]


def joined(window, time, step=lambda channel: channel, **options):
    def job(fabric):
        counts = Aggregate(window, key="page", time="at", n=Count(), **options)
        sides = [step(fabric.channel(name, Hit).derive(counts)) for name in ("views", "clicks")]
        join = IntervalJoin(key="page", time=time, between=(0, 0), how="full")
        fabric.derive(sides, join, name="pairs")

    found = run_pipeline(job, {"views": HITS, "clicks": HITS[::2] + HITS[-1:]})["pairs"]
    assert not found.errors
    sides = ((e.page, e.time, e.left, e.right) for e in found.contents)
    return sorted((*e[:2], *(side["n"] if side else 0 for side in e[2:])) for e in sides)


def renamed(channel):
    return channel.map(lambda w: {"page": w.page, "t": w.start, "n": w.n, "done": w.final})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("window", "time"),
    [(Tumbling(100), "start"), (Hopping(100, 25), "start"), (Session(10), "end")],
    ids=str,
)
def test_a_join_pairs_only_final_results(window, time):
    assert joined(window, time, emit_every=5) == joined(window, time) != []


@pytest.mark.slow
def test_a_join_finds_final_results_through_a_map():
    assert joined(Tumbling(100), "t", renamed, emit_every=5) == joined(Tumbling(100), "start")


@pytest.mark.slow
def test_early_results_are_joined_if_a_filter_selects_them():
    early = joined(Tumbling(100), "start", lambda e: e.filter(lambda w: not w.final), emit_every=50)
    assert [each[:2] for each in early] == [(p, t) for p in "ab" for t in range(0, 400, 100)]


@pytest.mark.slow
def test_a_join_is_refused_if_it_cannot_tell_final_results():
    def without(channel):
        return channel.map(lambda w: {"page": w.page, "t": w.start, "n": w.n})

    with pytest.raises(ab.errors.InvalidFilter, match="IntervalJoin would count both"):
        joined(Tumbling(100), "t", without, emit_every=50)


def window(size, **aggregates):
    return Aggregate(Tumbling(size), key="page", time="at", **aggregates)


@pytest.mark.slow
@pytest.mark.parametrize("cls", [ab.Json, Hit])
@pytest.mark.parametrize(
    ("for_table", "for_map"),
    [
        (window(10, whole=Sum("at")), window(5, n=Count())),
        (window(10, whole=Sum("at")), window(5, n=Count(), whole=Count())),
        (window(10, n=Count(), whole=Sum("at")), window(5, n=Count())),
    ],
    ids=["other", "more", "fewer"],
)
def test_a_map_reads_a_table_of_results_whose_class_has_the_same_name(cls, for_table, for_map):
    with ab.Fabric(brokers=["a"]) as fabric:
        first, second = fabric.channel("first", cls), fabric.channel("second", cls)
        totals = first.derive(for_table).table(key="page")
        shares = second.derive(for_map).map(lambda w: {"x": w.n / totals[w.page].whole}, at="a")
        with first.supplier() as supplier:
            supplier.publish_batch([{"page": "a", "at": at} for at in (1, 3, 10)])
            totals.sync()
            shares.upgrade(lambda w: {"x": 100 * w.n / totals[w.page].whole})
            with shares.subscribe(timeout=20) as results:
                with second.supplier() as other:
                    other.publish({"page": "a", "at": 1})
                second.close()
                assert [each.content for each in results] == [{"x": 25}]
