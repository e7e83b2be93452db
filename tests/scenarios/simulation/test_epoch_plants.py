"""The checker finds new output that passes for duplicates, and losses that are not reported."""

import pytest
from planting_for_tests import Plants, found

from activebroker.directory.streams import gaps
from activebroker.node.programs.lost_output import LostOutput
from activebroker.node.stage.checkpoints import epochs
from activebroker.simulation.model.job import Job, Link
from activebroker.simulation.model.scenario import Fault, Options, Scenario, Step

PLANTS = Plants()
PLANTS.add("no epoch begins", epochs, "begin")(lambda _: lambda *_: None)
PLANTS.add("lost output is not reported", LostOutput, "losses")(lambda _: lambda *_: {})


@PLANTS.add("a gap names another supplier", gaps, "supplier_in")
def _(original):
    return lambda stream: "another"


@PLANTS.add("a gap has only its first event", gaps, "GapRecord")
def _(original):
    return lambda channel, cause, name, first, last, *rest: original(
        channel, cause, name, first, first, *rest
    )


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_fault_is_found(name, seed):
    """The second filter's broker stores no checkpoint, and dies as the supplier is cut off."""
    scenario = Scenario(
        seed,
        Options(brokers=1, sources=1, sinks=1, rejoining=True, slowest=0.001),
        (Step(0.13, "publish", choice=4, times=10, over=0.03),),
        (
            Fault(0.1, "cut", 0, 0, 1.0, both=True),
            Fault(0.15, "crash", 1),
            Fault(0.15, "isolate", 2, seconds=25.0),
        ),
        job=Job((Link("map", at_supplier=True), Link("count"))),
    )
    assert found(scenario, PLANTS[name]) is not None
