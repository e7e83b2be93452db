"""Code that is seen to read a clock or random numbers commits its output unasked."""

import datetime as dt
import os
import random
import secrets
import time
import uuid
from collections import defaultdict
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from random import choice
from time import monotonic as seconds

import numpy as np
import pytest

import activebroker as ab
from activebroker.testing.script import Script

pytestmark = pytest.mark.fast

CHANCE, GENERATOR = random.Random(1), np.random.default_rng(1)


def stamp():
    return time.time_ns()


def imported_late(order):
    from uuid import uuid4 as fresh

    return {"id": fresh().hex}


def module_imported_late(order):
    import random as chance

    return {"id": chance.random()}


def with_clock(clock, order):
    return {"at": clock()}


@dataclass
class Ticket:
    id: object = field(default_factory=uuid.uuid4)


class Stamping:
    def __call__(self, order):
        return {"at": self.now()}

    @staticmethod
    def now():
        return stamp()


class Names(ab.KeyedFilter):
    key = "user"

    def on_start(self):
        self.names = defaultdict(uuid.uuid4)

    def enqueue(self, event):
        self.forward({"name": self.names[event.content["device"]].hex})


class Unseeded(ab.FIFOFilter):
    def __init__(self):
        self.chance = random.Random()

    def enqueue(self, event):
        self.forward({"n": self.chance.random()})


class Seeded(Unseeded):
    def __init__(self):
        self.chance = random.Random(7)


class OnlySeeded(ab.FIFOFilter):
    __init__, enqueue = Seeded.__init__, Unseeded.enqueue


class Promising(Unseeded):
    deterministic = True


def commits(filter):
    return Script(filter, [], ab.Json, True, None).envelope.commits


@pytest.mark.parametrize(
    "function",
    [
        lambda order: {"id": uuid.uuid4().hex},
        lambda order: {"id": secrets.token_hex()},
        lambda order: {"id": os.urandom(4).hex()},
        lambda order: {"at": datetime.now(dt.UTC)},
        lambda order: {"at": dt.date.today()},
        lambda order: {"at": seconds()},
        lambda order: {"at": time.localtime().tm_hour},
        lambda order: {"at": [stamp() for _ in order]},
        lambda order: {"n": choice([1, 2])},
        lambda order: {"n": np.random.rand()},
        lambda order: {"n": np.random.default_rng().random()},
        lambda order: {"n": CHANCE.random()},
        lambda order: {"n": GENERATOR.random()},
        lambda order: {"id": str(Ticket().id)},
        imported_late,
        module_imported_late,
        partial(with_clock, time.time),
        Stamping(),
    ],
)
def test_a_map_that_varies_commits(function):
    assert commits(ab.Map(function))


@pytest.mark.parametrize(
    "filter",
    [
        Names,
        Unseeded,
        lambda order: random.random() < 0.1,
        {"sample": lambda order: random.random() < 0.1},
        ab.MapBatches(lambda batch: np.random.rand(len(batch)) < 0.1),
    ],
)
def test_other_filters_that_vary_commit(filter):
    assert commits(filter)


@pytest.mark.parametrize(
    "filter",
    [
        OnlySeeded,
        Promising,
        ab.Map(lambda order: {"at": datetime.fromtimestamp(order["at"], dt.UTC)}),
        ab.Map(lambda order: {"at": time.gmtime(order["at"]).tm_hour, "now": order["now"]}),
        ab.Map(lambda order: {"id": uuid.uuid5(uuid.NAMESPACE_DNS, order["host"])}),
        ab.Map(lambda order: {"n": random.Random(order["id"]).random()}),
        ab.Map(lambda order: time.sleep(0) or order),
    ],
)
def test_code_that_does_not_vary_leaves_at_once(filter):
    assert not commits(filter)
