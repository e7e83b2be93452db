"""With `partial=True`, acknowledged events have left their supplier, even in open panes."""

import random
import subprocess
import sys

import pytest
from killable_for_tests import NAMES, Cluster

import activebroker as ab
from activebroker.windows import Aggregate, Count, First, Hopping, Last, Session, Sum, Tumbling

SUPPLIER = """
import os, sys
import activebroker as ab

supplier = ab.connect(sys.argv[1], sys.stdin.read()).channel("rows").supplier("till")
supplier.publish_batch([{"at": at} for at in (1, 2, 65, 61, 130)])
supplier.flush(acknowledged=True)
os._exit(0)
"""


def results(window, batches, **options):
    with ab.Fabric(["hub"]) as fabric:
        rows = fabric.channel("rows", ab.Json)
        values = {"n": Count(), "sum": Sum("v"), "first": First("at"), "last": Last("at")}
        counts = rows.derive(Aggregate(window, key="k", time="at", **values, **options), at="hub")
        events = counts.subscribe(timeout=20)
        with rows.supplier("till") as supplier:
            for batch in batches:
                supplier.publish_batch(batch)
                supplier.flush(acknowledged=True)
        rows.close()
        return sorted(tuple(dict(each.content).values()) for each in events), len(counts.errors)


@pytest.mark.slow
@pytest.mark.parametrize("lateness", [0, 4, 40])
@pytest.mark.parametrize("window", [Tumbling(10), Hopping(10, 5), Session(3)], ids=str)
def test_acknowledgements_change_no_result(window, lateness):
    draw, now = random.Random(lateness), 100
    times = [(now := now + draw.randrange(4)) - draw.randrange(lateness + 1) for _ in range(60)]
    rows = [{"k": draw.randrange(2), "at": at, "v": n} for n, at in enumerate(times)]
    batches = [rows[first : first + 4] for first in range(0, len(rows), 4)]
    whole = results(window, [rows], lateness=lateness)
    assert results(window, batches, lateness=lateness, partial=True) == whole and not whole[1]


@pytest.mark.slow
def test_acknowledged_events_outlive_their_supplier(tmp_path):
    cluster = Cluster(tmp_path, data=False, replicated=False, workers=False)
    try:
        cluster.start(NAMES[0], joins=False)
        with ab.connect(cluster.address, cluster.key) as fabric:
            rows = fabric.channel("rows", ab.Json)
            window = Aggregate(Tumbling(60), time="at", lateness=10, partial=True, n=Count())
            events = rows.derive(window, at=NAMES[0]).subscribe(timeout=60, on_gap=lambda _: None)
            command = [sys.executable, "-c", SUPPLIER, cluster.address]
            subprocess.run(command, input=cluster.key, text=True, check=True, timeout=60)
            rows.close()
            assert [each.content.n for each in events] == [2, 2, 1]
    finally:
        cluster.close()
