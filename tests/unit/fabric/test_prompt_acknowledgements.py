"""An acknowledged flush waits for no timer, and costs nothing where nobody asks for one."""

import math
import sys
from dataclasses import dataclass

import pytest

import activebroker as ab
from activebroker.directory.recovery.checkpoint_store import CheckpointStore
from activebroker.events import Batch
from activebroker.node.dataplane import inlets
from activebroker.node.flows import retention
from activebroker.node.stage.checkpoints import schedule

PATIENCE = 20.0


@dataclass(frozen=True)
class Row:
    n: int


class Sum(ab.FIFOFilter):
    output = Row
    total = 0

    def enqueue(self, event):
        self.total += event.content.n
        super().enqueue(event.replace(Row(self.total)))


@pytest.fixture(autouse=True)
def without_timers(monkeypatch):
    """Neither checkpoints nor the acknowledgements of subscriptions come by time."""
    with monkeypatch.context() as patch:
        patch.setattr(schedule, "CHECKPOINT_TICKS", math.inf)
        patch.setattr(inlets, "ACKNOWLEDGE_EVERY", math.inf)
        patch.setattr(inlets.Inlets, "tick", lambda self: None)
        yield patch


def summed(channel, at="atlanta"):
    return channel.derive(Sum, at=at)


WAYS = {
    "filter": lambda fabric, rows: summed(rows),
    "predicate": lambda fabric, rows: rows.derive(lambda row: row.n > 0, at="atlanta"),
    "chain": lambda fabric, rows: summed(summed(summed(rows), "dallas")),
    "beside": lambda fabric, rows: summed(summed(rows), "supplier"),
    "join": lambda fabric, rows: fabric.derive(
        [rows, fabric.channel("others", Row)], Sum, at="dallas"
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("way", "before"),
    [*((way, "") for way in WAYS), ("chain", "relay"), ("chain", "sequencer"), ("chain", "move")],
)
def test_a_flush_waits_for_no_timer(fabric, tmp_path, without_timers, way, before):
    rows = fabric.channel("rows", Row, order="causal" if before == "sequencer" else None)
    last = WAYS[way](fabric, rows)
    last.log(tmp_path, at="dallas")
    with last.subscribe(), rows.subscribe(), rows.supplier("s") as supplier:
        if before == "relay":
            supplier.offload(to="dallas")
        for n in range(1, 5):
            supplier.publish(Row(n))
            supplier.flush(PATIENCE, acknowledged=True)
            if before != "sequencer":
                assert len(last.positions()) == n
            if before == "move" and n == 1:
                last.move(to="dallas")
        without_timers.undo()


@pytest.fixture
def checkpoints(monkeypatch):
    """The channels whose checkpoints have come to the directory with events in them."""
    seen, taken = [], CheckpointStore.taken

    def note(self, body):
        seen.extend(body.makes for _, count in body.checkpoint.inputs.values() if count > 2)
        taken(self, body)

    monkeypatch.setattr(CheckpointStore, "taken", note)
    return seen


def test_only_a_flush_that_needs_a_checkpoint_causes_one(
    fabric, tmp_path, without_timers, checkpoints
):
    rows = fabric.channel("rows", Row)
    sums = summed(rows)
    log = sums.log(tmp_path, at="dallas")
    with log.subscribe(timeout=PATIENCE) as events, rows.supplier("s") as supplier:
        for n in range(20):
            supplier.publish(Row(n))
            supplier.flush(PATIENCE, acknowledged=n < 2)
            next(iter(events))
        assert checkpoints == []
        supplier.flush(PATIENCE, acknowledged=True)
        supplier.flush(PATIENCE, acknowledged=True)
        assert checkpoints == [sums.name]
        without_timers.undo()


def test_an_acknowledgement_does_not_read_the_whole_backlog(fabric, without_timers):
    rows, filters, batches = fabric.channel("rows", Row), 3, 10
    for _ in range(filters):
        summed(rows).subscribe()
    with rows.supplier("s") as supplier:
        for _ in range(batches):
            supplier.publish_batch([Row(1)] * 600)  # too many for a SmallBatch
            supplier.flush(PATIENCE)
        reads, first_seq = [], Batch.first_seq.fget

        def counted(batch):
            reads.append(sys._getframe(1).f_globals["__name__"])
            return first_seq(batch)

        without_timers.setattr(Batch, "first_seq", property(counted))
        supplier.flush(PATIENCE, acknowledged=True)
        without_timers.undo()
    assert 0 < reads.count(retention.__name__) < filters * batches
