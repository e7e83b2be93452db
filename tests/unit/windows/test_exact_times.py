"""Each spelling of a time meets a bound exactly, in each kind of filter."""

from datetime import UTC, datetime, timedelta

import numpy as np
import pytest

import activebroker as ab
from activebroker.filters.event_time.shifts import shifted
from activebroker.patterns import Pattern
from activebroker.testing import Publish, run_filter
from activebroker.windows import (
    Aggregate,
    Count,
    Deduplicate,
    IntervalJoin,
    Session,
    Sliding,
    Tumbling,
)

FIRST, SECONDS = datetime(2026, 3, 1, tzinfo=UTC), 1_772_323_200
MICROS, COUNT = 100_100, 40
STEP = timedelta(microseconds=MICROS)
SPELLINGS = {
    "iso": (None, lambda n: (FIRST + n * STEP).isoformat()),
    "from zero": (None, lambda n: n * MICROS / 10**6),
    "ms": ("ms", lambda n: (SECONDS * 10**6 + n * MICROS) / 1000),
    "ns": ("ns", lambda n: (SECONDS * 10**6 + n * MICROS) * 1000),
}


@pytest.fixture(params=SPELLINGS)
def steps(request):
    """Events that are exactly `STEP` apart, and the options to read them."""
    unit, spelled = SPELLINGS[request.param]
    return [{"k": 1, "at": spelled(n)} for n in range(COUNT)], {"time": "at", "time_unit": unit}


def results(filter, rows, type=ab.Json):
    found = run_filter(filter, rows, type)
    assert not found.errors
    return found.contents


@pytest.mark.fast
def test_windows(steps):
    rows, on = steps
    assert [e.n for e in results(Aggregate(Session(STEP), n=Count(), **on), rows)] == [COUNT]
    assert {e.n for e in results(Aggregate(Sliding(STEP), n=Count(), **on), rows)} == {1}
    assert results(Deduplicate(key="k", within=STEP, **on), rows) == rows


def test_joins_and_patterns(steps):
    rows, on = steps
    both = [Publish(row, channel=name) for row in rows for name in "lr"]
    join = IntervalJoin(between=(STEP, STEP), **on)
    assert len(results(join, both, {"l": ab.Json, "r": ab.Json})) == COUNT - 1
    assert not results(Pattern(within=STEP, **on).begin("a").followed_by("b"), rows)


@pytest.mark.parametrize("is_shared", [False, True])
def test_lateness(steps, is_shared):
    class All(ab.KeyedFilter):
        key, time, lateness, shared = "k", "at", STEP, is_shared
        watermark = ab.Watermark(time_unit=steps[1]["time_unit"])

        def enqueue(self, event):
            super().enqueue(event)

    assert len(results(All, [steps[0][n ^ 1] for n in range(COUNT)])) == COUNT


@pytest.mark.parametrize("count", [1, 300])
def test_the_last_nanosecond_is_in_its_window(count):
    rows = [{"at": SECONDS * 10**9 - 1}] * count + [{"at": SECONDS * 10**9}]
    window = Aggregate(Tumbling(10**9), time="at", time_unit="ns", n=Count())
    assert [each.n for each in results(window, rows)] == [count, 1]


@pytest.mark.parametrize("first", [-300, 2**31 * 10**6 - 300, SECONDS * 10**6])
@pytest.mark.parametrize("span", [100_000, -700_000, 60_000_000])
def test_sums_are_those_of_integers_and_keep_the_order_of_times(first, span):
    ticks = np.arange(first, first + 600)
    times = ticks / 1e6
    assert (shifted(times, span / 1e6) == (ticks + span) / 1e6).all()
    times = np.sort([*times, *np.nextafter(times, np.inf), *np.nextafter(times, -np.inf), -np.inf])
    sums = shifted(times, span / 1e6).tolist()
    assert sums == sorted(sums) == [shifted(each, span / 1e6) for each in times.tolist()]


def reminder(spelled, is_shared):
    class Reminder(ab.KeyedFilter):
        key, time, shared, output = "k", "at", is_shared, object

        def enqueue(self, event):
            now = datetime.fromisoformat(event.content["at"])
            self.set_timer(spelled(now + STEP))
            self.set_timer(spelled(now + STEP / 2))
            self.cancel_timer(now + STEP / 2)
            self.forward("event")

        def on_timer(self, time):
            self.forward(time)

    rows = [{"k": 1, "at": (FIRST + n * STEP).isoformat()} for n in range(COUNT)]
    return (
        Reminder,
        rows,
        [e for n in range(COUNT) for e in ("event", spelled(FIRST + STEP * (n + 1)))],
    )


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("spelled", [lambda at: at, datetime.isoformat, datetime.timestamp])
def test_a_timer_among_iso_times_comes_back_as_it_was_set(spelled, is_shared):
    filter, rows, wanted = reminder(spelled, is_shared)
    assert results(filter, rows) == wanted


@pytest.mark.slow
@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize(("at", "to"), [("a", "b"), (["a", "b"], ["c", "d"])])
def test_iso_times_move_and_run_in_key_groups(at, to, is_shared):
    filter, rows, wanted = reminder(lambda at: at, is_shared)
    with ab.Fabric(list("abcd")) as fabric:
        channel = fabric.channel("rows", ab.Json)
        derived = channel.derive(filter, at=at)
        with derived.subscribe() as found:
            with channel.supplier() as supplier:
                supplier.publish_batch(rows[:5])
                supplier.flush()
                first = next(iter(found))
                derived.move(to)
                supplier.publish_batch(rows[5:])
            channel.close()
            assert [each.content for each in (first, *found)] == wanted
