"""Scenarios about event time are clean, and find the faults that are planted into them."""

import pytest
from msgspec.structs import replace
from planting_for_tests import Plants, found, found_near

from activebroker.node.backlogs import Backlogs
from activebroker.node.stage.time_order import TimeOrder
from activebroker.runners.aligned.aligner import Aligner
from activebroker.runners.aligned.guarded_aligner import GuardedAligner
from activebroker.runners.aligned.waiting import WaitingRuns
from activebroker.simulation.actors.event_time import CLOSES, IDLES
from activebroker.simulation.model.scenario import Fault, Options, Scenario, Step
from activebroker.simulation.model.timed_filters import PARTIAL
from activebroker.simulation.run import run
from activebroker.simulation.scenarios.event_time import EVENT_TIME
from activebroker.simulation.scenarios.generator import draw
from activebroker.simulation.scenarios.rare_kinds import AIMED

FIRST = EVENT_TIME * AIMED
PLANTS = Plants()


@PLANTS.add("the fastest supplier sets the watermark", Aligner, "_next")
def _(original):
    return lambda self, closing: max(original(self, closing), (self.latest, "", 0))


@PLANTS.add("progress messages are ignored", GuardedAligner, "progress")
def _(original):
    return lambda self, name, time: None


@PLANTS.add("a snapshot lacks the events that wait", WaitingRuns, "save")
def _(original):
    return lambda self: (self.pack([]), [])


@PLANTS.add("no supplier is ever idle", TimeOrder, "facts")
def _(original):
    return lambda self, waiting: replace(original(self, waiting), heard=None)


@PLANTS.add("decisions are not saved before they take effect", TimeOrder, "facts")
def _(original):
    return lambda self, waiting: replace(original(self, waiting), saves=False)


@PLANTS.add("a recovered filter decides before its suppliers have resent", Backlogs, "wait")
def _(original):
    return lambda self, order, done: original(self, replace(order, resent=False), done)


@PLANTS.add("silence at the filter is taken for idleness", TimeOrder, "facts")
def _(original):
    return lambda self, waiting: replace(original(self, waiting), idle=None)


@PLANTS.add("a parent without a supplier holds nothing", Aligner, "_has_come")
def _(original):
    return lambda self, placeholder, suppliers: True


FOUND = {
    "silence at the filter is taken for idleness": 117,
    "a parent without a supplier holds nothing": 705,
    "the fastest supplier sets the watermark": 3,
    "progress messages are ignored": 3,
    "a snapshot lacks the events that wait": 3,
    "no supplier is ever idle": 8,
    "decisions are not saved before they take effect": 114,
}


@pytest.mark.slow
@pytest.mark.parametrize("name", FOUND)
def test_a_fault_in_event_time_is_found(name):
    assert found_near(draw(FIRST + FOUND[name]), PLANTS[name])


@pytest.mark.slow
def test_a_decision_before_the_resent_events_is_found():
    """With a slow disk, suppliers are open again for a while before they can resend."""
    options = Options(1, 2, 1, slowest=0.01, rejoining=True, restarts=True, data=1, sync=2.0)
    steps = (
        *(Step(0.0, "open supplier", host) for host in range(2)),
        Step(8.0, "derive timed", choice=2, times=IDLES | CLOSES),
        *(Step(24.0, "publish timed", 0, supplier, 2, 0, 20, 2.0) for supplier in range(2)),
    )
    plant = PLANTS["a recovered filter decides before its suppliers have resent"]
    outage = Fault(25.0, "outage", seconds=0.5)
    assert "idle" in (found(Scenario(n, options, steps, (outage,)), plant) for n in range(1, 20))


@pytest.mark.slow
def test_scenarios_about_event_time_are_clean():
    outcomes = [run(draw(FIRST + seed), record=False) for seed in range(40)]
    assert [each.violations for each in outcomes if each.violations] == []
    for count in ("timed runs compared", "late events", "step Move", "fault crash"):
        assert sum(each.counts[count] for each in outcomes) >= 10


@pytest.mark.slow
def test_a_supplier_whose_progress_takes_its_last_credit_is_resumed():
    assert run(draw(FIRST + 7_431_441), record=False).violations == ()


@pytest.mark.slow
@pytest.mark.parametrize("seed", [7_450_479, 7_451_288, 7_451_368])
def test_rare_scenarios_with_key_groups_and_overdue_moves_are_clean(seed):
    assert run(draw(FIRST + seed), record=False).violations == ()


@pytest.mark.slow
@pytest.mark.parametrize("seed", [16, 76, 80, 181])
def test_partial_aggregation_is_drawn_and_clean(seed):
    scenario = draw(FIRST + seed)
    assert [each.choice for each in scenario.steps if each.do == "derive timed"] == [PARTIAL]
    outcome = run(scenario, record=False)
    assert (outcome.violations, outcome.counts["timed runs compared"]) == ((), 1)
