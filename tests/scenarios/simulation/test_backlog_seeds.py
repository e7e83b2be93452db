"""Seeds with slow filters and repeated numbered batches are clean, and find planted faults."""

import math
from collections import Counter

import pytest
from planting_for_tests import Plants, found

from activebroker.node.flows.back_pressure import FlowControl
from activebroker.node.flows.window import Window
from activebroker.node.stage.checkpoints.acknowledger import InputAcknowledger
from activebroker.node.stage.pieces.pace import WorkPace
from activebroker.simulation.run import run
from activebroker.simulation.scenarios.backlogs import BACKLOGS
from activebroker.simulation.scenarios.generator import draw
from activebroker.simulation.scenarios.rare_kinds import AIMED

FIRST = BACKLOGS * AIMED
PLANTS = Plants()


@PLANTS.add("credit comes back by the MiB", Window, "take_credit")
def _(original):
    def take_credit(self, now, *wanted):
        self.returned_at = now
        return original(self, now, *wanted)

    return take_credit


@PLANTS.add("batches are not cut to the credit", FlowControl, "_measure_room")
def _(original):
    return lambda self, nbytes: setattr(self, "room", math.inf)


@PLANTS.add("pieces are not sized by wall time", WorkPace, "measure")
def _(original):
    return lambda self, events, taken, made, *_: original(self, events, taken, made, 0.0)


@PLANTS.add("a flow behind other events gets no credit", Window, "advance")
def _(original):
    return lambda self, now, consumed, flows: 0


@PLANTS.add("the last acknowledgement lacks a repeated batch", InputAcknowledger, "take_due")
def _(original):
    def acknowledgements(self):
        news = {name for _, inputs in self.pending for name in inputs}
        return [
            (node, outlet, subscriber, {n: at for n, at in upto.items() if n in news}, ended)
            for node, outlet, subscriber, upto, ended in original(self)
        ]

    return acknowledgements


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(FIRST, FIRST + 40))
def test_nobody_starves_and_each_batch_comes_once(seed):
    assert run(draw(seed), record=False).violations == ()


@pytest.mark.slow
def test_seeds_have_pauses_to_check_and_batches_that_are_repeated():
    counts = sum((run(draw(FIRST + n), record=False).counts for n in range(10)), Counter())
    assert counts["pauses checked"] and counts["repeated batches"] and counts["step Move"]


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_fault_is_found(name):
    assert any(found(draw(seed), PLANTS[name]) for seed in range(FIRST, FIRST + 200))
