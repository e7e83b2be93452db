"""The order in which an actor's one thread works for its key groups."""

import threading
from functools import partial

import pytest

from activebroker.node.effects import MigrateKeys, RunStage, SnapshotStage
from activebroker.runtime.threads.actor_queue import ActorQueue


def run(stage, count):
    return RunStage(stage, spans=(("web", (1, count)),))


@pytest.mark.parametrize(
    ("queued", "expected"),
    [
        pytest.param([run(1, 12), run(2, 6)], [1, 0], id="the earlier round first"),
        pytest.param([run(1, 6), SnapshotStage(2)], [1, 0], id="a snapshot before other runs"),
        pytest.param([run(1, 6), run(2, 12), SnapshotStage(1)], [0, 2, 1], id="not before its own"),
        pytest.param([run(1, 6), MigrateKeys(2, 1, 9)], [0, 1], id="a migration after the runs"),
    ],
)
def test_the_order_of_work(queued, expected):
    queue, order, ended = ActorQueue(), [], threading.Event()
    queue.do((work.stage, partial(order.append, n), work) for n, work in enumerate(queued))
    queue.strand.end(ended.set)
    assert ended.wait(10) and order == expected
