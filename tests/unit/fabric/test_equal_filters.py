"""Equal filters at one place share their runs, and nothing else."""

from __future__ import annotations

import random
from dataclasses import dataclass
from typing import Any

import pytest

import activebroker as ab
from activebroker.events import EventType
from activebroker.filters import FilterSpec, analyse, pack
from activebroker.node.execution.executor import Executor


@dataclass(frozen=True)
class Number:
    n: int


class Ending(ab.FIFOFilter):
    parameters = ("digit",)

    def __init__(self, digit: str) -> None:
        self.digit = digit

    def enqueue(self, event: ab.Event) -> None:
        if str(event.content.n)[::-1][0] == self.digit:
            super().enqueue(event)


class Started(Ending):
    def on_start(self) -> None:
        self.digit = random.choice("01")


def digest(filter: Any) -> str:
    spec, type = FilterSpec.of(filter), EventType.of(Number)
    return pack(spec, type, analyse(spec, type), key=b"k" * 32).findings.digest


def test_only_pure_filters_with_the_same_parameters_are_equal() -> None:
    seen: list[Number] = []
    assert digest(Ending("1")) == digest(Ending("1")) != digest(Ending("2"))
    for impure in Started("1"), lambda e: random.random() < 0.5, lambda e: seen.append(e):
        assert not digest(impure)


def test_each_of_them_closes_moves_and_changes_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    run, evaluated = Executor._run, []

    def counted(self: Executor, runner: Any, work: Any) -> Any:
        evaluated.extend(len(each) for each in work.items if not isinstance(each, str))
        return run(self, runner, work)

    monkeypatch.setattr(Executor, "_run", counted)
    with ab.Fabric(brokers=["atlanta"]) as fabric:
        numbers = fabric.channel("numbers", Number)
        derived = [numbers.derive(Ending("9")) for _ in range(10)]
        readers = [iter(each.subscribe()) for each in derived]
        supplier = numbers.supplier()

        def check(*digits: int) -> None:
            for n in range(2000):
                supplier.publish(Number(n))
            for reader, digit in zip(readers, digits, strict=True):
                assert [next(reader).content.n for _ in range(200)] == [*range(digit, 2000, 10)]

        check(*[9] * 10)
        assert sum(evaluated) == 2000
        derived[0].close()
        del readers[0]
        derived[1].reconfigure(digit="1")
        derived[2].upgrade(Ending("2"))
        derived[3].move("atlanta")
        check(1, 2, *[9] * 7)
