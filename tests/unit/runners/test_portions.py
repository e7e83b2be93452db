"""Work that is divided among runners comes to what one runner makes of it, event for event."""

import threading
from dataclasses import dataclass
from itertools import chain
from random import Random
from typing import Any

import pytest
from running_for_tests import KEY, Name, Pairs, Trade, batch, trades
from sizes_for_tests import share

import activebroker as ab
from activebroker.core.errors import InvalidFilter
from activebroker.events import ANY, Batch, EventType
from activebroker.runners.choice import make_runner
from activebroker.runners.portions import ByKeys, ByRows, divisible
from activebroker.runners.results import RunResult
from activebroker.shipping.analysis.predicates import analyse
from activebroker.shipping.filter_spec import FilterSpec
from activebroker.shipping.packer import pack
from activebroker.shipping.payload import unpack


@dataclass
class Changeable:
    name: str
    price: float


class Odd(ab.FIFOFilter):
    """Forwards none, one or several, and raises."""

    output = Name

    def enqueue(self, event: ab.Event) -> None:
        for number in range(int(event.content.price) % 3):
            super().enqueue(event.replace(Name(f"{event.content.name} {number}")))
        if event.content.price == 13:
            raise ValueError("13")


class OddStops(Odd):
    on_error = "stop"


class Greets(ab.FIFOFilter):
    stateless = True

    def on_start(self) -> None:
        self.limit = 20
        super().enqueue(ab.Event(Trade("hello", 0.0), "Trade", "NYSE", 0, 0))

    def enqueue(self, event: ab.Event) -> None:
        if event.content.price > self.limit:
            super().enqueue(event)


class Holds(ab.KeyedFilter):
    """Forwards held events, new ones and the one at hand; raises; and has both hooks."""

    key = "name"

    def on_start(self) -> None:
        self.held: list[ab.Event] = []
        self.forward(Trade(f"start of {self.key}", 0.0))
        if self.key == "C":
            raise ValueError("C")

    def enqueue(self, event: ab.Event) -> None:
        self.held.append(event)
        if event.content.price % 4 == 0:
            for each in reversed(self.held):
                super().enqueue(each)
            self.held = []
        if event.content.price == 13:
            raise ValueError("13")

    def on_end(self) -> None:
        self.forward(Trade(f"end of {self.key}", float(len(self.held))))


class HoldsAll(Holds):
    shared = True


class Few(Holds):
    max_keys = 4


class Sums(ab.KeyedFilter):
    """Changes the content in place, and saves its state by itself."""

    total = 0.0

    def key(self, content: Any) -> tuple[str, bool]:
        return content.name, 1 / (content.price - 7) > 0

    def enqueue(self, event: ab.Event) -> None:
        self.total = event.content.price = self.total + event.content.price
        super().enqueue(event)

    def snapshot(self) -> bytes:
        return str(self.total).encode()

    def restore(self, state: bytes) -> None:
        self.total = float(state)


class ThirdStops(ab.KeyedFilter):
    key = "name"
    on_error = "stop"
    seen = 0

    def enqueue(self, event: ab.Event) -> None:
        self.seen += 1
        if self.seen > 3 and event.content.price == 13:
            raise ValueError("13")
        super().enqueue(event)


def loaded(given: object, cls: type = Trade) -> Any:
    spec, type_ = FilterSpec.of(given), ANY if cls is object else EventType.of(cls)
    envelope = pack(spec, type_, analyse(spec, type_), key=KEY)
    return unpack(envelope, KEY), envelope, "derived"


def told(results: list[RunResult]) -> Any:
    events = [event for result in results for each in result.batches for event in each.events()]
    failures = chain.from_iterable(result.failures for result in results)
    return (
        [(event.supplier, event.seq, event.time, event.content) for event in events],
        [(each.supplier, each.seq, each.error) for each in failures],
        ["stopped" if result.stopped else result.keys for result in results],
    )


def pieces(chance: Random, content: type, cls: type) -> list[list[Batch]]:
    sent = {"NYSE": 0, "LSE": 0}

    def some() -> Batch:
        supplier, size = chance.choice(list(sent)), chance.choice((1, 2, 9, 40))
        rows = [content(chance.choice("AAABCDE"), float(chance.randrange(40))) for _ in range(size)]
        sent[supplier] += size
        return batch(*rows, supplier=supplier, first=sent[supplier] - size, cls=cls)

    return [[some() for _ in range(chance.randint(1, 4))] for _ in range(6)]


