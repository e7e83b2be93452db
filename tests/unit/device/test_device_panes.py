"""The panes that a small device aggregates, against plain Python and against a broker's run."""

import json
import math
import random
from collections import defaultdict
from dataclasses import dataclass
from datetime import UTC, datetime
from fractions import Fraction

import pytest
from device_programs_for_tests import Derived

from activebroker.events import JSON, Event, build_batch, type_of
from activebroker.filters.event_time.alignment import Facts
from activebroker.filters.source.chain import ChainRunner
from activebroker.runners.aligned.operator_runner import OperatorRunner
from activebroker.runners.loans import RESULTS, DeviceResult, lend
from activebroker.runners.results import RunContext
from activebroker.windows import Aggregate, Count, Hopping, Max, Mean, Min, Session, Sum, Tumbling

ALL = {"n": Count(), "known": Count("v"), "sum": Sum("v"), "mean": Mean("v")}
ALL |= {"low": Min("v"), "top": Max("v")}


@dataclass
class Floats:
    at: float
    k: str | None
    v: float | None


@dataclass
class Ints:
    at: int
    k: str | None
    v: int | None


class Halves:
    """Both halves of a window at a broker, and a device that may borrow the first."""

    def __init__(self, window, cls=None, **options):
        whole = Aggregate(window, key="k", time="at", partial=True, **options)
        first, second = whole.halves(JSON if cls is None else type_of(cls))
        self.first = Derived(first, cls)
        self.second = Derived(second, self.first.payload.output.cls)
        self.half, self.merger = map(self._runner, (self.first, self.second))
        self.results, self.letters, self.gaps, self.sent = [], [], {}, 0
        self.device = None

    def _runner(self, step):
        return OperatorRunner(step.payload, step.envelope, "c")

    def _run(self, runner, items, above=()):
        spans = tuple(("a", (1, 0)) for _ in items)
        result = runner.run(
            items, RunContext(facts=Facts(stream=1, decides=True, above=above), spans=spans)
        )
        self.letters += [each.seq for each in (*result.failures, *result.late_samples)]
        self.gaps |= result.gaps
        return result

    def take(self, item):
        panes = self._run(self.half, [item])
        self._note(self._run(self.merger, panes.batches, panes.standing.output).batches)

    def _note(self, batches):
        self.results += [vars(each) for batch in batches for each in batch.contents()]

    def restart(self):
        saved, self.half = self.half.snapshot(), self._runner(self.first)
        self.half.restore(saved)
        if self.device:
            self.states |= self.device.take_changes().states
            self.device = ChainRunner(self.loan.program, "a", self.states)

    def borrow(self):
        self.loan = lend(self.half, self.first.payload, self.first.envelope, "a")
        self.states = dict(self.loan.states)
        self.device = ChainRunner(self.loan.program, "a", self.states)

    def hand_back(self, seq):
        self.send(seq, "", json.dumps(self.states | self.device.take_changes().states))
        self.device = None

    def send(self, seq, output, state=""):
        self.sent += len(output) + len(state)
        row = Event(DeviceResult(output, state, "0.x"), RESULTS.name, "a", seq, 0)
        self.take(build_batch(RESULTS, [row]))

    def publish(self, seq, values):
        if self.device is None:
            type_ = self.first.type
            self.take(build_batch(type_, [Event(type_.check(values, ""), type_.name, "a", seq, 0)]))
        elif output := self.device.run(seq, 0, json.dumps(values)):
            self.send(seq, output)

    def end(self, seq):
        if self.device:
            self.hand_back(seq)
        self.take("a")
        self._note(self.merger.end_all().batches)

    def found(self):
        return {
            (each["k"], each["start"]): [_shown(each[name]) for name in ALL]
            for each in self.results
        }


def _shown(value):
    return "nan" if value != value else value


def draw_events(draw, cls):
    """Their floats are quarters, so no sum is rounded."""
    now, events = draw.choice([-20, 0, 1_700_000_000]), []
    for _ in range(draw.randrange(20, 120)):
        now += draw.choice([0, 0, 0, 1, 1, 2, 17] if draw.random() < 0.5 else [0])
        at = now - draw.choice([0, 0, 0, 0, 1, 3, 12])
        at += 0 if cls is Ints else draw.choice([0, 0.25, 0.5])
        values = [None, draw.randrange(-9, 9), draw.randrange(-9, 9)]
        values += {Ints: [2**40], None: [0.25, -1.5], Floats: [0.25, math.nan]}[cls]
        events.append({"at": at, "k": draw.choice(["x", "x", "y", None]), "v": draw.choice(values)})
    return events


def expected(events, size, hop, lateness, late):
    windows, letters, newest = defaultdict(list), [], -math.inf
    for seq, event in enumerate(events):
        newest = max(newest, at := event["at"])
        last = math.floor(Fraction(at) / hop) * hop
        starts = [start for start in range(last, last - size - hop, -hop) if at < start + size]
        is_late = late == "event" and at < newest - lateness
        counting = [e for e in starts if e + size > newest - lateness and not is_late]
        letters += [seq] * (counting != starts)
        for start in counting:
            windows[event["k"], start].append(event["v"])
    return {key: list(map(_shown, _aggregates(e))) for key, e in windows.items()}, letters


def _aggregates(values):
    if not (known := [each for each in values if each is not None]):
        return len(values), 0, None, None, None, None
    ranked = sorted(known, key=lambda each: math.inf if each != each else each)
    return len(values), len(known), sum(known), sum(known) / len(known), ranked[0], ranked[-1]


