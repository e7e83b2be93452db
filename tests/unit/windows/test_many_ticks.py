"""Early results of a batch with many ticks are those of its events one by one."""

from random import Random

import pytest
from driving_for_tests import Run

import activebroker as ab
from activebroker import windows as w
from activebroker.testing import run_filter


def appended(values, value):
    values.append(value)
    if value == 13:
        raise ValueError("after a change in place")
    return values


@pytest.mark.slow
@pytest.mark.parametrize("more", [{}, {"fold": w.Fold(list, appended, field="v")}, {"max_open": 3}])
@pytest.mark.parametrize(
    "window", [w.Session(5), w.Global(), w.Tumbling(31), w.Hopping(25, 10)], ids=repr
)
def test_early_results_do_not_depend_on_the_batches(fabric, window, more):
    random, rows = Random(1), []
    for n in range(150):
        at, v = n - random.choice([0, 0, 0, 2, 9]), random.choice([None, 1, random.random()])
        rows.append({"k": random.choice("aaaabcd"), "at": at, "v": {40: 13, 90: "x"}.get(n, v)})
    kinds = w.Sum, w.Max, w.First, w.Last, w.Collect, w.Stddev, w.CountDistinct
    own = {each.__name__: each("v") for each in kinds} | {"top": w.Top(2, by="v")}
    early = w.Aggregate(window, key="k", time="at", emit_every=2, **own, **more)
    channel = fabric.channel("hits", ab.Json)
    with channel.derive(early).subscribe(timeout=20) as results, channel.supplier() as supplier:
        supplier.publish_batch(rows)
        channel.close()
        found = [vars(each.content) for each in results]
    assert found == [*map(vars, run_filter(early, rows, ab.Json).contents)]


def test_the_results_of_many_ticks_share_their_batches():
    class Counting(Run):
        batches = 0

        def add_columns(self, *given):
            self.batches += 1
            super().add_columns(*given)

    run = Counting(w.Aggregate(w.Global(), time="at", emit_every=1, sum=w.Sum("at")), ab.Json)
    run.all([("", "s", {"at": n}) for n in range(200)])
    assert [each.sum for each in run.results[:-1]] == [n * (n + 1) // 2 for n in range(200)]
    assert run.batches < 10