CASES = [
    *((each, Trade, Trade) for each in (Odd, OddStops, Greets, lambda t: hash(t.price) % 3 == 0)),
    *((each, Trade, Trade) for each in (Holds, HoldsAll, Few, ThirdStops)),
    (Odd, Trade, object),
    (Holds, Trade, object),
    (Sums, Changeable, Changeable),
]


@pytest.mark.slow
@pytest.mark.parametrize(("given", "content", "cls"), CASES)
def test_divided_work_comes_to_what_one_runner_makes(given: Any, content: type, cls: type) -> None:
    filter = loaded(given, cls)
    divided = 0
    for seed in range(share(40)):
        chance = Random(seed)
        alone, lead, helper = make_runner(*filter), divisible(*filter), divisible(*filter)
        assert lead is not None and helper is not None
        helper.help()
        due, found = [], []
        for piece in pieces(chance, content, cls):
            due.append(alone.run(piece))
            division = lead.divide(piece, chance.randint(2, 5))
            if division is not None and chance.random() < 0.8:  # else it is given up
                own, *others = division.portions
                outcomes = [lead.run_portion(own), *map(helper.run_portion, others)]
                found.append(division.join(outcomes))
                divided += bool(others)
            else:
                found.append(lead.run(piece))
            if due[-1].stopped:
                break
            states = lead.snapshot() if chance.random() < 0.6 else None
            if states is not None and chance.random() < 0.4:  # it moves
                lead = divisible(*filter)
                assert lead is not None
                lead.restore(states)
        else:
            due.append(alone.end_all())
            found.append(lead.end_all())
        assert told(found) == told(due), seed
    assert divided


def test_portions_are_of_equal_size_as_far_as_keys_allow() -> None:
    by_rows, by_keys = ByRows.of(*loaded(Odd)), ByKeys.of(*loaded(Holds))
    piece = [batch(*(Trade(name, 1.0) for name in "AAAAABBBCCDE")), trades(1.0, first=12)]
    for runner, count, sizes in (
        (by_rows, 3, [4, 4, 5]),
        (by_rows, 99, [1] * 13),
        (by_keys, 2, [7, 6]),
        (by_keys, 99, [5, 3, 2, 1, 1, 1]),
    ):
        division = runner.divide(piece, count)
        assert division is not None
        assert [sum(map(len, each.batches)) for each in division.portions] == sizes


class Timed(Holds):
    ttl = 5.0


class Counts(ab.FIFOFilter):
    seen = 0

    def enqueue(self, event: ab.Event) -> None:
        self.seen += 1
        super().enqueue(event)


@pytest.mark.parametrize("given", [Pairs, Counts, Timed])
def test_what_needs_its_whole_stream_is_not_divided(given: Any) -> None:
    assert divisible(*loaded(given)) is None


class Locked(ab.KeyedFilter):
    key = "name"

    def enqueue(self, event: ab.Event) -> None:
        self.lock = threading.Lock()
        super().enqueue(event)


class Forgets(ThirdStops):
    def restore(self, state: bytes) -> None:
        raise OSError("gone")


class Identical(ThirdStops):
    def key(self, content: Any) -> object:  # type: ignore[override]
        return object()


@pytest.mark.parametrize(
    ("given", "error"), [(Locked, TypeError), (Forgets, InvalidFilter), (Identical, InvalidFilter)]
)
def test_a_state_that_cannot_travel_is_not_touched(given: Any, error: type[Exception]) -> None:
    lead = ByKeys.of(*loaded(given))
    lead.run([trades(1.0)])
    before = dict(lead._stream("NYSE").instances)
    with pytest.raises(error):
        division = lead.divide([trades(2.0, 3.0, first=1)], 2)
        assert division is not None
        division.join([lead.run_portion(each) for each in division.portions])
    assert lead._stream("NYSE").instances == before


class Lacks(Greets):
    def on_start(self) -> None:
        raise FileNotFoundError("model.onnx")


def test_a_helper_where_the_filter_cannot_start_says_so() -> None:
    with pytest.raises(InvalidFilter, match=r"FileNotFoundError: model\.onnx"):
        ByRows.of(*loaded(Lacks)).help()
