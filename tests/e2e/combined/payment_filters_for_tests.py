"""The filters that the jobs send to brokers. Each version wants other events than the last."""

import asyncio
from dataclasses import dataclass

import activebroker as ab

LATENESS = 20
LIMITS = (400, 200)  # cents; versions take them in turn, so the predicate widens and narrows


@dataclass(frozen=True)
class Payment:
    stream: str  # parent/supplier
    card: str
    at: int  # no two payments have the same
    cents: int


@dataclass(frozen=True)
class Total:
    at: int
    cents: int
    version: int


def limit_of(version):
    return LIMITS[version % 2]


class Totals(ab.FIFOFilter):
    output = Total
    parameters = ("limit", "version")

    def __init__(self, limit, version):
        self.limit = limit
        self.version = version
        self.cents = 0

    def enqueue(self, event):
        if event.content.cents >= self.limit:
            self.cents += event.content.cents
            self.forward(Total(event.content.at, self.cents, self.version))


class CardTotals(ab.KeyedFilter):
    key = "card"
    output = Total
    parameters = ("limit", "version")

    def __init__(self, limit, version):
        self.limit = limit
        self.version = version
        self.cents = 0

    def enqueue(self, event):
        if event.content.cents >= self.limit:
            self.cents += event.content.cents
            self.forward(Total(event.content.at, self.cents, self.version))


class OwnTotals(CardTotals):
    shared = False


class SharedTotals(CardTotals):
    shared = True


def aligned_totals(suppliers):
    class AlignedTotals(CardTotals):
        shared = True
        time = "at"
        lateness = LATENESS
        watermark = ab.Watermark(suppliers=suppliers)

    return AlignedTotals


class EveryThird(ab.KeyedFilter):
    key = "card"
    shared = False

    def __init__(self):
        self.count = 0

    def enqueue(self, event):
        if event.content.cents >= 500:
            self.count += 1
            if self.count % 3 == 0:
                super().enqueue(event)


class Record(ab.KeyedFilter):
    key = "card"
    shared = False

    def __init__(self):
        self.most = 0

    def enqueue(self, event):
        if event.content.cents > self.most:
            self.most = event.content.cents
            super().enqueue(event)


def at_least(limit):
    return lambda payment: payment.cents >= limit


@dataclass(frozen=True)
class Card:
    card: str
    at: int
    phase: int  # in which this row was published
    closed: bool = False


@dataclass(frozen=True)
class Enriched:
    at: int
    phase: int  # of its card's row
    version: int


def enriching(kind, version, cards, *, selects, awaits, max_wait):
    """A map of this kind, which reads the table `cards` if there is one."""
    limit, is_timed = limit_of(version), cards is not None and cards.spec.time is not None

    def enrich(payment):
        if payment.cents < limit or (selects and payment.card not in cards):
            return None
        result = Enriched(payment.at, 0 if cards is None else cards[payment.card].phase, version)
        return [result, result] if kind == "flat_map" else result

    async def call(payment):
        result = enrich(payment)
        await asyncio.sleep(payment.cents % 20 / 1000)
        return result

    def score(batch):
        phases = [
            0 if cards is None else cards.get(p["card"], at=p["at"] if is_timed else None).phase
            for p in batch.to_pylist()
        ]
        return {"phase": phases, "version": [version] * len(phases)}

    if kind == "batches":
        where = f"cents >= {limit}"
        return ab.MapBatches(score, batch_size=16, max_wait=max_wait, where=where, output=Enriched)
    cls = ab.FlatMap if kind == "flat_map" else ab.Map
    return cls(call if awaits else enrich, output=Enriched, stateless=True)
