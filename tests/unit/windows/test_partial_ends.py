"""A supplier's end advances a window in two halves no further than it does an undivided one."""

import random

import pytest

import activebroker as ab
from activebroker.windows import Aggregate, Count, Hopping, Session, Tumbling


def results(window, runs, partial, **options):
    """Each run is the times of a supplier that closes before the next one opens."""
    with ab.Fabric(["hub"]) as fabric:
        rows = fabric.channel("rows", ab.Json)
        counting = Aggregate(window, time="at", partial=partial, n=Count(), **options)
        counts = rows.derive(counting, at="hub")
        events = counts.subscribe()
        for name, times in runs:
            with rows.supplier(name) as supplier:
                supplier.publish_batch([{"at": at} for at in times])
                supplier.flush(acknowledged=True)
        rows.close()
        found = [(each.content.start, each.content.n) for each in events]
        return found, len(counts.errors)


@pytest.mark.parametrize("second", ["a", "b"])
@pytest.mark.parametrize(
    ("window", "options", "first", "later"),
    [
        (Tumbling(10), {"lateness": 30}, [1, 12, 25], [5, 14, 26, 100]),
        (Tumbling(10), {"lateness": 5}, [1, 12, 16, 21], [17, 18, 22]),
        (Hopping(10, 5), {"lateness": 3}, [1, 12, 16], [13, 14, 30]),
        (Session(5), {"lateness": 30}, [1, 12, 25], [8, 40]),
        (Tumbling(10), {"max_jump": 100}, [1, 2, 4e9, 3, 12], [13, 14, 21, 22, 45]),
    ],
)
def test_the_next_supplier_is_in_time(window, options, first, later, second):
    runs = [("a", first), (second, later)]
    undivided = results(window, runs, False, **options)
    assert results(window, runs, True, **options) == undivided and not undivided[1]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(16))
def test_suppliers_that_stay_within_the_lateness_lose_nothing(seed):
    draw, runs, now = random.Random(seed), [], 0
    for _ in range(4):
        times = [(now := now + draw.randrange(9)) - draw.randrange(20) for _ in range(8)]
        runs.append((draw.choice("ab"), times))
    window = draw.choice([Tumbling(10), Hopping(10, 5), Session(3)])
    assert results(window, runs, True, lateness=20) == results(window, runs, False, lateness=20)
