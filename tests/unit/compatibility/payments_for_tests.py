"""A durable fabric that runs half a stream at each start, in the current directory:

    python payments_for_tests.py first | second | upgraded

Open windows, partial matches, keyed state, key groups, a consumer group, a dead letter, a file
source and a file sink span the two halves. Each folder in `fabrics/` is what a release left after
the first half, so the filters here must not change.
"""

import json
import sys
from collections import Counter, defaultdict
from dataclasses import astuple, dataclass
from pathlib import Path

import activebroker as ab
from activebroker.patterns import Pattern
from activebroker.windows import Aggregate, Count, Hopping, Max, Session, Sum, Tumbling

HALF, ALL, BAD = 437, 900, 100


@dataclass(frozen=True)
class Payment:
    card: str
    at: int
    cents: int


def payment(n):
    return Payment(f"card{n * n % 7}", 3 * n, [50, 700, 99_000, 12, 4_000][n * 7 % 11 % 5] + n)


class Totals(ab.KeyedFilter):
    key = "card"
    shared = True
    output = Payment

    def __init__(self):
        self.cents = 0

    def enqueue(self, event):
        self.cents += event.content.cents
        self.forward(Payment(self.key, event.content.at, self.cents))


class Divided(Totals):
    shared = False


class Fails(ab.FIFOFilter):
    def enqueue(self, event):
        if event.content.at == 3 * BAD:
            raise ValueError("the bad one")


def deploy(fabric):
    payments = fabric.channel("payments", Payment)
    payments.log("logs/payments", at="a")
    window = {"key": "card", "time": "at", "suppliers": ["shop"], "n": Count()}
    probe = Pattern(key="card", time="at", within=200, suppliers=["shop"])
    filters = {
        "totals": (Totals, "a"),
        "divided": (Divided, ["a", "b"]),
        "tumbling": (Aggregate(Tumbling(500), **window, most=Max("cents")), "b"),
        "hopping": (Aggregate(Hopping(600, 200), **window, cents=Sum("cents")), ["a", "b"]),
        "sessions": (Aggregate(Session(100), **window), "a"),
        "probes": (
            probe.begin("small", lambda p: p.cents < 700).followed_by(
                "large", lambda p: p.cents > 50_000
            ),
            "b",
        ),
        "fails": (Fails, "a"),
    }
    derived = {
        name: payments.derive(f, at=at, name=name, keep=True) for name, (f, at) in filters.items()
    }
    for name, channel in derived.items():
        channel.log(f"logs/{name}", at="a")
    return payments, derived


def copy_new_lines(fabric, numbers):
    with Path("in.jsonl").open("a") as lines:
        lines.writelines(json.dumps({"n": n}) + "\n" for n in numbers)
    records = fabric.channel("records", ab.Json)
    odd = records.derive(lambda record: record["n"] % 2 == 1, at="a", name="odd", keep=True)
    sink = odd.add_sink("out.jsonl", at="a")
    source = records.add_source("in.jsonl", at="a", keep=True)
    source.resume()
    source.wait()
    return sink


def first_half():
    with ab.Fabric(brokers=["a", "b"], data="data") as fabric:
        payments, _ = deploy(fabric)
        with payments.supplier("shop", keep=True) as shop:
            shop.publish_batch([payment(n) for n in range(HALF)])
            shop.flush(acknowledged=True)
        with payments.subscribe(name="books", since=0, commit_every=None) as events:
            for _ in zip(range(40), events, strict=False):
                pass
            events.commit()
        copy_new_lines(fabric, range(HALF))


def expected():
    stream = [payment(n) for n in range(ALL)]
    sums, totals = Counter(), []
    tumbling, hopping, by_card = defaultdict(list), defaultdict(list), defaultdict(list)
    for p in stream:
        sums[p.card] += p.cents
        totals.append((p.card, p.at, sums[p.card]))
        tumbling[p.card, p.at // 500 * 500].append(p.cents)
        for back in range(3):
            hopping[p.card, (p.at // 200 - back) * 200].append(p.cents)
        by_card[p.card].append(p)
    probes = []
    for own in by_card.values():
        for index, small in enumerate(own):
            large = next((p for p in own[index + 1 :] if p.cents > 50_000), None)
            if small.cents < 700 and large and large.at - small.at < 200:
                probes.append((small.at, large.at))
    return {
        "totals": totals,
        "divided": totals,
        "tumbling": [
            (card, start, start + 500, len(c), max(c)) for (card, start), c in tumbling.items()
        ],
        "hopping": [
            (card, start, start + 600, len(c), sum(c)) for (card, start), c in hopping.items()
        ],
        "sessions": [
            (card, own[0].at, own[-1].at + 100, len(own)) for card, own in by_card.items()
        ],
        "probes": probes,
    }


def second_half():
    with ab.Fabric(brokers=["a", "b"], data="data") as fabric:
        payments, derived = deploy(fabric)
        assert [letter.seq for letter in derived["fails"].errors] == [BAD]
        with payments.subscribe(name="books", follow=False) as events:
            assert [event.content for event in events] == [payment(n) for n in range(40, HALF)]
        with payments.supplier("shop") as shop:
            shop.publish_batch([*map(payment, range(HALF, ALL)), Payment("last", 10**6, 1_000)])
            shop.flush(acknowledged=True)
        for name, rows in expected().items():
            found = []
            with derived[name].subscribe(since=0, timeout=60) as events:
                for event in events:
                    c = event.content
                    if c.card != "last":
                        found.append((c.small.at, c.large.at) if name == "probes" else astuple(c))
                    if len(found) == len(rows):
                        break
            assert sorted(found) == sorted(rows), name
        copy_new_lines(fabric, range(HALF, ALL)).close()
    written = [json.loads(line)["n"] for line in Path("out.jsonl").read_text().splitlines()]
    assert written == list(range(1, ALL, 2))
    print("continued")


def upgraded_half():
    """The second half, before which two windows gain a second count."""
    window = {"key": "card", "time": "at", "suppliers": ["shop"], "again": Count(), "n": Count()}
    upgrades = {
        "tumbling": Aggregate(Tumbling(500), **window, most=Max("cents")),
        "hopping": Aggregate(Hopping(600, 200), **window, cents=Sum("cents")),
    }
    with ab.Fabric(brokers=["a", "b"], data="data") as fabric:
        payments, derived = deploy(fabric)
        assert all(derived[name].upgrade(new) for name, new in upgrades.items())
        with payments.supplier("shop") as shop:
            shop.publish_batch([*map(payment, range(HALF, ALL)), Payment("last", 10**6, 1_000)])
        for name in upgrades:
            rows = [(*row, row[3] if row[1] > 3 * HALF else None) for row in expected()[name]]
            with derived[name].subscribe(since=0, timeout=60) as events:
                found = [astuple(event.content) for _, event in zip(rows, events, strict=False)]
            assert sorted(found) == sorted(rows), name
    print("continued")


if __name__ == "__main__":
    {"first": first_half, "second": second_half, "upgraded": upgraded_half}[sys.argv[1]]()
