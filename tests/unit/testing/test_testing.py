"""`activebroker.testing`: its results are those of a fabric, and it finds faulty snapshots."""

import itertools
import math
import pickle
import subprocess
import sys
import threading
from dataclasses import dataclass
from datetime import UTC, datetime

import numpy as np
import pytest
from brokers_for_tests import until

import activebroker as ab
from activebroker import errors
from activebroker.testing import (
    End,
    Idle,
    Intercept,
    Publish,
    SnapshotMismatch,
    check_snapshots,
    run_filter,
)

pytestmark = pytest.mark.fast


@dataclass(frozen=True)
class Trade:
    name: str
    price: float
    at: int = 0


@dataclass(frozen=True)
class Block(Trade):
    size: int = 0


class Above(ab.FIFOFilter):
    def __init__(self, limit):
        self.limit = limit

    def enqueue(self, event):
        if event.content.price > self.limit:
            super().enqueue(event)


class Sum(ab.FIFOFilter):
    output = object

    def on_start(self):
        self.total, self.lock = 0, threading.Lock()

    def enqueue(self, event):
        self.total, self.last = self.total + event.content.price, event
        super().enqueue(event.replace(self.total))

    def on_end(self):
        super().enqueue(self.last.replace("end"))


class SumOfAll(Sum):
    shared = True


class Inverse(ab.FIFOFilter):
    def enqueue(self, event):
        super().enqueue(event.replace(Trade("1/x", 1 / event.content.price)))


class Stopping(Inverse):
    on_error = "stop"


class Windows(ab.KeyedFilter):
    key, time, lateness, ttl, output = "name", "at", 2, 15, object

    def on_start(self):
        self.prices = ab.StateDict()

    def enqueue(self, event):
        end = event.content.at // 10 * 10 + 10
        self.prices.setdefault(end, []).append(event.content.price)
        self.set_timer(end)

    def on_timer(self, time):
        self.forward((self.key, time, self.prices.pop(time)))

    def on_expire(self):
        self.forward((self.key, "expired"))


class Tally(ab.FIFOFilter):
    output = object
    count = ab.Shared(0, "lease")

    def enqueue(self, event):
        self.count.update(1)
        super().enqueue(event.replace(self.count.value))


class Sharp(ab.FIFOFilter):
    """Prints only for the events that its predicate selects."""

    effects = "ignore"

    def enqueue(self, event):
        print("seen")
        if event.content.price > 100:
            super().enqueue(event)


class History(ab.FIFOFilter):
    output = object

    def on_start(self):
        self.prices = ab.StateDict()

    def enqueue(self, event):
        self.prices.setdefault(event.content.name, []).append(event.content.price)
        super().enqueue(event.replace(len(self.prices[event.content.name])))


TRADES = [
    Publish(Trade("IBM", 90, 1), supplier="NYSE"),
    Publish(Trade("SAP", 120, 3), supplier="NYSE"),
    Publish(Block("IBM", 130, 4, 500), supplier="LSE"),
    Publish(Trade("IBM", 0, 14), supplier="NYSE"),
    Publish(Trade("SAP", 150, 5), supplier="NYSE"),
    Publish(Trade("SAP", 80, 31), supplier="LSE"),
    Publish(Trade("IBM", 101, 40), supplier="NYSE"),
]
OF_ONE = [Publish(each.content, supplier="NYSE") for each in TRADES]
# Where the order among suppliers matters, a fabric is only repeatable with one.
CASES = {
    "function": (lambda trade: 100 / trade.price < 1, TRADES),
    "class with arguments": ((Above, 100), TRADES),
    "instance": (Above(125), TRADES),
    "state and hooks": (Sum, TRADES),
    "errors": (Inverse, TRADES),
    "stop": (Stopping, OF_ONE),
    "keyed": (Windows, TRADES),
    "shared": (SumOfAll, OF_ONE),
    "shared objects": (Tally, OF_ONE),
    "StateDict": (History, TRADES),
    "each": ({"dear": (Above, 100), "IBM": lambda trade: trade.name == "IBM"}, TRADES),
}


def by_supplier(events):
    # By repr: a subscriber gets a stand-in for a subtype that no channel or filter names.
    found = [(each.supplier, each.seq, each.type, repr(each.content)) for each in events]
    return sorted(found, key=lambda each: each[0])


