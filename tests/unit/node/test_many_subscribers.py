"""An outlet with many subscribers: a batch costs those who do not want it nothing."""

from random import Random
from typing import Any

import pytest
from chunks_for_tests import chunk
from test_outlet import Sent

from activebroker.matching import EVERYTHING, Interest
from activebroker.node.flows import subscribers
from predicate_extract import Predicate
from tests.support.work_for_tests import lines


def wants(text: str, **more: Any) -> Interest:
    return Interest(Predicate.parse(text).to_json(), **more)


@pytest.mark.slow
@pytest.mark.parametrize("rows", [1, 40])
def test_the_work_does_not_grow_with_those_who_want_nothing(rows: int) -> None:
    def work(count: int) -> int:
        sent = Sent()
        for flow in range(count):
            sent.open(flow, wants(f"group = {flow}"))
        sent.outlet.emit(chunk(*[3] * rows))
        batch = chunk(*[3] * rows)

        def round_() -> None:
            sent.outlet.emit(batch)
            assert sent.outlet.ready
            sent.outlet.end_flow(7)
            sent.outlet.close(7)

        return lines(round_)

    work(10)  # caches are filled
    assert work(1_000) <= work(10)


INTERESTS = [
    EVERYTHING,
    Interest("of another release"),
    *(wants(f"group = {n}") for n in range(8)),
    *(wants(f"group > {n} AND group < {n + 3}", certain=n > 2) for n in range(8)),
    wants("10 / group > 2"),
    wants("group < 6", onward=wants("group > 3").json),
    wants("TRUE", onward=wants("group = 2").json),
]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_the_index_gives_what_asking_each_gives(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    def play(few: int) -> list[Any]:
        monkeypatch.setattr(subscribers, "FEW", few)
        draw, sent, at = Random(seed), Sent(), 0
        for flow in range(60):
            sent.open(flow, draw.choice(INTERESTS), since=draw.choice((0, 0, at + 5)))
            other = draw.randrange(flow + 1)
            match draw.randrange(6):
                case 0:
                    sent.outlet.end_flow(other)
                case 1:
                    sent.outlet.drop(f"inlet {50 + other}")
                case 2:
                    sent.outlet.set_predicate(f"inlet {50 + other}", draw.choice(INTERESTS))
                case 3:
                    sent.outlet.skip(f"inlet {50 + other}", {"A": (1, at + 7)})
            groups = [draw.randrange(9) for _ in range(draw.choice((1, 4, 20)))]
            sent.outlet.emit(chunk(*groups, first=at))
            at += len(groups)
        return [sent.shown, [getattr(item, "certain", None) for _, item in sent.items]]

    assert play(0) == play(1_000)


def test_an_acknowledgement_costs_no_work_for_suppliers_that_are_acknowledged() -> None:
    def work(count: int) -> int:
        subscriber = subscribers.Subscriber("inlet 1", EVERYTHING, retains=False, tracks=True)
        offsets = {f"device {n}": (1, 1) for n in range(count)}
        for name, at in offsets.items():
            subscriber.count(name, at, 1, 1)
        subscriber.acknowledge(offsets)
        subscriber.count(last := f"device {count - 1}", (1, 2), 1, 1)

        def round_() -> None:
            assert subscriber.unacknowledged and subscriber.has_acknowledged(offsets)
            assert not subscriber.has_acknowledged({last: (1, 2)})
            subscriber.acknowledge({last: (1, 2)})
            assert not subscriber.unacknowledged

        return lines(round_)

    assert work(1_000) <= work(10)
