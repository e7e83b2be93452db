"""Without any option, one wrong time costs one event, and a wrong first clock only its own."""

import random
from collections import Counter

import pytest
from merging_for_tests import Driven, Hit
from test_default_clock_guard import DAY, YEAR, Fleet
from test_wrong_clocks import HOUR, NOW, Clocked

import activebroker as ab
from activebroker.filters.event_time.output_watermark import FieldWatermark
from activebroker.testing import Publish, run_filter
from activebroker.windows import Aggregate, Count, Tumbling

PAST = NOW - 3 * YEAR


def counted(driven):
    return Counter({each.start: each.n for each in driven.end()})


@pytest.mark.parametrize("row", [0, 1, 9, 39])
@pytest.mark.parametrize("size", [1, 3, 40])
@pytest.mark.parametrize("where", [None, "page = 0"])
@pytest.mark.parametrize(
    ("start", "error"),
    [(PAST, 3 * HOUR), (PAST, DAY), (PAST, 36 * YEAR), (PAST, 999 * PAST), (0, 10**9)],
)
def test_one_wrong_time_in_history_makes_nothing_late(start, error, where, size, row):
    hits = [Hit(n % 2, start + 60 * n + error * (n == row)) for n in range(40)]
    driven = Clocked(Aggregate(Tumbling(600), time="at", where=where, n=Count()), ["a"])
    for first in range(0, len(hits), size):
        driven.publish("a", hits[first : first + size], NOW)
        if first in (0, 9):
            assert not driven.move()
    assert len(driven.events) >= 3  # the watermark has advanced
    wanted = (each for each in hits if where is None or not each.page)
    assert counted(driven) == Counter(each.at // 600 * 600 for each in wanted)
    assert not driven.late


@pytest.mark.parametrize("seed", range(20))
def test_results_do_not_depend_on_batches(seed):
    draw, now, hits = random.Random(seed), PAST, []
    for _ in range(60):
        now += draw.choice((60, 60, 3000, 5 * HOUR))
        hits.append(Hit(0, now + draw.choice((0, 0, 0, -900, -DAY, 4 * HOUR, YEAR))))
    found = []
    for size in (1, 2, 7, 60):
        driven = Driven(Aggregate(Tumbling(600), time="at", n=Count()), ["a"])
        for first in range(0, len(hits), size):
            driven.publish("a", hits[first : first + size], NOW)
        found.append((driven.end(), driven.late))
    assert found == [found[0]] * 4


@pytest.mark.parametrize("then", ["pauses", "closes"])
def test_a_last_time_in_the_future_is_never_believed(then):
    driven = Clocked(Aggregate(Tumbling(600), time="at", n=Count()), ["a"])
    driven.publish("a", [Hit(0, PAST), Hit(0, NOW + 36 * YEAR)], NOW)
    driven.clock += DAY
    driven.run(*["a"] * (then == "closes"))
    driven.publish("a", [Hit(0, PAST + 1)], driven.clock)
    assert counted(driven)[PAST] == 2 and not driven.late


class Timed(ab.KeyedFilter):
    key, time, lateness, shared = "page", "at", 0, True

    def enqueue(self, event):
        super().enqueue(event)


def test_a_keyed_filter_gets_the_wrong_time_before_the_end_of_its_stream():
    driven = Clocked(Timed, ["a"])
    driven.publish("a", [Hit(0, PAST + at) for at in (0, YEAR, 1, 2)], NOW)
    driven.run("a")
    assert [each.content.at - PAST for each in driven.events] == [0, 1, 2, YEAR]
    assert driven.ends == [("a", 4)] and not driven.late


@pytest.mark.parametrize("error", [600, 2 * HOUR, 2 * DAY, 90 * DAY])
@pytest.mark.parametrize("is_stamped", [False, True])
@pytest.mark.parametrize("pace", [1, 20])
def test_a_first_clock_that_is_ahead_makes_no_other_late(error, is_stamped, pace):
    fleet = Fleet(["bad"])
    if is_stamped:
        fleet.stamp = lambda time: time
    for _ in range(20):
        fleet.tick(pace, bad=error)
    assert fleet.results("bad") and not fleet.move()
    for second in range(40):
        fleet.tick(bad=error, good=0, **({"other": 0} if second > 3 else {}))
        if second % 7 == 0:
            assert not fleet.move()
    assert fleet.is_exact("good", "other") and fleet.blamed == {"bad"}


def test_a_step_downstream_returns_to_the_present_too():
    def above(time, version):
        return (FieldWatermark("at", time, version=version),)

    driven = Clocked(Aggregate(Tumbling(60), key="page", time="at", n=Count()), ["window"])
    driven.publish("window", [Hit(0, NOW + 2 * HOUR + at) for at in (0, 60)], NOW)
    driven.run(above=above(NOW + 2 * HOUR + 120, 0))
    driven.run(above=above(NOW - 600, 1))
    driven.publish("window", [Hit(1, NOW + at) for at in (-600, 0, 60)], NOW)
    assert driven.windows() == [(-600, 1), (0, 1)] and not driven.late


class Counting(ab.KeyedFilter):
    key, time, ttl, lateness, shared, output, count = "page", "at", 600, 0, False, object, 0

    def enqueue(self, event):
        self.count += 1
        self.forward((event.content.page, self.count))


class Alarmed(Counting):
    def on_timer(self, time):
        pass


def with_wrong_time(row):
    return [Hit(9, NOW + 36 * YEAR) if n == row else Hit(n % 2, PAST + n) for n in range(20)]


def counts_of(hits):
    pages = [each.page for each in hits]
    return [(page, pages[: n + 1].count(page)) for n, page in enumerate(pages)]


@pytest.mark.parametrize("cls", [Counting, Alarmed])
@pytest.mark.parametrize("row", [0, 1, 9, 19])
@pytest.mark.parametrize("one_by_one", [False, True])
def test_one_wrong_time_costs_an_unshared_filter_no_key_and_no_event(cls, row, one_by_one):
    hits = with_wrong_time(row)
    found = run_filter(cls, list(map(Publish, hits)) if one_by_one else hits, Hit)
    assert (found.contents, found.errors) == (counts_of(hits), [])


def test_the_keys_of_an_unshared_filter_expire_in_a_real_pause():
    hits = [Hit(n % 2, PAST + n + YEAR * (n // 4)) for n in range(8)]
    assert run_filter(Counting, hits, Hit).contents == counts_of(hits[:4]) * 2


@pytest.mark.slow
@pytest.mark.parametrize("cls", [Counting, Alarmed])
def test_key_groups_leave_out_a_wrong_time_too(cls):
    hits = with_wrong_time(9)
    with ab.Fabric(["a", "b"]) as fabric:
        channel = fabric.channel("hits", Hit)
        with channel.derive(cls, at=["a", "b"]).subscribe(timeout=30) as results:
            with channel.supplier() as supplier:
                supplier.publish_batch(hits)
            channel.close()
            assert [each.content for each in results] == counts_of(hits)
