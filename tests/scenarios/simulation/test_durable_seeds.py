"""Scenarios in which brokers have data directories, and the whole fabric restarts."""

from collections import Counter

import pytest
from plants_in_data_for_tests import FIRST, PLANTS, search
from test_seeds import check, kept, named

from activebroker.simulation.checks.allowance import EXCUSED
from activebroker.simulation.model.scenario import (
    KEYED,
    LOGGED,
    VERSIONED,
    Fault,
    Options,
    Scenario,
    Step,
)
from activebroker.simulation.run import run
from activebroker.simulation.scenarios.generator import draw

# `python plants_in_data_for_tests.py` prints these. The search continues from there if another
# `draw` or core has changed them.
FOUND = {
    "events are acknowledged before the sync": 9,
    "a request is answered before the sync": 17,
    "one copy of three is enough": 0,
    "a stale directory wins": 55,
    "a write to a full disk counts": 83,
    "a copy that was away keeps records that are deleted": 0,
    "a filter resumes without its state": 7,
    "the blocks of a large state are not stored": 69,
    "shared objects are not stored": 41,
    "streams are numbered anew after a restart": 18,
    "a filter resumes before its subscriptions are back": 25,
}


@pytest.mark.parametrize("brokers", [1, pytest.param(3, marks=pytest.mark.slow)])
@pytest.mark.parametrize("killed", [True, pytest.param(False, marks=pytest.mark.slow)])
def test_filters_a_log_and_a_group_continue_without_any_excuse(brokers, killed):
    steps = (
        Step(0.0, "open supplier"),
        Step(0.0, "derive", choice=VERSIONED, place=1),
        Step(0.5, "derive", object=1, choice=KEYED, place=1),
        Step(1.0, "derive", object=2, choice=LOGGED),
        Step(1.5, "subscribe", host=1, object=1),
        Step(1.5, "join group", host=1, choice=2),
        Step(2.0, "publish", choice=1, times=30, over=3.0),
        Step(2.4, "upgrade", object=1, choice=1),
        Step(9.0, "publish", choice=1, times=2),
    )
    options = Options(
        brokers - 1, rejoining=True, restarts=True, replicated=brokers > 1, data=brokers, sync=0.05
    )
    outage = Fault(4.2, "outage", seconds=0.5, both=killed)
    outcome = run(Scenario(1, options, steps, (outage,)), record=False)
    counts = outcome.counts
    assert not outcome.violations
    assert (counts["fabric restarts"], counts["hosts back"], counts["upgrades"]) == (1, 2, 1)
    assert counts["logs checked"] == counts["groups checked"] == 1
    assert counts["answers checked"] and counts["commits stored"] and counts["events seen"]
    assert not [each for each in counts if each.startswith(EXCUSED)]


@pytest.mark.slow
def test_seeds_are_clean_and_meet_all_that_is_drawn():
    counts = Counter()
    for seed in range(FIRST, FIRST + 60):
        outcome = run(draw(seed), record=False)
        assert not outcome.violations, f"seed {seed}"
        counts += outcome.counts
    met = (
        *("fabric restarts", "hasty foundings", "brokers that stay away"),
        *("unsynced writes lost", "unsynced writes kept"),
        *("data directories full", "data directories failing", "data directories lost"),
        *("acknowledgements checked", "logs checked", "groups checked", "upgrades"),
    )
    assert not [each for each in met if not counts[each]]


@pytest.mark.slow
@pytest.mark.parametrize("each", kept("durable_regressions.jsonl"), ids=named)
def test_a_scenario_that_once_found_a_fault(each):
    check(each.scenario)


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_fault_is_found(name):
    assert search(name, FOUND[name]) is not None


@pytest.mark.parametrize(
    ("killed", "host", "after"),
    [(False, 0, 0.02), (True, 1, 0.0)],
    ids=["the broker has left", "the directory died before the claim"],
)
def test_a_claim_during_an_outage_takes_no_name_from_a_member(killed, host, after):
    steps = (Step(0.0, "open supplier"), Step(0.3, "publish", choice=1, times=4, over=8.0))
    options = Options(0, rejoining=True, restarts=True, data=1, slowest=0.01)
    faults = Fault(6.0, "outage", seconds=0.5, both=killed), Fault(6.0 + after, "claim", host=host)
    assert not run(Scenario(1, options, steps, faults), record=False).violations
