"""Filters that are told of their surroundings, in real processes."""

import os
import signal
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

import pytest

import activebroker as ab


@dataclass(frozen=True)
class Tick:
    n: int
    note: str = ""


def flowing(supplier: ab.Supplier, events: ab.Subscription) -> Iterator[Tick]:
    """What becomes of one event after another."""
    while True:
        supplier.publish(Tick(supplier.published))
        yield next(iter(events)).content
        time.sleep(0.005)


def until(ticks: Iterator[Tick], true: Callable[[Tick], object]) -> list[Tick]:
    came = [next(ticks)]
    while not true(came[-1]):
        came.append(next(ticks))
    return came


class Listening(ab.FIFOFilter):
    def __init__(self) -> None:
        self.note = ""

    def enqueue(self, event: ab.Event) -> None:
        super().enqueue(event.replace(Tick(event.content.n, self.note)))

    def on_subscribers(self, subscribers: ab.Subscribers) -> None:
        self.note = ", ".join(sorted(map(str, subscribers.wants.values())))


@pytest.mark.slow
def test_a_filter_hears_of_its_subscribers_wherever_it_moves(anywhere: ab.Fabric) -> None:
    ticks = anywhere.channel("ticks", Tick)
    heard = ticks.derive(Listening)
    came = flowing(ticks.supplier(), heard.subscribe(timeout=60))
    for at in ("dallas", "consumer", "supplier"):
        until(came, lambda tick: tick.note == "TRUE")
        late = heard.derive(lambda tick: tick.n < 0, at="atlanta")
        late.subscribe()
        until(came, lambda tick: tick.note == "TRUE, n < 0")
        heard.move(to=at)
        late.close()
    assert not heard.errors


class Marking(ab.FIFOFilter):
    """Notes in each event how many it had seen whenever a hook was called."""

    def __init__(self) -> None:
        self.seen = 0
        self.note = ""

    def enqueue(self, event: ab.Event) -> None:
        self.seen += 1
        super().enqueue(event.replace(Tick(self.seen, self.note)))

    def on_emitted(self, counts: Any) -> None:
        self.note += f" {self.seen}"


@pytest.mark.slow
def test_what_hooks_did_survives_the_broker(brokers: Any, joined: ab.Fabric) -> None:
    ticks = joined.channel("ticks", Tick)
    marked = ticks.derive(Marking, at="dallas")
    flow = flowing(ticks.supplier(), marked.subscribe(timeout=60))
    came = until(flow, lambda tick: tick.note.count(" ") >= 3)
    os.kill(brokers.pid("dallas"), signal.SIGKILL)
    came += until(flow, lambda tick: tick.note.count(" ") >= came[-1].note.count(" ") + 3)
    assert [each.n for each in came] == list(range(1, len(came) + 1))
    assert all(later.note.startswith(tick.note) for tick, later in pairwise(came))
    brokers.pid("dallas")  # it is back, for other tests