def lost(failures):
    return sorted((each.filter, each.supplier, each.seq, each.error) for each in failures)


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES)
def test_the_result_is_that_of_a_fabric(fabric, case):
    filter, steps = CASES[case]
    result = run_filter(filter, steps)
    trades = fabric.channel("trades", Trade)
    derived = (trades.derive_each if case == "each" else trades.derive)(filter, at="atlanta")
    events, stopped = [], False
    with derived.subscribe(timeout=30) as subscription:
        suppliers = {name: trades.supplier(name) for name in {each.supplier for each in steps}}
        for step in steps:
            suppliers[step.supplier].publish(step.content)
        for supplier in suppliers.values():
            supplier.close()
        trades.close()
        try:
            for event in subscription:
                events.append(event)
        except errors.FilterStopped:
            stopped = True
    until(lambda: len(derived.errors) >= len(result.errors), "the errors")
    assert events and by_supplier(result.events) == by_supplier(events)
    assert lost(result.errors) == lost(derived.errors)
    assert result.stopped == stopped
    assert bool(result.errors) == (case in ("function", "errors", "stop", "keyed"))


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES)
def test_a_sound_filter_survives_snapshots(case):
    assert check_snapshots(*CASES[case]) == run_filter(*CASES[case])


class Limits(ab.FIFOFilter):
    limit = 0

    def enqueue(self, event):
        if event.channel == "limits":
            self.limit = event.content
        elif event.content.price > self.limit:
            super().enqueue(event)


def test_several_parents_give_the_result_of_a_fabric(fabric):
    types = {"trades": Trade, "limits": object}
    first = [Publish(each.content, channel="trades") for each in TRADES if each.supplier == "NYSE"]
    channels = [fabric.channel(*each) for each in types.items()]
    with fabric.derive(channels, Limits).subscribe(timeout=30) as subscription:
        channels[0].supplier("supplier").publish_batch([each.content for each in first])
        events = list(itertools.islice(subscription, 4))
    assert by_supplier(run_filter(Limits, first, types).events) == by_supplier(events)
    result = check_snapshots(Limits, [Publish(125, channel="limits"), *first], types)
    assert [each.price for each in result.contents] == [150]


def test_the_filter_sees_only_what_its_predicate_selects(capsys):
    assert len(run_filter(Sharp, TRADES).events) == capsys.readouterr().out.count("seen") == 4


def test_timers_follow_the_time_of_publication_and_the_end():
    class Silence(ab.KeyedFilter):
        def key(self, content):
            return content

        def enqueue(self, event):
            self.set_timer(event.time + 10**9)

        def on_timer(self, time):
            self.forward((self.key, time))

    steps = ["a", Publish("b", time=datetime.fromtimestamp(2, UTC)), "c"]
    assert run_filter(Silence, steps, end=False).contents == [("a", 10**9)]
    assert run_filter(Silence, steps).contents[1:] == [("b", 3 * 10**9), ("c", 3 * 10**9)]


def test_a_stream_that_ends_begins_again_with_a_new_instance():
    result = check_snapshots(Sum, [Trade("IBM", 1), End(), Trade("IBM", 2)], end=False)
    assert [(each.seq, each.content) for each in result.events] == [(0, 1), (0, "end"), (0, 2)]


def test_idle_and_intercept_hooks_run_at_their_steps():
    class Shedding(ab.FIFOFilter):
        idle_after, busy = 1.0, False

        def on_load(self, load):
            self.busy = load.cores > 0.9

        def enqueue(self, event):
            self.last = event
            if not self.busy:
                super().enqueue(event)

        def on_idle(self):
            super().enqueue(self.last.replace("idle"))

    steps = [1, Intercept(on_load=ab.Load(1.0, 1.0, 0)), 2, Idle()]
    steps += [Intercept(on_load=ab.Load(0.1, 0.1, 0)), 3]
    assert check_snapshots(Shedding, steps).contents == [1, "idle", 3]


def test_sequential_updates_are_seen_at_the_next_event():
    class Sequential(Tally):
        count = ab.Shared(0, "sequential")

    assert check_snapshots(Sequential, [1, 1, 1]).contents == [0, 1, 2]


def test_the_event_type_is_inferred_or_given():
    assert run_filter(Above(0), [Block("a", 1), Trade("b", 2)]).events[1].type == "Trade"
    assert run_filter(Above(0), [{"name": "a", "price": 1}], Trade).contents == [Trade("a", 1.0)]
    assert run_filter(lambda each: each["a"], [{"a": 1}, {"a": 0}], ab.Json).contents == [{"a": 1}]
    assert run_filter(Above(0), []).events == []


