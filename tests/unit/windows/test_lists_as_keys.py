"""A key without a hash costs its event, whose dead letter says why."""

import pytest

import activebroker as ab
from activebroker.windows import (
    Aggregate,
    Count,
    Deduplicate,
    IntervalJoin,
    Session,
    Sliding,
    Tumbling,
)


class Keyed(ab.KeyedFilter):
    key = "at", "k"

    def enqueue(self, event):
        self.forward(event.content)


KEYED = {"key": "k", "time": "at"}
FILTERS = {
    "tumbling": Aggregate(Tumbling(10), **KEYED, n=Count()),
    "sliding": Aggregate(Sliding(10), **KEYED, n=Count()),
    "two fields": Aggregate(Session(10), key=("at", "k"), time="at", n=Count()),
    "deduplicate": Deduplicate(**KEYED, within=5),
    "first to arrive": Deduplicate(key="k", within=5),
    "join": IntervalJoin(**KEYED, between=(0, 1), how="left"),
    "keyed": Keyed,
}


@pytest.mark.slow
@pytest.mark.parametrize("at", ["atlanta", ["atlanta", "dallas"]], ids=["whole", "key groups"])
@pytest.mark.parametrize("name", FILTERS)
def test_the_dead_letter_names_the_value_and_the_remedy(name, at):
    bad = {3: [1], 5: {"a": 1}}
    with ab.Fabric(brokers=["atlanta", "dallas"]) as fabric:
        parents = [fabric.channel(each, ab.Json) for each in "xy"]
        if name == "join":
            result = fabric.derive(parents, FILTERS[name], at=at)
        else:
            result = parents[0].derive(FILTERS[name], at=at)
        with result.subscribe(timeout=30) as results:
            with parents[0].supplier() as supplier:
                supplier.publish_batch([{"k": bad.get(n, n), "at": n} for n in range(60)])
            for each in parents:
                each.close()
            assert len(list(results)) == 58
        errors = {each.seq: each.error for each in result.errors}
    assert errors.keys() == bad.keys()
    for seq, value in bad.items():
        assert f"a {type(value).__name__}, which is not hashable: {value}." in errors[seq]
        assert "Name a scalar field" in errors[seq]
