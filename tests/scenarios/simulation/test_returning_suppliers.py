"""Seeds in which suppliers leave and come back are clean, and find planted faults."""

import pytest
from planting_for_tests import Plants, found

from activebroker.node.dataplane.acknowledgements import Syncs
from activebroker.node.dataplane.outlets import Outlets
from activebroker.node.stage.checkpoints.checkpointer import Checkpointer
from activebroker.simulation.run import run
from activebroker.simulation.scenarios.generator import draw
from activebroker.simulation.scenarios.rare_kinds import AIMED
from activebroker.simulation.scenarios.returning_suppliers import RETURNING

FIRST = RETURNING * AIMED
PLANTS = Plants()


@PLANTS.add("a supplier that will be back ends its stream", Outlets, "close")
def _(original):
    return lambda self, id, finished, keep: original(self, id, finished, False)


@PLANTS.add("a filter that is hurried acknowledges before its checkpoint", Checkpointer, "hurry")
def _(original):
    def hurry(self, after):
        self.logged(self.inputs | after, 0)
        original(self, after)

    return hurry


@PLANTS.add("a log that is closed counts as an acknowledgement", Syncs, "_note_closing")
def _(original):
    return lambda self, outlet, notice: None


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(FIRST, FIRST + 40))
def test_filters_continue_with_their_state(seed):
    assert run(draw(seed), record=False).violations == ()


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_fault_is_found(name):
    assert any(found(draw(seed), PLANTS[name]) for seed in range(FIRST, FIRST + 200))
