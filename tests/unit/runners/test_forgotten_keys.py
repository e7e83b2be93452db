"""`forget_key` drops a key's instance and its timers."""

from dataclasses import dataclass

import pytest

import activebroker as ab
from activebroker.events import encode, type_of
from activebroker.runners.portions import ByKeys
from activebroker.shipping.analysis.predicates import analyse
from activebroker.shipping.filter_spec import FilterSpec
from activebroker.shipping.packer import pack
from activebroker.shipping.payload import unpack
from activebroker.testing import check_snapshots, run_filter

pytestmark = pytest.mark.fast


@dataclass
class Step:
    order: str
    at: int
    state: str = "open"


class Counts(ab.KeyedFilter):
    key, output, count = "order", object, 0

    def enqueue(self, event):
        if event.content.state == "done":
            self.forget_key()
        self.count += 1
        self.forward(f"{self.key}{self.count}")

    def on_end(self):
        self.forward(f"{self.key} ends")


class Overdue(Counts):
    time, ttl = "at", 100

    def enqueue(self, event):
        super().enqueue(event)
        self.set_timer(event.content.at + 10)

    def on_timer(self, time):
        self.forward(f"{self.key} due {time}")
        self.forget_key()


class Merged(Overdue):
    shared = True


STEPS = [
    Step("a", 0),
    Step("b", 1),
    Step("a", 2, "done"),
    Step("a", 3),
    Step("b", 4),
    Step("b", 20),
]
COUNTED = ["a1", "b1", "a2", "a1", "b2", "b3", "b ends", "a ends"]
TIMED = [*COUNTED[:5], "b due 11", "a due 13", "b1", "b due 30"]
CASES = [(Counts, COUNTED), (Overdue, TIMED), (Merged, TIMED)]


@pytest.mark.parametrize(("filter", "expected"), CASES)
def test_the_next_event_gets_a_new_instance(filter, expected):
    assert run_filter(filter, STEPS).contents == expected
    check_snapshots(filter, STEPS)


@pytest.mark.slow
@pytest.mark.parametrize(("filter", "expected"), CASES)
def test_key_groups_forget_across_a_move(fabric, filter, expected):
    steps = fabric.channel("steps", Step)
    made = steps.derive(filter, at=["atlanta", "dallas"], groups=2)
    with made.subscribe(timeout=60) as events, steps.supplier() as shop:
        shop.publish_batch(STEPS[:3])
        made.move(["dallas"])
        shop.publish_batch(STEPS[3:])
        steps.close()
        assert [event.content for event in events] == expected


def test_the_helpers_of_a_spark_place_forget():
    spec, type = FilterSpec.of(Counts), type_of(Step)
    envelope = pack(spec, type, analyse(spec, type), key=b"key")
    runner, helper = (ByKeys.of(unpack(envelope, b"key"), envelope, "made") for _ in range(2))
    results = []
    for steps in [*STEPS[:2], Step("c", 1)], [*STEPS[2:], Step("c", 21, "done")]:
        division = runner.divide([encode(type, steps, "shop", 3 * len(results), 0)], 2)
        results.append(division.join([*map(helper.run_portion, division.portions)]))
    found = [e for each in (*results, runner.end_all()) for b in each.batches for e in b.contents()]
    assert found == [*COUNTED[:2], "c1", *COUNTED[2:6], "c2", *COUNTED[6:]]


def test_an_event_that_only_forgets_is_sent():
    class Once(ab.KeyedFilter):
        key, max_keys, seen = "order", 1, False

        def enqueue(self, event):
            if event.content.state == "done":
                self.forget_key()
            elif event.content.state == "open" and not self.seen:
                self.seen = True
                super().enqueue(event)

    steps = [Step(order, 0, state) for order in "aab" for state in ("open", "open", "done")]
    assert run_filter(Once, steps).contents == steps[::3]
    assert not ab.predicate_of(Once, Step).evaluate(Step("a", 0, "other"))


def test_a_method_of_the_user_keeps_the_name():
    class Mixin:
        def forget_key(self):
            self.count = 100

    class Own(Counts, Mixin):
        pass

    assert run_filter(Own, STEPS).contents[2:4] == ["a101", "a102"]
