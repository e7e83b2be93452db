"""The buckets of a streaming query together do what a window or pattern does in a fabric.

    python tests/unit/spark/test_aligned_buckets.py

stores the states of this release's format. Stored files are never made again.
"""

import random
from dataclasses import asdict, dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest
from checkpoints_for_tests import Applied

from activebroker.core.errors import PayloadRefused
from activebroker.patterns import Pattern
from activebroker.spark.dataframe.checkpoints import FORMAT
from activebroker.testing import Publish, run_filter
from activebroker.windows import (
    Aggregate,
    Collect,
    Count,
    Fold,
    Global,
    Last,
    Session,
    Sum,
    Tumbling,
)

STORED = Path(__file__).with_name("stored") / "aligned"
TIMED = {"key": "shop", "time": "at", "lateness": 3, "suppliers": ["a", "b"]}
FILTERS = {
    "tumbling": Aggregate(Tumbling(10), **TIMED, n=Count(), all=Collect("cents")),
    "sessions": Aggregate(Session(4), **TIMED, total=Sum("cents")),
    "pattern": Pattern(**TIMED, within=20)
    .begin("small", lambda sale: sale.cents < 40)
    .followed_by("large", lambda sale: sale.cents > 60),
}


@dataclass(frozen=True)
class Sale:
    shop: int  # and its bucket
    at: int
    cents: int


class Query:
    """Two buckets, with the states that Spark keeps of them."""

    def __init__(self, filter, states=None):
        self.lost, self.states = [], states or {}
        lost = SimpleNamespace(add=self.lost.append)
        self._applied = Applied(filter, Sale, numbers=True, lost=lost)

    def run(self, sales):
        divided, made = self._applied.division.is_divided, []
        rows = [(who, sale.shop * divided, n, sale) for n, (who, sale) in enumerate(sales)]
        for number, sent in sorted(self._applied.packed(rows).items())[:2]:
            state = SimpleNamespace(exists=number in self.states, get=self.states.get(number))
            state.update = lambda new, number=number: self.states.update({number: new})
            made += self._applied.step(sent, state)
        return made


def sales(seed, delays=(0, 0, 0, 3, 5)):
    draw, now, rows = random.Random(seed), {"a": 0, "b": 0}, []
    for _ in range(60):
        now[who := draw.choice("aab")] += draw.randrange(4)
        at = now[who] - draw.choice(delays)
        rows.append((who, Sale(draw.randrange(2), at, draw.choice((10, 20, 70, 80)))))
    return rows + [(who, Sale(0, at, 80)) for who in "ab" for at in (1000, 1001)]


def expected(filter, rows):
    found = run_filter(filter, [Publish(sale, supplier=who) for who, sale in rows], end=False)
    return sorted(repr(asdict(each)) for each in found.contents), len(found.errors)


@pytest.mark.slow
@pytest.mark.parametrize("name", FILTERS)
@pytest.mark.parametrize("seed", range(5))
def test_micro_batches_make_no_difference(name, seed):
    query, rows, size = Query(FILTERS[name]), sales(seed, (0, 0, 3, 5, 9, 30)), 7 + 12 * seed
    found = [row for at in range(0, len(rows), size) for row in query.run(rows[at : at + size])]
    assert (sorted(map(repr, found)), sum(query.lost)) == expected(FILTERS[name], rows)
    assert found and query.lost


def test_one_bucket_bounds_jumps():
    filter = Aggregate(Tumbling(10), **TIMED, max_jump=100, n=Count())
    rows = sales(0)
    rows.insert(20, ("a", Sale(1, 500, 10)))
    query = Query(filter)
    found = query.run(rows[:21]) + query.run(rows[21:])
    assert (sorted(map(repr, found)), sum(query.lost)) == expected(filter, rows)
    assert sum(query.lost) < 20


@pytest.mark.slow
@pytest.mark.parametrize("name", FILTERS)
def test_a_stored_state_continues(name):
    """The query that has stored it judged each event by its own time."""
    rows, late = sales(1), set()
    if name != "pattern":
        steps = [Publish(sale, supplier=who) for who, sale in rows[:30]]
        strict = Aggregate(Tumbling(10), **TIMED, late="event", n=Count())
        for each in run_filter(strict, steps, end=False).errors:
            late.add([n for n, (who, _) in enumerate(rows) if who == each.supplier][each.seq])
    rows, cut = [row for n, row in enumerate(rows) if n not in late], 30 - len(late)
    before = Query(FILTERS[name]).run(rows[:cut])
    states = {n: ((STORED / f"{name}-format3-bucket{n}.state").read_bytes(),) for n in (0, 1)}
    after = Query(FILTERS[name], states=states).run(rows[cut:])
    assert sorted(map(repr, before + after)) == expected(FILTERS[name], rows)[0]


@pytest.mark.parametrize(
    "changed",
    [
        Aggregate(Tumbling(20), **TIMED, n=Count(), all=Collect("cents")),
        Aggregate(Tumbling(10), **TIMED, n=Count()),
        FILTERS["pattern"],
    ],
)
def test_the_state_of_another_layout_is_refused(changed):
    query = Query(FILTERS["tumbling"])
    query.run(sales(0)[:10])
    with pytest.raises(PayloadRefused, match=r"other windows.*new checkpointLocation"):
        Query(changed, states=query.states).run(sales(0)[10:])


def test_folds_in_another_order_are_refused():
    folds = {
        "n": Fold(0, lambda n, _: n + 1, type=int),
        "total": Fold(0, lambda n, sale: n + sale.cents, type=int),
    }
    query = Query(Aggregate(Tumbling(10), **TIMED, **folds))
    query.run(sales(0)[:10])
    changed = Aggregate(Tumbling(10), **TIMED, **dict(reversed(folds.items())))
    with pytest.raises(PayloadRefused, match="other windows"):
        Query(changed, states=query.states).run(sales(0)[10:])


if __name__ == "__main__":
    STORED.mkdir(exist_ok=True)
    for name, filter in FILTERS.items():
        query = Query(filter)
        query.run(sales(1)[:30])
        for number, (state,) in query.states.items():
            (STORED / f"{name}-format{FORMAT}-bucket{number}.state").write_bytes(state)


def test_a_result_for_each_row_needs_no_time():
    filter = Aggregate(Global(), key="shop", emit="each", n=Count(), last=Last("cents"))
    query, rows = Query(filter), [("a", sale) for _, sale in sales(0)]
    found = query.run(rows[:25]) + query.run(rows[25:])
    assert len(found) == len(rows) and (sorted(map(repr, found)), 0) == expected(filter, rows)
