"""Windows with a `zone`, against a clock that is read minute by minute; and calendar months."""

from bisect import bisect_left, bisect_right
from collections import Counter
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache
from itertools import accumulate, pairwise
from random import Random
from typing import Annotated
from zoneinfo import ZoneInfo

import pytest
from driving_for_tests import Run, in_halves
from hypothesis import given, settings
from hypothesis import strategies as st

import activebroker as ab
from activebroker.core.errors import InvalidFilter
from activebroker.testing import Publish, check_snapshots, run_filter
from activebroker.windows import Aggregate, Count, Fold, Hopping, Sliding, Tumbling

HOUR, DAY = 3600, 86400
CHANGES = [
    ("Europe/Berlin", "2024-03-31T01"),
    ("Europe/Berlin", "2024-10-27T01"),
    ("America/Sao_Paulo", "2017-10-15T03"),  # no midnight
    ("America/Sao_Paulo", "2018-02-18T02"),  # back from midnight
    ("America/Havana", "2023-11-05T05"),  # two midnights
    ("America/St_Johns", "2006-10-29T02"),  # back from 00:01 to the day before
    ("Australia/Lord_Howe", "2024-04-06T15"),  # by half an hour
    ("Australia/Lord_Howe", "2024-10-05T15"),
    ("Asia/Kathmandu", "1985-12-31T18"),
    ("Asia/Kolkata", "2024-01-01T00"),
    ("Pacific/Apia", "2011-12-30T10"),  # a day is skipped
    ("Pacific/Kwajalein", "1969-09-30T13"),  # 23 hours are repeated
]


@dataclass(frozen=True)
class Tick:
    at: int


@dataclass(frozen=True)
class Stamp:
    at: Annotated[datetime, ab.Zone("UTC")]


def seconds(text):
    return int(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp())


@cache
def clock(name, middle):
    zone, times = ZoneInfo(name), range(middle - 9 * DAY, middle + 9 * DAY, 60)
    return [
        (t, t + int(datetime.fromtimestamp(t, zone).utcoffset().total_seconds())) for t in times
    ]


def bounds(readings, size, offset):
    found, highest = [], (readings[0][1] - offset) // size
    for time, wall in readings:
        number, rest = divmod(wall - offset, size)
        if number > highest or (size <= HOUR and not rest):
            found.append(time)
        highest = max(highest, number)
    return found


@pytest.mark.slow
@pytest.mark.parametrize(("zone", "change"), CHANGES)
@settings(max_examples=12, deadline=None)
@given(
    size=st.sampled_from([DAY, HOUR, 900, 2400, 2 * HOUR, 5 * HOUR, 7 * DAY]),
    offset=st.sampled_from([0, 9000, -HOUR, 4 * DAY]),
    more=st.lists(st.integers(-DAY, DAY)),
)
def test_windows_follow_the_clock(zone, change, size, offset, more):
    middle = seconds(change)
    cuts = bounds(clock(zone, middle), size, offset)
    near = [t + d for t in cuts if abs(t - middle) <= min(DAY, 8 * size) for d in (-1, 0)]
    times = sorted([middle, *near, *(middle + each for each in more)])
    window = Aggregate(Tumbling(size, offset=offset, zone=zone), time="at", n=Count())
    found = run_filter(window, map(Tick, times)).contents
    counts = Counter(bisect_right(cuts, each) for each in times)
    assert [(w.start, w.end, w.n) for w in found] == [
        (cuts[at - 1], cuts[at], n) for at, n in counts.items()
    ]


@pytest.mark.slow
@pytest.mark.parametrize(("midnight", "hours"), [("2024-03-29T23", 23), ("2024-10-25T22", 25)])
@pytest.mark.parametrize(
    ("make", "type_", "options"),
    [
        (lambda t: Stamp(datetime.fromtimestamp(t, UTC)), Stamp, {"time": "at"}),
        (lambda t: Tick(t * 1000), Tick, {"time": "at", "time_unit": "ms"}),
        (lambda t: {"at": datetime.fromtimestamp(t, UTC).isoformat()}, ab.Json, {"time": "at"}),
        (lambda t: Publish(Tick(0), time=t * 10**9), Tick, {}),
    ],
)
def test_a_day_has_23_or_25_hours_on_every_scale(midnight, hours, make, type_, options):
    days = Tumbling(timedelta(days=1), zone=ZoneInfo("Europe/Berlin"))
    events = [make(seconds(midnight) + n * HOUR) for n in range(48 + hours)]
    found = run_filter(Aggregate(days, n=Count(), **options), events, type_)
    assert [each.n for each in found.contents] == [24, hours, 24]


