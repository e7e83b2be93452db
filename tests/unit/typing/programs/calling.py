"""A user's async filters. A line that ends with `# error` must be rejected, and no other."""

from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import assert_type

import activebroker as ab
from activebroker import aio


@dataclass(frozen=True)
class Order:
    cents: int


@dataclass(frozen=True)
class Risk:
    score: float


async def ask(order: Order) -> Risk | None:
    return Risk(order.cents)


async def ask_all(order: Order) -> list[Risk]:
    return [Risk(order.cents)]


async def ask_each(order: Order) -> AsyncIterator[Risk]:
    yield Risk(order.cents)


class Client:
    async def __call__(self, order: Order) -> Risk:
        return Risk(order.cents)


class Scores(ab.FIFOFilter[Order]):
    output = Risk

    async def on_start(self) -> None: ...

    async def enqueue(self, event: ab.Event[Order]) -> None:
        self.forward(await ask(event.content))


def blocking(orders: ab.Channel[Order], risks: ab.Channel[Risk]) -> None:
    assert_type(orders.derive(ask, concurrency=5), ab.Channel[Order])
    assert_type(orders.derive(Scores, retries=1), ab.Channel[Risk])
    assert_type(orders.map(ask, concurrency=100, timeout=5, retries=2), ab.Channel[Risk])
    assert_type(orders.map(Client), ab.Channel[Risk])
    assert_type(orders.map(Client()), ab.Channel[Risk])
    assert_type(orders.flat_map(ask_all), ab.Channel[Risk])
    assert_type(orders.flat_map(ask_each), ab.Channel[Risk])
    orders.derive(ab.Async(ab.Map(Client), timeout=0.5))
    orders.map(ask, concurrency="many")  # error
    risks.map(ask)  # error


async def awaiting(orders: aio.Channel[Order]) -> None:
    assert_type(await orders.map(ask, concurrency=100), aio.Channel[Risk])
    assert_type(await orders.flat_map(ask_each), aio.Channel[Risk])
