"""Lengths that are timedeltas, over times that are numbers or have many decimals."""

from dataclasses import dataclass
from datetime import datetime, timedelta

import pytest

import activebroker as ab
from activebroker.core.errors import InvalidFilter
from activebroker.events import JSON
from activebroker.patterns import Pattern
from activebroker.pickling.identity import identity
from activebroker.testing import Publish, run_filter
from activebroker.windows import Aggregate, Count, Hopping, IntervalJoin, Session, Sliding, Tumbling

START, MINUTE = 1_772_359_200, timedelta(minutes=1)
UNITS = {None: 1, "s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}


@dataclass(frozen=True)
class Tick:
    ts: int
    k: str = "k"


def ticks(unit, *seconds):
    return [{"ts": (START + each) * UNITS[unit], "k": "k"} for each in seconds]


def keyed(unit, is_shared=False, **attributes):
    class Visits(ab.KeyedFilter):
        key, time, shared, output, count = "k", "ts", is_shared, object, 0
        watermark = ab.Watermark(time_unit=unit)

        def enqueue(self, event):
            self.count += 1
            self.forward(self.count)

    for name, value in attributes.items():
        setattr(Visits, name, value)
    return Visits


@pytest.mark.slow
@pytest.mark.parametrize("type", [Tick, ab.Json])
@pytest.mark.parametrize("unit", UNITS)
@pytest.mark.parametrize(
    ("window", "counts"),
    [
        (Tumbling(MINUTE), [3, 1, 1]),
        (Tumbling(MINUTE, offset=MINUTE / 2), [2, 2, 1]),
        (Hopping(2 * MINUTE, MINUTE), [3, 4, 1, 1, 1]),
        (Session(MINUTE), [4, 1]),
    ],
)
def test_windows(window, counts, unit, type):
    aggregate = Aggregate(window, time="ts", time_unit=unit, n=Count())
    found = run_filter(aggregate, ticks(unit, 1, 20, 40, 70, 200), type)
    assert ([w.n for w in found.contents], found.errors) == (counts, [])


def test_numbers_are_in_the_unit_of_the_field():
    aggregate = Aggregate(Hopping(MINUTE, 30_000), time="ts", time_unit="ms")
    found = run_filter(aggregate, ticks("ms", 1), Tick).contents
    assert [(w.start - START * 1000, w.end - w.start) for w in found] == [
        (-30_000, 60_000),
        (0, 60_000),
    ]


def test_lateness_and_jumps():
    lengths = {"lateness": MINUTE, "max_jump": 10 * MINUTE, "late": "event"}
    aggregate = Aggregate(Tumbling(MINUTE), time="ts", time_unit="ms", **lengths, n=Count())
    found = run_filter(aggregate, ticks("ms", 0, 1, 100, 9000, 50, 10), Tick)
    assert [each.seq for each in found.errors] == [5]


def test_patterns_and_joins():
    pattern = Pattern(time="ts", time_unit="us", within=MINUTE).begin("a").followed_by("b")
    assert len(run_filter(pattern, ticks("us", 0, 59, 120), Tick).contents) == 1
    join = IntervalJoin(time="ts", time_unit="ms", between=(-MINUTE, MINUTE))
    rows = [Publish(each, channel="l") for each in ticks("ms", 100)]
    rows += [Publish(each, channel="r") for each in ticks("ms", 39, 40, 160, 161)]
    assert len(run_filter(join, rows, {"l": Tick, "r": Tick}).contents) == 2


@pytest.mark.parametrize("type", [Tick, ab.Json])
@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("unit", [None, "ms"])
def test_keyed_filters(unit, is_shared, type):
    filter = keyed(unit, is_shared, ttl=MINUTE, lateness=timedelta(seconds=5))
    found = run_filter(filter, ticks(unit, 0, 50, 46, 40, 200), type)
    assert (found.contents, [each.seq for each in found.errors]) == ([1, 2, 3, 1], [3])


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 100])
@pytest.mark.parametrize("type", [Tick, ab.Json])
@pytest.mark.parametrize(
    "filter",
    [
        Aggregate(Tumbling(MINUTE), time="ts"),
        Aggregate(Session(60_000), time="ts", lateness=MINUTE),
        Aggregate(Session(60_000), time="ts", max_jump=MINUTE),
        Pattern(time="ts", within=MINUTE).begin("a"),
        keyed(None, ttl=MINUTE),
        keyed(None, True, ttl=MINUTE),
        keyed(None, ttl=5, watermark=ab.Watermark(max_jump=MINUTE)),
    ],
)
def test_a_timedelta_over_large_numbers_needs_a_unit(filter, type, count):
    found = run_filter(filter, ticks("ms", *range(count)), type)
    assert not found.contents and len(found.errors) == count
    assert all('time_unit="ms"' in each.error for each in found.errors)


def test_large_numbers_need_no_unit_without_a_timedelta():
    aggregate = Aggregate(Tumbling(60_000), time="ts", idle_timeout=MINUTE, n=Count())
    assert [w.n for w in run_filter(aggregate, ticks("ms", 0, 59, 60), Tick).contents] == [2, 1]


def test_the_wall_clock_counts_in_the_unit():
    scale = Aggregate(Tumbling(5), time="ts", time_unit="ms").scale({"": JSON})
    assert (scale.elapsed(2), scale.span(2)) == (2000, 2)


