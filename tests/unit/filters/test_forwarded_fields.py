"""A filter that forwards its events shows the fields that it is really sent."""

from dataclasses import dataclass

import pytest

import activebroker as ab
from activebroker.testing import run_filter


@dataclass
class Order:
    id: int
    cents: int
    note: str


class Odd(ab.FIFOFilter):
    def enqueue(self, event):
        if sum(range(event.content.cents)) % 2:
            super().enqueue(event)


class Strict(Odd):
    on_error = "stop"


class Rising(ab.FIFOFilter):
    last = 0

    def enqueue(self, event):
        if event.content.cents > self.last:
            super().enqueue(event)
        self.last = event.content.cents


async def awaited(order):
    return order.cents > 0


@pytest.fixture(scope="module")
def fabric():
    with ab.Fabric(["dallas"]) as fabric:
        yield fabric


@pytest.mark.slow
@pytest.mark.parametrize("filter", [Odd, Strict, Rising, awaited])
def test_the_extraction_agrees_with_the_status(fabric, filter):
    orders = fabric.channel(filter.__name__, Order)
    contents = [Order(n, n % 3, "x") for n in range(300)]
    derived = orders.derive(filter, fields=["cents"], at="dallas")
    with derived.subscribe(fields=["id"], timeout=30) as events:
        (sent,) = (e["fields"] for e in fabric.status()["channels"] if e["name"] == derived.name)
        shown = derived.extraction.projection, sent and list(sent)
        assert shown == ((("cents",), ["cents", "id"]) if filter is Odd else (None, None))
        assert bool(derived.extraction.why_all) == (sent is None)
        with orders.supplier() as shop:
            for part in contents[:3], contents[3:]:
                shop.publish_batch(part)
                shop.flush(acknowledged=True)
        orders.close()
        expected = [each.id for each in run_filter(filter, contents).contents]
        assert [each.content.id for each in events] == expected != []