@pytest.mark.parametrize(
    ("filter", "contents", "type", "error", "message"),
    [
        (42, [1], None, errors.InvalidFilter, "Expected a FIFOFilter"),
        (lambda trade: trade.prize, TRADES, None, errors.UnknownField, "prize"),
        (Above(threading.Lock()), TRADES, None, errors.FilterNotPicklable, "lock"),
        (Sum, [Trade("IBM", "high")], None, errors.EventRefused, "price"),
        (Sum, Trade("IBM", 1), None, errors.InvalidOption, "contents is a list"),
        (Sum, [End("NYSE")], None, errors.InvalidOption, "ends no stream"),
        (Sum, [Publish(1, time=1.5)], None, errors.InvalidOption, "nanoseconds"),
        (Sum, [Publish(1, time=datetime(2020, 1, 1))], None, errors.InvalidOption, "time zone"),
        (Sum, [Publish(1, channel="a")], None, errors.InvalidOption, "several parents"),
        (Limits, [1], {"a": object, "b": object}, errors.InvalidOption, "'a', 'b'"),
        (Limits, [], {"a": object}, errors.InvalidOption, "two or more"),
    ],
)
def test_bad_input_is_refused(filter, contents, type, error, message):
    with pytest.raises(error, match=message):
        run_filter(filter, contents, type)


# -- faults that check_snapshots finds -----------------------------------------------------------


class Counting(ab.FIFOFilter):
    count = 0

    def enqueue(self, event):
        self.count += event.content
        super().enqueue(event.replace(self.count))


class Forgetful(Counting):
    def snapshot(self):
        return b""

    def restore(self, state):
        pass


class Unreadable(Counting):
    def restore(self, state):
        raise ValueError("no state")


class Draining(Counting):
    def snapshot(self):
        state, self.count = super().snapshot(), 0
        return state


class Locking(Counting):
    def enqueue(self, event):
        if event.content == 5:
            self.locks = [threading.Lock()]
        super().enqueue(event)


class Global(ab.FIFOFilter):
    numbers = []

    def enqueue(self, event):
        self.numbers.append(0)
        super().enqueue(event.replace(len(self.numbers)))


class Summary(ab.FIFOFilter):
    """Its snapshot lacks what only its last result shows."""

    def on_start(self):
        self.all = []

    def enqueue(self, event):
        self.all.append(event.content)
        self.last = event

    def on_end(self):
        super().enqueue(self.last.replace(self.all))

    def snapshot(self):
        return pickle.dumps(getattr(self, "last", None))

    def restore(self, state):
        self.all, self.last = [], pickle.loads(state)


@pytest.mark.parametrize(
    ("filter", "after", "at", "message"),
    [
        (Forgetful, 1, 2, r"after contents\[1\] = 5\nAt contents\[2\] = 7:\n.*: 12 .*\n.*: +7 "),
        (Unreadable, 0, 0, "cannot be restored .* no state"),
        (Draining, None, 2, "changed by taking snapshots"),
        (Locking, 1, 1, "cannot be saved .* locks"),
        (Global, None, 0, "not repeatable"),
        (Summary, 0, 3, "At the end"),
    ],
)
def test_a_faulty_snapshot_is_located(filter, after, at, message):
    with pytest.raises(SnapshotMismatch, match=message) as caught:
        check_snapshots(filter, [0, 5, 7])
    assert (caught.value.after, caught.value.at) == (after, at)
    assert caught.value.expected != caught.value.actual


class Plain:
    def __init__(self, value):
        self.value = value


@pytest.mark.parametrize("content", [math.nan, np.arange(3), Plain(1), Trade("IBM", math.nan)])
def test_contents_that_are_unequal_to_their_copies_are_no_mismatch(content):
    assert len(check_snapshots(lambda _: True, [content, content]).events) == 2


# -- pytest --------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    "header",
    [
        "from activebroker.testing import run_filter\npytest_plugins = ['activebroker.testing']",
        "from activebroker.testing import fabric",
    ],
)
def test_the_fixture_has_brokers(tmp_path, header):
    test = "def test(fabric):\n    fabric.channel('c', object).derive(abs, at='houston')"
    (tmp_path / "test_user.py").write_text(f"{header}\n{test}\n")
    command = [sys.executable, "-m", "pytest", "-q", "-W", "error"]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert "1 passed" in ran.stdout, ran.stdout + ran.stderr


@pytest.mark.slow
def test_the_module_works_without_pytest():
    program = (
        "import sys; sys.modules['pytest'] = None; from activebroker.testing import *; "
        "assert check_snapshots(lambda n: n > 1, [1, 2]).contents == [2]"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
