"""What a step takes over from the window upstream: its time unit, and which results are final."""

from datetime import timedelta

import pytest

import activebroker as ab
from activebroker.core.errors import InvalidFilter
from activebroker.patterns import Pattern
from activebroker.testing import run_pipeline
from activebroker.windows import (
    Aggregate,
    Count,
    Deduplicate,
    Global,
    IntervalJoin,
    Max,
    Session,
    Sum,
    Tumbling,
)

MINUTE, HOUR = timedelta(minutes=1), timedelta(hours=1)
MINUTES = Aggregate(Tumbling(MINUTE), time="at", time_unit="ms", n=Count())
START = 1_700_006_400_000  # a midnight


def last_of(steps, times):
    def job(fabric):
        steps(fabric, fabric.channel("views", ab.Json)).filter(lambda _: True, name="last")

    found = run_pipeline(job, {"views": [{"at": at} for at in times]})
    assert not any(each.errors for each in found.values())
    return found["last"].contents


def hours(time="start", **more):
    return Aggregate(Tumbling(HOUR), time=time, lateness=MINUTE, n=Sum("n"), **more)


def renamed(channel):
    return channel.map(lambda w: {"minute": w["start"], "n": w["n"]})


def pairs():
    pattern = Pattern(time="start", within=1.5 * MINUTE).begin("a", lambda w: True)
    return pattern.followed_by("b", lambda w: True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "count"),
    [
        (lambda f, e: e.derive(hours()), 2),
        (lambda f, e: e.derive(hours(partial=True)), 2),
        (lambda f, e: e.derive(hours(emit_every=30 * MINUTE)).filter(lambda w: w.final), 2),
        (lambda f, e: renamed(e).derive(hours("minute")), 2),
        (
            lambda f, e: e.derive(Aggregate(Tumbling(600_000), time="start", n=Sum("n"))).derive(
                hours()
            ),
            2,
        ),
        (lambda f, e: e.derive(Aggregate(Tumbling(months=1), time="start", n=Count())), 1),
        (lambda f, e: e.derive(Deduplicate(key="n", time="start", within=HOUR)).derive(hours()), 2),
        (lambda f, e: e.derive(pairs()), 119),
        (lambda f, e: f.derive([e, e], IntervalJoin(time="start", between=(1, MINUTE))), 119),
    ],
)
def test_a_step_inherits_the_time_unit(steps, count):
    times = range(START, START + 7_200_000, 60_000)
    assert len(last_of(lambda f, views: steps(f, views.derive(MINUTES)), times)) == count


@pytest.mark.slow
def test_an_upgrade_keeps_the_inherited_unit():
    with ab.Fabric() as fabric:
        views = fabric.channel("views", ab.Json)
        totals = views.derive(MINUTES).derive(hours())
        totals.upgrade(hours(most=Max("n")))
        with totals.subscribe(timeout=20) as events:
            with views.supplier() as supplier:
                supplier.publish_batch([{"at": START + at} for at in (0, 1, 600_000)])
            views.close()
            assert [each.content.n for each in events] == [3]


def early(window):
    return Aggregate(window, time="at", emit_every=10, n=Count())


@pytest.mark.slow
@pytest.mark.parametrize("window", [Tumbling(60), Global()], ids=str)
def test_early_results_are_not_added_up(window):
    def total(*steps):
        def chain(fabric, channel):
            channel = channel.derive(early(window))
            for step in steps:
                channel = step(channel)
            return channel.derive(Aggregate(Global(), n=Sum("n")))

        return [each.n for each in last_of(chain, range(120))]

    def drop(channel):
        return channel.map(lambda w: {"n": w["n"]})

    with pytest.raises(InvalidFilter, match="would count both"):
        total(drop)
    assert total(lambda e: e.filter(lambda w: w["final"]), drop) == [120]
    assert total(lambda e: e.map(lambda w: {"n": w["n"], "done": w["final"]})) == [120]


@pytest.mark.fast
def test_sessions_by_their_starts_need_a_lateness():
    with ab.Fabric() as fabric:
        visits = fabric.channel("views", ab.Json).derive(
            Aggregate(Session(5), time="at", n=Count())
        )
        with pytest.raises(InvalidFilter, match="order of their ends"):
            visits.derive(Aggregate(Tumbling(60), time="start", n=Count()))