@pytest.mark.parametrize("seed", range(120))
@pytest.mark.slow
def test_windows_equal_plain_python_wherever_their_events_are_aggregated(seed):
    draw = random.Random(seed)
    cls, (size, hop) = draw.choice([None, Floats, Ints]), draw.choice([(5, 5), (10, 5), (7, 3)])
    lateness, late = draw.choice([0, 0, 2, 11]), draw.choice(["window", "event"])
    window = Tumbling(size) if size == hop else Hopping(size, hop)
    mixed, plain = (Halves(window, cls, lateness=lateness, late=late, **ALL) for _ in range(2))
    mixed.borrow()
    for seq, values in enumerate(events := draw_events(draw, cls)):
        if (fate := draw.random()) < 0.03:
            mixed.hand_back(seq) if mixed.device else mixed.borrow()
        elif fate < 0.08:
            mixed.restart()
        mixed.publish(seq, values)
        plain.publish(seq, values)
        assert mixed.found() == plain.found()  # no window waits longer
    mixed.end(len(events))
    plain.end(len(events))
    windows, letters = expected(events, size, hop, lateness, late)
    assert (mixed.found(), len(mixed.results), mixed.gaps) == (windows, len(windows), {})
    assert sorted(mixed.letters) == sorted(plain.letters)
    assert bool(mixed.letters) == bool(letters)


def both(events, window=Tumbling(10), **options):  # noqa: B008
    runs = [Halves(window, **options | ALL) for _ in range(2)]
    runs[0].borrow()
    for each in runs:
        for seq, values in enumerate(events):
            each.publish(seq, values)
        each.end(len(events))
    assert runs[0].found() == runs[1].found() and not runs[0].gaps
    assert sorted(runs[0].letters) == sorted(runs[1].letters)
    return runs[0]


def test_a_pane_costs_its_first_event_and_a_row_for_each_key():
    events = [{"at": n / 100, "k": "xy"[n % 2], "v": n % 7} for n in range(3000)]
    assert both(events).sent * 50 < len(json.dumps(events))


def test_what_an_aggregate_refuses_is_the_brokers_dead_letter():
    odd = [{"v": "high"}, {"v": True}, {"k": [1]}, {"at": None}, {"k": 1}, {"k": 1.5}, {"v": 2**62}]
    events = [{"at": 1, "k": "x", "v": 2} | each for each in ({}, {}, *odd, {})]
    assert {2, 5} <= set(both([*events, {"at": 2}, {"k": "x"}]).letters)


def test_times_may_be_iso_strings_or_tenths():
    dates = [datetime.fromtimestamp(1_700_000_000 + n * 0.7, UTC).isoformat() for n in range(60)]
    assert len(both([{"at": at, "k": "x", "v": 1} for at in dates]).results) == 5
    tenths = [{"at": n // 3 / 10, "k": "x", "v": n} for n in (*range(60), 50, 53, 55, 57)]
    both(tenths, Hopping(0.3, 0.2), lateness=0.1)


@pytest.mark.parametrize("rows", [{0}, {1}, {25}, {25, 30}, {59}])
@pytest.mark.parametrize("restarts", [False, True])
def test_one_wrong_time_makes_no_event_late(rows, restarts):
    halves = Halves(Tumbling(10), **ALL)
    halves.borrow()
    for seq in range(60):
        halves.publish(seq, {"at": 1_700_000_000 + seq + 10**6 * (seq in rows), "k": "x", "v": 1})
        if restarts:
            halves.restart()
    assert len(halves.results) >= 4  # the watermark has advanced
    halves.end(60)
    assert (sum(each["n"] for each in halves.results), halves.letters, halves.gaps) == (60, [], {})


def test_a_device_aggregates_again_after_a_long_pause():
    events = [{"at": n / 100 + 10**6 * (n // 1500), "k": "x", "v": n % 7} for n in range(3000)]
    assert both(events).sent * 40 < len(json.dumps(events))


def test_many_keys_leave_before_their_pane_closes():
    assert len(both([{"at": 1, "k": n % 1200, "v": n} for n in range(1300)]).results) == 1200


@pytest.mark.parametrize(
    "output",
    [
        "null",
        '[["time","soon"]]',
        '[["time",50.0],["pane",0,["a0_0"],[[["x"],1,0]]]]',
        '[["pane",0,["a0_0"],[[["x"],"1",0]]]]',
        '[["event",0,0,null]]',
    ],
)
def test_what_a_device_garbles_is_a_gap(output):
    halves = Halves(Tumbling(10), n=Count())
    halves.send(0, output)
    halves.publish(1, {"at": 70, "k": "x"})
    halves.end(2)
    assert halves.gaps == {("state_lost", "a"): (0, 0)} and len(halves.results) == 1


@pytest.mark.parametrize(
    ("window", "options", "reason"),
    [
        (Session(5), {}, "sessions"),
        (Tumbling(5), {"where": "v > 1"}, "where"),
        (Tumbling(5), {"big": Count(where="v > 1")}, "'big'"),
        (Tumbling(5), {"sum": Sum("meta.v")}, "nested field"),
    ],
)
def test_a_window_that_stays_at_the_broker_has_a_reason(window, options, reason):
    findings = Halves(window, n=Count(), **options).first.envelope.findings
    assert not findings.program and reason in findings.why_no_program
