"""Scenarios with key groups are clean, and find the faults that are planted into them."""

import numpy as np
import pytest
from planting_for_tests import Plants, found_near

from activebroker.runners.partitioned import merger
from activebroker.runners.partitioned.group_stream import GroupStream
from activebroker.runners.partitioned.merger import MergerRunner
from activebroker.simulation.run import run
from activebroker.simulation.scenarios.generator import draw
from activebroker.simulation.scenarios.key_groups import KEY_GROUPS
from activebroker.simulation.scenarios.rare_kinds import AIMED

FIRST = KEY_GROUPS * AIMED
PLANTS = Plants()


@PLANTS.add("the merger forwards group after group", merger, "_order")
def _(original):
    return lambda parcels: np.sort(original(parcels))


@PLANTS.add("the merger's checkpoint lacks what it holds", MergerRunner, "snapshot")
def _(original):
    return lambda self: {}


@PLANTS.add("timers wait for an event of their own group", GroupStream, "_catch_up")
def _(original):
    return lambda self, newest: None


@PLANTS.add("each group numbers its keys by itself", GroupStream, "_enter")
def _(original):
    return lambda self, place: setattr(self, "_place_now", place)


@PLANTS.add("a dead supplier's incomplete round is forwarded", MergerRunner, "end_all")
def _(original):
    def end_all(self):
        result = merger.RunResult()
        for queues in self.held.values():
            for parcel in (parcel for queue in queues for parcel in queue):
                self._forward([parcel], 0, result)
        return result

    return end_all


FOUND = {
    "the merger forwards group after group": 1,
    "the merger's checkpoint lacks what it holds": 47,
    "timers wait for an event of their own group": 1,
    "each group numbers its keys by itself": 1,
    "a dead supplier's incomplete round is forwarded": 22,
}


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANTS)
def test_a_fault_in_key_groups_is_found(name):
    assert found_near(draw(FIRST + FOUND[name]), PLANTS[name])


@pytest.mark.slow
def test_scenarios_with_key_groups_are_clean():
    outcomes = [run(draw(FIRST + seed), record=False) for seed in range(40)]
    assert [each.violations for each in outcomes if each.violations] == []
    for count in ("step Move", "fault crash"):
        assert sum(each.counts[count] for each in outcomes) >= 10