def test_a_unit_that_cannot_apply_is_refused():
    with pytest.raises(InvalidFilter, match='"ms", "us" or "ns"; got \'millis\''):
        Pattern(time_unit="millis")
    with pytest.raises(InvalidFilter, match="no numeric field"):
        run_filter(Aggregate(Tumbling(MINUTE), time_unit="ms"), [], Tick)
    aggregate = Aggregate(Tumbling(MINUTE), time="ts", time_unit="ms")
    (error,) = run_filter(aggregate, [{"ts": datetime(2026, 3, 1).isoformat()}], ab.Json).errors
    assert "time_unit='ms'" in error.error


def test_a_filter_without_a_unit_keeps_its_digest():
    """By that a kept filter is found again, also one that an earlier release has stored."""
    assert identity(Aggregate(Tumbling(MINUTE))) == identity(Aggregate(Tumbling(60.0)))
    assert "time_unit" not in vars(ab.Watermark())
    assert identity(ab.Watermark()) != identity(ab.Watermark(time_unit="ms"))


@pytest.mark.parametrize("decimals", ["9999999", "999999999"])
def test_digits_beyond_microseconds_keep_a_time_in_its_window(decimals):
    rows = [{"at": f"2026-03-01T10:{each}.{decimals}Z"} for each in ("00:01", "00:59", "01:00")]
    found = run_filter(Aggregate(Tumbling(MINUTE), time="at", n=Count()), rows, ab.Json)
    assert ([w.n for w in found.contents], found.errors) == ([2, 1], [])


def filters_in(unit, length=MINUTE):
    return {
        "window": Aggregate(Tumbling(length), key="k", time="ts", time_unit=unit, n=Count()),
        "keyed": keyed(unit, ttl=length),
        "shared": keyed(unit, is_shared=True, ttl=length),
    }


@pytest.mark.parametrize("kind", filters_in("s"))
@pytest.mark.parametrize("unit", ["s", "ms", "ns"])
@pytest.mark.parametrize("first", [46101, 20260320, START, START * 1000])
def test_a_stated_unit_is_never_questioned(caplog, kind, unit, first):
    found = run_filter(filters_in(unit)[kind], [Publish({"ts": first})], Tick)
    assert (len(found.contents), found.errors, caplog.messages) == (1, [], [])


@pytest.mark.parametrize("kind", filters_in("s"))
@pytest.mark.parametrize(
    ("first", "likeness"), [(46101, "Excel, for 2026-03-20"), (20260320, "digits of a date")]
)
def test_dates_that_became_numbers_do_not_count_as_seconds(kind, first, likeness):
    steps = [Publish({"ts": first + each}) for each in range(3)]
    found = run_filter(filters_in(None, MINUTE)[kind], steps, Tick)
    (error,) = found.errors
    assert found.contents == []
    assert likeness in error.error and 'time_unit="s"' in error.error


@pytest.mark.parametrize(
    "window", [Tumbling(60), Sliding(60), Sliding(60, bounds="range")], ids=str
)
def test_a_length_that_is_a_number_needs_no_unit(window):
    found = run_filter(Aggregate(window, time="ts", n=Count()), [{"ts": 46101}], ab.Json)
    assert (len(found.contents), found.errors) == (1, [])


def test_a_calendar_needs_seconds_too():
    monthly = Aggregate(Tumbling(months=1), time="ts", n=Count())
    found = run_filter(monthly, [{"ts": 46101.5}, {"ts": 46140}], ab.Json)
    assert (found.contents, len(found.errors)) == ([], 1)


@pytest.mark.parametrize("kind", filters_in("s"))
@pytest.mark.parametrize(
    ("length", "times"), [(86400, [46101]), (MINUTE, [9 * 3600]), (MINUTE, [0, 46101, 20260320])]
)
def test_lengths_in_the_unit_of_the_field_and_uptimes_are_not_refused(kind, length, times):
    steps = [Publish({"ts": each}) for each in times]
    found = run_filter(filters_in(None, length)[kind], steps, Tick)
    assert (len(found.contents), found.errors) == (len(times), [])


@pytest.mark.slow
@pytest.mark.parametrize("kind", filters_in("s"))
@pytest.mark.parametrize("at", ["a", ["a", "b"]])
def test_a_guessed_unit_stops_a_filter_in_a_fabric(kind, at):
    with ab.Fabric(["a", "b"]) as fabric:
        channel = fabric.channel("ticks", Tick)
        guessed, stated = (channel.derive(filters_in(e)[kind], at=at) for e in (None, "s"))
        with guessed.subscribe(timeout=30) as refused, stated.subscribe(timeout=30) as results:
            with channel.supplier() as supplier:
                supplier.publish_batch([Tick(46101, key) for key in "abcdef"])
            with pytest.raises(ab.ActiveBrokerError, match='time_unit="s"'):
                print(next(iter(refused)))
            channel.close()
            assert len(list(results)) == 6


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["keyed", "shared"])
def test_a_guessed_unit_stops_a_set_of_rules(kind):
    with ab.Fabric() as fabric:
        channel = fabric.channel("ticks", Tick)
        rule = keyed(None, kind == "shared", ttl=MINUTE, output=None, enqueue=lambda *_: None)
        with channel.derive_each({"rule": rule}).subscribe(timeout=30) as refused:
            with channel.supplier() as supplier:
                supplier.publish(Tick(46101))
            with pytest.raises(ab.ActiveBrokerError, match='time_unit="s"'):
                next(iter(refused))
