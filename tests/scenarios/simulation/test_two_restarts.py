"""A filter is derived between two restarts. It gets what suppliers resend after the second one if
they had come back before it, and not if they have stayed away."""

import pytest
from planting_for_tests import Plants, found

from activebroker.directory.records import recorder
from activebroker.simulation.model.scenario import Fault, Options, Scenario, Step
from activebroker.simulation.run import run

FIRST, SECOND, SINK = range(3)  # the hosts of users; faults count the hub before them
PLANTS = Plants()


def scenario(*away):
    """The processes `away` are cut off from before the first restart until after the second."""
    steps = (
        Step(0.0, "open supplier", FIRST),
        Step(0.0, "open supplier", SECOND),
        Step(0.2, "derive", SINK, 0, 0, 1),
        Step(0.4, "subscribe", SINK, 1),
        *(Step(1.0, "publish", 0, supplier, 2, 0, 4, 0.5) for supplier in (0, 1)),
        Step(16.0, "derive", -1, 0, 0, 1),
        Step(16.5, "subscribe", -1, 1),
        *(Step(17.8, "publish", 0, supplier, 2, 0, 8, 0.4) for supplier in (0, 1)),
        *(Step(45.0, "publish", 0, supplier, 2, 0, 2, 0.1) for supplier in (0, 1)),
    )
    faults = (
        Fault(1.3, "outage", seconds=0.5),
        *(Fault(1.3, "cut", 1 + host, SINK - host, 18.0) for host in away),
        Fault(18.0, "outage", seconds=2.0),
    )
    options = Options(0, sources=2, rejoining=True, restarts=True, data=1)
    return Scenario(1, options, steps, faults)


@pytest.mark.slow
@pytest.mark.parametrize("away", [(), (FIRST,), (FIRST, SECOND)], ids=["none", "one", "both"])
def test_it_gets_the_events_that_were_published_since_it_was_derived(away):
    outcome = run(scenario(*away), record=False)
    assert not outcome.violations
    assert outcome.counts["fabric restarts"] == 2


def test_that_holds_for_suppliers_whose_own_records_are_past_the_limit(monkeypatch):
    monkeypatch.setattr(recorder, "MAX_ABSENT_SUPPLIERS", 1)
    assert not run(scenario(), record=False).violations


@PLANTS.add("the return of a supplier is not stored", recorder.Recorder, "returned")
def _(original):
    return lambda self, root, supplier: None


@PLANTS.add("the era of a subscriber is not stored", recorder.Recorder, "_era_of")
def _(original):
    return lambda self, channel, subscriber: 0


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_fault_is_found(name):
    assert found(scenario(FIRST), PLANTS[name])
