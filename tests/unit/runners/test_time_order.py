"""The merged stream of all suppliers: its order, what is late, silence, jumps and spilling."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache
from itertools import accumulate
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from merging_for_tests import Driven, Hit
from sizes_for_tests import share

import activebroker as ab
from activebroker.core.errors import InvalidFilter
from activebroker.events import ANY, JSON, EventType, encode
from activebroker.runners.aligned import waiting
from activebroker.testing import Idle, Publish, run_filter
from activebroker.windows import Aggregate, Count, Tumbling

pytestmark = pytest.mark.fast


class Ordered(ab.KeyedFilter):
    key, time, lateness, shared = "page", "at", 2, True

    def enqueue(self, event):
        if event.content.page > 0:
            super().enqueue(event)


class Timed(Ordered):
    def enqueue(self, event):
        if event.content.page > 0:
            self.set_timer(event.content.at + 3)
            self.forward(event.content)

    def on_timer(self, time):
        self.forward(Hit(self.key, time, "timer"))


@cache
def variant(cls, **members):
    return type(cls.__name__, (cls,), members)


def hits(*times, page=1):
    return [Hit(page, at) for at in times]


def times(events):
    return [each.content.at for each in events]


FEW = settings(max_examples=share(200))
STREAM = st.lists(st.tuples(st.integers(0, 2), st.integers(-5, 4)), max_size=25).map(
    lambda rows: [Hit(page, row + jitter) for row, (page, jitter) in enumerate(rows)]
)
STREAMS = st.dictionaries(st.sampled_from("abc"), STREAM, min_size=1)


def play(driven, streams, data):
    """In batches, an interleaving and with moves that `data` draws."""
    left = {name: list(each) for name, each in streams.items()}
    while left:
        name = data.draw(st.sampled_from(sorted(left)))
        if count := min(len(left[name]), data.draw(st.sampled_from((1, 2, 5, 20)))):
            driven.publish(name, left[name][:count])
            del left[name][:count]
        else:
            driven.run(name)
            del left[name]
        if data.draw(st.integers(0, 5)) == 0:
            assert not driven.move()
    return driven.end()


@pytest.mark.slow
@FEW
@given(STREAMS, st.booleans(), st.data())
def test_events_come_by_time_supplier_and_number_unless_late_by_their_own(streams, pushed, data):
    driven = Driven(Ordered, streams, pushed)
    play(driven, streams, data)
    rows = [
        (hit.at, name, seq, hit.at < newest - 2)
        for name, stream in streams.items()
        for seq, (hit, newest) in enumerate(
            zip(stream, accumulate((each.at for each in stream), max), strict=True)
        )
        if hit.page > 0
    ]
    got = [(each.content.at, each.supplier, each.seq) for each in driven.events]
    assert got == sorted(row[:3] for row in rows if not row[3])
    assert sorted(driven.late) == sorted(row[1:3] for row in rows if row[3])


@pytest.mark.slow
@FEW
@given(STREAMS, st.data())
def test_timers_and_their_headers_depend_on_neither_batches_nor_arrival(streams, data):
    whole = Driven(Timed, streams, pushed=False)
    for name, stream in streams.items():
        whole.run(name) if not stream else (whole.publish(name, stream), whole.run(name))
    whole.end()
    cut = Driven(Timed, streams)
    play(cut, streams, data)
    assert cut.events == whole.events and cut.late == whole.late


@pytest.mark.slow
@FEW
@given(STREAM, st.sampled_from((None, 0, 2)), st.data())
def test_progress_gives_a_filter_of_one_supplier_the_result_of_all_events(stream, lateness, data):
    cls = variant(Timed, shared=False, lateness=lateness)
    pushed, everything = Driven(cls), Driven(cls, pushed=False)
    assert pushed.envelope.tracking is not None
    assert play(pushed, {"a": stream}, data) == play(everything, {"a": stream}, data)
    wanted = [each for each in everything.late if stream[each[1]].page > 0]
    assert [each for each in pushed.late if stream[each[1]].page > 0] == wanted


def test_unwanted_events_in_order_are_not_sent_and_still_run_timers():
    driven = Driven(Timed, "a")
    driven.publish("a", [*hits(0), *hits(*range(1, 100), page=0)])
    assert (driven.sent, times(driven.events)) == (1, [0, 3])


@dataclass(frozen=True)
class Stamped:
    page: int
    at: datetime | None


@pytest.mark.parametrize(
    ("type_", "make", "time"),
    [
        (EventType.of(Stamped), Stamped, lambda n: datetime(2026, 1, 1) + timedelta(seconds=n)),
        (JSON, lambda page, at: {"page": page, "at": at}, lambda n: n + 0.5),
        (JSON, lambda page, at: {"page": page, "at": at}, lambda n: 2**60 + 1000 * n + 129),
        (ANY, Stamped, lambda n: datetime.fromtimestamp(1.7e9 + n / 3, UTC)),
    ],
)
def test_each_kind_of_time_is_merged_and_an_event_without_one_is_lost_alone(type_, make, time):
    class Everything(ab.KeyedFilter):
        key, time, lateness, shared = "page", "at", 0, True

        def enqueue(self, event):
            super().enqueue(event)

    driven = Driven(Everything, "ab", type_=type_)
    driven.publish("a", [make(1, time(1)), make(1, None), make(1, time(3))])
    driven.publish("b", [make(1, time(n)) for n in (0, 1, 1, 2, 3)])
    assert driven.end() == [make(1, time(n)) for n in (0, 1, 1, 1, 2, 3, 3)]
    assert [(each.supplier, each.seq) for each in driven.failures] == [("a", 1)]
    assert not driven.late


def test_a_decision_freezes_the_runner_until_it_is_saved_also_across_a_move():
    driven = Driven(Ordered, "ab")
    standing = driven.publish("a", hits(0, 9))
    assert (standing.holder, standing.waiting) == ("b", 2)
    assert driven.run(heard=frozenset("a"), saves=True).frozen
    driven.move()
    assert driven.run(saves=True).frozen and not driven.events
    assert not driven.run(saves=True, thaws=True).frozen and times(driven.events) == [0]
    driven.publish("b", hits(3, 8))
    assert times(driven.events[:1]) == [0] and driven.end() == hits(0, 8, 9)
    assert driven.late == [("b", 0)]


def test_a_recovered_runner_keeps_its_suppliers_until_it_may_decide():
    driven = Driven(Ordered, "a")
    batch = encode(driven.type, hits(20, 30), "a", 0, 0)
    assert driven.run(batch, opened={"b": 1}, decides=False).undecided
    assert times(driven.events) == [20]
    assert driven.run().holder == "b"


def counted(**options):
    return Aggregate(Tumbling(60), time="at", n=Count(), **options)


def test_on_a_quiet_stream_time_follows_the_wall_clock():
    driven = Driven(counted(idle_timeout=5), "a")
    driven.publish("a", hits(10, 20))
    assert driven.run(heard=frozenset(), quiet=5.0).patience == pytest.approx(40, abs=0.01)
    driven.publish("a", hits(21))
    driven.run(heard=frozenset(), quiet=39.5)
    assert [each.content.n for each in driven.events] == [3] and not driven.late


def test_close_on_idle_closes_all_windows_at_once():
    driven = Driven(counted(idle_timeout=5, close_on_idle=True, lateness=100), "a")
    driven.publish("a", hits(10, 70))
    for _ in range(2):
        standing = driven.run(heard=frozenset(), quiet=5.0)
    assert [each.content.end for each in driven.events] == [60, 120] and not standing.pending


def test_a_declared_supplier_is_never_idle_and_holds_time_until_it_closes():
    driven = Driven(counted(idle_timeout=5, suppliers=["b"]), "a")
    driven.publish("a", hits(10, 200))
    assert driven.run(heard=frozenset(), quiet=1000.0).holder == "b" and not driven.events
    driven.run("b")
    assert [each.content.end for each in driven.events] == [60]


def test_an_idle_step_of_a_test_releases_what_waits():
    assert run_filter(Ordered, [Publish(Hit(1, 5))], end=False).contents == []
    assert run_filter(Ordered, [Publish(Hit(1, 5)), Idle()], end=False).contents == hits(5)


class Once(ab.KeyedFilter):
    key, time, ttl = "page", "at", 3600

    def __init__(self):
        self.seen = False

    def enqueue(self, event):
        if not self.seen:
            self.seen = True
            super().enqueue(event)


def test_an_event_whose_key_expires_as_it_is_made_is_reported():
    result = run_filter(Once, [Hit(0, 86_400), *hits(1, 2)])
    assert result.contents == [Hit(0, 86_400), *hits(1, 2)]
    assert ["max_jump" in each.error for each in result.errors] == [True, True]


@pytest.mark.slow
@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("place", [0, 1, 2])
@pytest.mark.parametrize("size", [1, 9])
def test_with_max_jump_one_wrong_time_costs_nothing_and_a_real_gap_counts(shared, place, size):
    stream = hits(1, 2, 3, 4, 50_000, 50_001, 50_002)
    stream.insert(place, Hit(0, 86_400))
    driven = Driven(variant(Once, shared=shared, watermark=ab.Watermark(max_jump=600)), "a")
    for first in range(0, len(stream), size):
        driven.publish("a", stream[first : first + size])
        driven.move()
    assert sorted(each.at for each in driven.end()) == [1, 50_000, 86_400]
    assert not driven.late and not driven.failures


def test_a_stream_of_nothing_but_gaps_keeps_working():
    driven = Driven(counted(max_jump=10), "a")
    for at in (0, 1000, 2000, 3000):
        driven.publish("a", hits(at))
    assert [each.content.start for each in driven.events] == [0, 960]


def test_waiting_events_spill_and_each_block_is_saved_once(monkeypatch):
    monkeypatch.setattr(waiting, "IN_MEMORY", 20_000)
    monkeypatch.setattr(waiting, "RELEASED", 10_000)
    driven = Driven(variant(Ordered, watermark=ab.Watermark(max_waiting=100_000)), "ab")
    for first in range(0, 4000, 100):
        standing = driven.publish("a", hits(*range(first, first + 100)))
        assert sum(map(len, (each.snapshot for each in _large(driven.snapshot())))) < 25_000
    assert standing.ahead == ("a",) and standing.waiting == 4000
    assert driven.written == len(driven.blocks) > 5
    assert not driven.move()
    driven.publish("b", hits(*range(0, 4000, 7)))
    assert [each.at for each in driven.end()] == sorted([*range(4000), *range(0, 4000, 7)])
    assert not [name for name in driven.store.blocks if name.startswith("waiting")]


def _large(state):
    return [each for each in state.values() if not isinstance(each, bytes)]


STORED = Path(__file__).parents[1] / "compatibility" / "filters" / "aligned-1.state"


def test_a_stored_state_continues_and_a_newer_one_is_refused_as_newer():
    """Of `Timed`: a has published 0, 9 and a late 1, b 4 and its end, c an unwanted 3."""
    driven, state = Driven(Timed, "abc"), STORED.read_bytes()
    assert not driven.move({"": state})
    driven.publish("c", hits(5))
    assert [(each.at, each.note) for each in driven.end()] == [
        *((3, "timer"), (4, ""), (5, ""), (7, "timer"), (8, "timer"), (9, ""), (12, "timer"))
    ]
    assert driven.late == [("a", 2)]
    (error,) = driven.move({"": state[:4] + b"\x03" + state[5:]})
    assert "newer than this release" in error


def test_a_subclass_may_have_a_watermark_of_its_own():
    assert run_filter(variant(Ordered, watermark=17), hits(2, 1)).contents == hits(1, 2)


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"suppliers": "east"}, "list of names"),
        ({"idle_timeout": 0}, "above 0"),
        ({"close_on_idle": True}, "needs an idle_timeout"),
        ({"max_waiting": 1.5}, "number of bytes"),
        ({"idle_timeout": 1}, "a time field and let it be shared"),
    ],
)
def test_options_that_cannot_work_are_refused(options, words):
    with pytest.raises(InvalidFilter, match=words):
        run_filter(variant(Once, shared=False, watermark=ab.Watermark(**options)), hits(1))


def test_a_backlog_of_many_suppliers_is_released_in_large_parts(monkeypatch):
    """Their runs overlap in time, and together are more than one release takes."""
    monkeypatch.setattr(waiting, "RELEASED", 10_000)
    room = waiting.WaitingRuns({}, None, np.int64)
    for number in range(24):
        room.add(waiting.WaitingRun(f"p{number}", number, np.arange(number, 24_000, 24)))
    parts = []
    while room:
        parts.append(np.concatenate([run.keys for run in room.take((24_000, "", 0))]))
    assert len(parts) <= 24
    assert np.concatenate(list(map(np.sort, parts))).tolist() == list(range(24_000))
