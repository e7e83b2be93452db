"""One filter over two channels: large orders, priced by the latest quote of the NYSE.

Each parent sends only what the filter wants of it: small orders and the quotes of other venues
never leave their suppliers.
"""

from dataclasses import dataclass

import activebroker as ab


@dataclass(frozen=True)
class Order:
    name: str
    size: int


@dataclass(frozen=True)
class Quote:
    name: str
    price: float
    venue: str


@dataclass(frozen=True)
class Priced:
    name: str
    value: float


class Price(ab.FIFOFilter):
    output = Priced

    def __init__(self):
        self.prices = ab.StateDict()

    def enqueue(self, event):
        it = event.content
        if event.channel == "venues":
            if it.venue == "NYSE":
                self.prices[it.name] = it.price
        elif it.size >= 10 and it.name in self.prices:
            super().enqueue(event.replace(Priced(it.name, it.size * self.prices[it.name])))


def run(fabric: ab.Fabric) -> list[Priced]:
    orders, quotes = fabric.channel("desks", Order), fabric.channel("venues", Quote)
    priced = fabric.derive([orders, quotes], Price, at="atlanta")
    got = []
    with priced.subscribe() as events, orders.supplier() as desk, quotes.supplier() as feed:
        for price, size in ((82.5, 20), (85.0, 30)):
            feed.publish_batch([Quote("IBM", price, "NYSE"), Quote("IBM", 1.0, "elsewhere")])
            feed.flush(acknowledged=True)  # two parents have no order between them otherwise
            desk.publish_batch([Order("IBM", 1), Order("IBM", size)])
            got.append(next(iter(events)).content)
            priced.move(to="dallas")
    orders.close()
    quotes.close()
    print(got)
    return got


if __name__ == "__main__":
    with ab.Fabric(brokers=["atlanta", "dallas"]) as fabric:
        run(fabric)
