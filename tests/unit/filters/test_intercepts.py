"""Which instances are told what, and what their hooks may do."""

import math
import threading
from typing import Any

import pytest
from running_for_tests import Trade, contents, runner, trades

from activebroker.core.errors import InvalidFilter
from activebroker.events import Event
from activebroker.filters import FIFOFilter, KeyedFilter
from activebroker.filters.intercepts import INTERCEPTS, Flow, Interception, Subscribers
from predicate_extract import FALSE, Predicate

pytestmark = pytest.mark.fast


class Told(FIFOFilter):
    """Forwards how often it was told."""

    def __init__(self) -> None:
        self.times = 0

    def enqueue(self, event: Event) -> None:
        super().enqueue(event.replace(Trade(event.supplier, self.times)))

    def on_load(self, load: Any) -> None:
        self.times += load > 0


def call(load: int, *suppliers: str, compares: bool = False) -> Interception:
    return Interception({"on_load": load}, frozenset(suppliers), compares)


def times(running: Any) -> list[float]:
    both = [trades(1.0, supplier="A"), trades(1.0, supplier="B")]
    return [each.price for each in contents(running.run(both))]


@pytest.mark.parametrize(
    ("shared", "first", "then"), [(False, [1, 0], [2, 2]), (True, [1, 1], [2, 2])]
)
def test_each_instance_is_told_news_once(shared: bool, first: list[int], then: list[int]) -> None:
    running = runner(Told, shared=shared)
    assert times(running) == [0, 0]
    running.intercept(call(1, "A"))
    assert times(running) == first
    for load in (1, 1, 2, 2):
        running.intercept(call(load, "A", "B"))
    assert times(running) == then


def test_it_is_found_out_whether_the_state_has_changed() -> None:
    running = runner(Told)
    times(running)
    loads = [(0, True), (1, True), (1, True), (2, False)]
    changed = [running.intercept(call(load, "B", compares=asked)).changed for load, asked in loads]
    assert changed == [False, True, False, False]


def test_a_state_that_cannot_be_taken_counts_as_changed() -> None:
    class Locks(Told):
        def on_load(self, load: Any) -> None:
            self.lock = threading.Lock()

    running = runner(Locks)
    times(running)
    assert running.intercept(call(1, "A", compares=True)).changed


@pytest.mark.parametrize("raises", [False, True])
def test_what_a_hook_forwards_is_dropped_with_a_word(raises: bool) -> None:
    class Forwards(FIFOFilter):
        def enqueue(self, event: Event) -> None:
            self.last = event

        def on_load(self, load: Any) -> None:
            super().enqueue(self.last)
            if raises:
                raise SystemExit("planted")

    running = runner(Forwards)
    times(running)
    result = running.intercept(call(1, "A"))
    (failure,) = result.failures
    assert not result.batches and times(running) == []
    assert ("planted" if raises else "on_load has forwarded an event") in failure.error


@pytest.mark.parametrize("hook", INTERCEPTS)
def test_hooks_that_would_never_run_are_refused(hook: str) -> None:
    async def unrun(self: object, fact: object) -> None: ...

    for method in (lambda self: None, unrun, 3):
        with pytest.raises(InvalidFilter, match=f"{hook} of Bad is not called"):
            runner(type("Bad", (Told,), {hook: method}))
    keyed = {"key": "name", "enqueue": Told.enqueue, hook: lambda self, fact: None}
    with pytest.raises(InvalidFilter, match=f"has {hook}: a keyed filter"):
        runner(type("Keyed", (KeyedFilter,), keyed))
    instance = Told()
    setattr(instance, hook, print)
    with pytest.raises(InvalidFilter, match="define it in the class"):
        runner(instance)


@pytest.mark.parametrize(
    ("rate", "waiting", "delay"), [(100, 50, 0.5), (0, 0, 0), (0, 1, math.inf), (math.inf, 0, 0)]
)
def test_the_delay_of_a_flow(rate: float, waiting: int, delay: float) -> None:
    assert Flow("late", "west", rate, waiting, 0).delay == delay


def test_what_subscribers_want_together() -> None:
    wants = {"a": Predicate.parse("x > 5"), "b": Predicate.parse("x > 3")}
    assert Subscribers(wants).wanted == wants["b"]
    assert Subscribers({}).wanted == FALSE
