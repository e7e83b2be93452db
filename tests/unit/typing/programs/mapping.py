"""A user's program with maps. A line that ends with `# error` must be rejected, and no other."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import assert_type

import activebroker as ab
from activebroker import aio
from activebroker.patterns import Pattern
from activebroker.windows import Tumbling


@dataclass(frozen=True)
class Item:
    cents: int


@dataclass(frozen=True)
class Order:
    items: list[Item]


def first(order: Order) -> Item | None:
    return order.items[0] if order.items else None


def every(order: Order) -> Iterator[Item]:
    yield from order.items


def blocking(orders: ab.Channel[Order], items: ab.Channel[Item]) -> None:
    assert_type(orders.map(first, at="a", stateless=True), ab.Channel[Item])
    assert_type(orders.map(lambda order: Item(len(order.items))), ab.Channel[Item])
    assert_type(orders.map(lambda order: {"cents": 1}, output=Item), ab.Channel[Item])
    assert_type(orders.flat_map(every), ab.Channel[Item])
    assert_type(orders.flat_map(lambda order: order.items), ab.Channel[Item])
    orders.map(lambda order: len(order.items))
    orders.map(lambda order: {"n": 1}, output=ab.Json)
    orders.map(lambda order: order.itemz)  # error
    items.map(first)  # error
    orders.map(first, keep="yes")  # error
    orders.derive(ab.Map(first)).upgrade(ab.FlatMap(every))
    Pattern(key=lambda order: len(order.items))
    Tumbling(86400, zone="Europe/Berlin")


async def awaiting(orders: aio.Channel[Order]) -> None:
    assert_type(await orders.map(first, on_error="stop"), aio.Channel[Item])
    assert_type(await orders.flat_map(every), aio.Channel[Item])
    await orders.map(lambda order: order.itemz)  # error
