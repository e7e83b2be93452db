"""An acknowledgement passes a deep pipeline in linear time, whatever else flows through it."""

import pytest
from planting_for_tests import Plants, found

from activebroker.node.stage.checkpoints import checkpoint_queue
from activebroker.node.stage.checkpoints.checkpoint_queue import CheckpointQueue
from activebroker.simulation.run import run
from activebroker.simulation.scenarios.deep_pipelines import DEEP
from activebroker.simulation.scenarios.generator import draw
from activebroker.simulation.scenarios.rare_kinds import AIMED

FIRST = DEEP * AIMED
PLANTS = Plants()


@PLANTS.add("a stage has one checkpoint at a time", CheckpointQueue, "has_room")
def _(original):
    return property(lambda self: False)


@PLANTS.add("joined checkpoints keep the earlier state", checkpoint_queue, "_joined")
def _(original):
    def joined(earlier, later):
        whole = original(earlier, later)
        stale = checkpoint_queue.replace(whole.checkpoint, state=earlier.checkpoint.state)
        return whole._replace(checkpoint=stale)

    return joined


@pytest.mark.parametrize(
    "seed", [FIRST, *(pytest.param(FIRST + n, marks=pytest.mark.slow) for n in range(1, 32))]
)
def test_a_flush_is_quick_and_results_are_exact(seed):
    scenario = draw(seed)
    outcome = run(scenario, record=False)
    assert outcome.violations == ()
    assert scenario.faults or outcome.counts["flushes timed"] == 2


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_fault_is_found(name):
    assert any(found(draw(seed), PLANTS[name]) for seed in range(FIRST, FIRST + 60))
