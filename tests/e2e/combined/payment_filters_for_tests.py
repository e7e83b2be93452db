"""The filters that the jobs send to brokers. Each version wants other events than the last."""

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
    deterministic = False  # a total depends on how the suppliers interleave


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