def hops(readings, size, hop, offset):
    """The end of each window, by its start."""
    if size <= HOUR:
        starts = bounds(readings, hop, offset)
        return {a: max(b, a + size) for a, b in pairwise(starts)}
    shown = list(accumulate((wall for _, wall in readings), max))
    walls = range(shown[0] - (shown[0] - offset) % hop + hop, shown[-1] - size, hop)
    return dict([readings[bisect_left(shown, w + n)][0] for n in (0, size)] for w in walls)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("size", "hop", "offset"),
    [(3 * DAY, DAY, 0), (DAY, HOUR, 0), (2 * HOUR, 900, 0), (HOUR, 2400, 0), (DAY, 5 * HOUR, 9000)],
)
@pytest.mark.parametrize(("zone", "change"), CHANGES)
def test_hopping_windows_follow_the_clock(zone, change, size, hop, offset):
    middle, random = seconds(change), Random(size)
    ends = hops(clock(zone, middle), size, hop, offset)
    near = [t + d for e in ends.items() for t in e if abs(t - middle) <= size for d in (-1, 0)]
    times = sorted([middle, *random.choices(near, k=30)])
    counts = [
        (a, b, k, sum(a <= t < b and t % 2 == k for t in times))
        for a, b in ends.items()
        for k in (0, 1)
    ]
    events = [("", f"s{t % 3}", {"at": t, "k": t % 2}) for t in times]

    def made(**options):
        return Aggregate(
            Hopping(size, hop, offset=offset, zone=zone), key="k", time="at", **options
        )

    for run in (
        Run(made(n=Count()), ab.Json).all(events, random),
        Run(made(n=Fold(0, lambda n, _: n + 1)), ab.Json).all(events, random),
        Run(made(n=Count(), emit_every=HOUR), ab.Json).all(events, random),
        in_halves(made(n=Count(), partial=True), ab.Json, events, random),
    ):
        found = [(w.start, w.end, w.k, w.n) for w in run.results if getattr(w, "final", True)]
        assert sorted(found) == [each for each in counts if each[3]]
        assert found == sorted(found, key=lambda each: each[0])  # for a window below


@pytest.mark.fast
@pytest.mark.parametrize(
    ("months", "zone", "days"),
    [(1, "Europe/Berlin", 0), (1, None, 14), (3, "America/Asuncion", 0), (12, None, -275)],
)
def test_months_follow_the_calendar(months, zone, days):
    tz, offset = ZoneInfo(zone or "UTC"), timedelta(days=days)
    years = 1600, 1969, 1970, 2023, 2024, 2100
    firsts = (12 * year + month for year in years for month in range(0, 12, months))
    spans = [
        [
            (datetime(m // 12, m % 12 + 1, 1, tzinfo=tz) + offset).astimezone(UTC)
            for m in (n, n + months)
        ]
        for n in firsts
    ]
    times = [t for start, end in spans for t in (start, end - timedelta(milliseconds=1))]
    window = Tumbling(months=months, zone=zone, offset=offset)
    whole = Aggregate(window, time="at", n=Count(), partial=True)
    typed = in_halves(whole, Stamp, [("", "s", Stamp(t)) for t in times], Random(1)).results
    assert [(w.start, w.end, w.n) for w in typed] == [(*each, 2) for each in spans]
    for unit, spell in (("s", datetime.isoformat), ("ms", lambda t: round(t.timestamp() * 1000))):
        counts = Aggregate(window, time="at", time_unit=unit, n=Count())
        found = run_filter(counts, [{"at": spell(t)} for t in times], ab.Json).contents
        assert [w.n for w in found] == [2] * len(spans)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (Tumbling(months=1), Tumbling(months=3)),
        (Hopping(2 * HOUR, 900, zone="Europe/Berlin"), Hopping(2 * HOUR, 900)),
        (Sliding(HOUR, bounds="range"), Sliding(HOUR)),
    ],
    ids=repr,
)
def test_bounds_hold_in_key_groups_and_cannot_be_upgraded(fabric, one, other):
    first, second = (Aggregate(each, key="k", time="at", n=Count()) for each in (one, other))
    rows = [{"k": n % 3, "at": seconds("2024-03-30T22") + n // 4 * HOUR} for n in range(120)]
    channel = fabric.channel("hits", ab.Json)
    made = channel.derive(first, at=["atlanta", "dallas"])
    assert one != other
    with made.subscribe(timeout=20) as results, channel.supplier() as supplier:
        supplier.publish_batch(rows[:10])
        supplier.flush()
        made.move("dallas")
        with pytest.raises(ab.errors.ActiveBrokerError, match="window"):
            made.upgrade(second)
        supplier.publish_batch(rows[10:])
        channel.close()
        found = [vars(each.content) for each in results]
    assert found == [*map(vars, run_filter(first, rows, ab.Json).contents)]


def test_open_days_are_restored():
    days = Aggregate(Tumbling(DAY, zone="Europe/Berlin"), time="at", n=Count())
    check_snapshots(days, [Tick(seconds("2024-10-26T00") + n * 10 * HOUR) for n in range(6)])


def test_a_time_beyond_the_calendar_is_a_dead_letter():
    days = Aggregate(Tumbling(DAY, zone="Asia/Tokyo"), time="at", n=Count())
    found = run_filter(days, [Tick(0), Tick(1_700_000_000_000)])
    assert (len(found.contents), len(found.errors)) == (1, 1)


def test_what_would_be_a_guess_is_refused():
    @dataclass
    class Naive:
        at: datetime

    for zone in ("Europe/Berln", "", "Europe", 1, UTC):
        with pytest.raises(InvalidFilter, match="name of a time zone"):
            Tumbling(DAY, zone=zone)
    with pytest.raises(InvalidFilter, match="no time zone"):
        run_filter(Aggregate(Tumbling(DAY, zone="Asia/Tokyo"), time="at", n=Count()), [], Naive)
    with pytest.raises(InvalidFilter, match="whole seconds"):
        run_filter(Aggregate(Tumbling(0.5, zone="Asia/Tokyo"), time="at", n=Count()), [], Stamp)


def test_the_zone_of_a_subclass_keeps_its_own_meaning():
    class Shift(Tumbling):
        zone = "loading bay"

    days = Aggregate(Shift(timedelta(days=1)), time="at", time_unit="s", n=Count())
    assert [each.start for each in run_filter(days, [Tick(DAY + 1)]).contents] == [DAY]
