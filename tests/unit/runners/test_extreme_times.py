"""An event with a time at an end of its range costs at most itself."""

import math
import sys
from dataclasses import make_dataclass
from datetime import UTC, datetime, timedelta
from typing import Annotated

import pytest
from keyed_for_tests import batch, keyed, told

from activebroker.events import Zone
from activebroker.fabric.requests.since import place
from activebroker.filters import KeyedFilter

NOON = datetime(2026, 5, 1, 12)
AWARE, BERLIN = Annotated[datetime, Zone("UTC")], Annotated[datetime, Zone("Europe/Berlin")]
EARLY = [
    (datetime, datetime.min),
    (datetime, datetime.min + timedelta(seconds=1)),
    (AWARE, datetime.min.replace(tzinfo=UTC)),
    (float, -math.inf),
    (int, -(2**63)),
]
NEVER = [
    (datetime, datetime.max),
    (datetime, datetime(9999, 12, 31)),
    (AWARE, datetime.max.replace(tzinfo=UTC)),
    (BERLIN, datetime(9999, 6, 1, tzinfo=UTC)),
    (float, math.inf),
    (float, sys.float_info.max),
    (int, 2**63 - 1),
]


class Timely(KeyedFilter):
    key, time, lateness, ttl = "sensor", "at", 5.0, 60.0

    def enqueue(self, event):
        super().enqueue(event)


def readings(annotation, *extremes):
    """The class, ten good events, and one for each of these times."""
    cls = make_dataclass("Reading", [("sensor", str), ("at", annotation)], frozen=True)
    start = NOON if annotation is datetime else NOON.replace(tzinfo=UTC)
    number = annotation in (int, float)
    times = [annotation(n) if number else start + timedelta(seconds=n) for n in range(10)]
    return cls, [cls("good", each) for each in times], [cls("odd", each) for each in extremes]


@pytest.mark.parametrize(("annotation", "time"), EARLY)
def test_a_stream_may_begin_with_the_earliest_time_and_move(annotation, time):
    cls, good, odd = readings(annotation, time)
    here, there = keyed(Timely, cls), keyed(Timely, cls)
    first = here.run([batch(odd)])
    there.restore(here.snapshot())
    second = there.run([batch(good, first=1)])
    assert told(first, second) == [*odd, *good]
    assert not first.failures and not second.failures


def test_the_clock_moves_on_within_the_first_seconds_of_the_calendar():
    cls, good, odd = readings(datetime, datetime.min, datetime.min + timedelta(seconds=1))
    assert told(keyed(Timely, cls).run([batch([*odd, *good])])) == [*odd, *good]


@pytest.mark.slow
@pytest.mark.parametrize("where", [0, 5])
@pytest.mark.parametrize(("annotation", "time"), NEVER)
def test_a_time_that_stands_for_never_is_lost_and_makes_nothing_late(annotation, time, where):
    cls, good, odd = readings(annotation, time)
    result = keyed(Timely, cls).run([batch([*good[:where], *odd, *good[where:]])])
    assert told(result) == good and not result.late
    (failure,) = result.failures
    assert failure.seq == where and "'never'" in failure.error


@pytest.mark.parametrize("time", ["at", None])
@pytest.mark.parametrize("span", ["lateness", "ttl"])
def test_spans_may_be_longer_than_the_calendar(span, time):
    cls, good, _ = readings(datetime)
    result = keyed(type("Patient", (Timely,), {span: 1e300, "time": time}), cls).run([batch(good)])
    assert told(result) == good and not result.failures


@pytest.mark.parametrize("zone", [None, UTC])
def test_a_log_may_be_asked_for_since_the_ends_of_the_calendar(zone):
    assert place(datetime.min.replace(tzinfo=zone), None).time == -(2**63)
    assert place(datetime.max.replace(tzinfo=zone), None).time == 2**63 - 1
    noon = NOON.replace(tzinfo=zone)
    assert place(noon.replace(microsecond=1), None).time == int(noon.timestamp()) * 10**9 + 1000
