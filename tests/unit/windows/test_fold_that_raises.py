"""An event on which a fold raises changes no accumulator, even in place."""

import pytest

import activebroker as ab
from activebroker.windows import Aggregate, Count, Fold, Global, Hopping, Session, Tumbling

ROWS = [{"at": at, "k": at % 2, "v": 10**at, "d": int(at not in (0, 3, 4))} for at in range(8)]


def note(seen, row):
    seen["all"].append(row["v"])
    return seen


def note_and_divide(seen, row):
    note(seen, row)
    assert 1 / row["d"]
    return seen


def results(rows, size, window, options):
    a, b = (
        Fold({"all": []}, step, result=lambda seen: sum(seen["all"]), type=int)
        for step in (note, note_and_divide)
    )
    folds = Aggregate(window, key="k", time="at", n=Count(), a=a, b=b, **options)
    with ab.Fabric() as fabric:
        channel = fabric.channel("rows", ab.Json)
        with channel.derive(folds).subscribe() as out:
            with channel.supplier() as supplier:
                for start in range(0, len(rows), size):
                    supplier.publish_batch(rows[start : start + size])
                    supplier.flush(acknowledged=True)
            channel.close()
            return sorted((w.k, w.n, w.a, w.b) for w in (each.content for each in out))


@pytest.mark.parametrize("size", [1, 3, 8])
@pytest.mark.parametrize(
    ("window", "options"),
    [
        (Tumbling(60), {}),
        (Tumbling(60), {"emit_every": 30}),
        (Hopping(4, 2), {}),
        (Session(30), {}),
        (Global(), {"emit": "each"}),
    ],
)
def test_the_results_are_those_without_the_event(window, options, size):
    good = [row for row in ROWS if row["d"]]
    assert results(ROWS, size, window, options) == results(good, size, window, options)
