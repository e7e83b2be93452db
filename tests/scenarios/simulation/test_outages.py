"""Scenarios in which the whole fabric restarts."""

import pytest

from activebroker.simulation.checks.allowance import EXCUSED
from activebroker.simulation.model.scenario import (
    FROM_ITS_BEGIN,
    LOGGED,
    Fault,
    Options,
    Scenario,
    Step,
)
from activebroker.simulation.run import run
from activebroker.simulation.scenarios.generator import draw
from activebroker.simulation.scenarios.rare_kinds import AIMED


@pytest.mark.slow
@pytest.mark.parametrize("replicated", [False, True], ids=["one copy", "replicated"])
@pytest.mark.parametrize("killed", [False, True], ids=["stopped", "killed"])
def test_subscribers_of_a_channel_and_of_its_log_miss_nothing(replicated, killed):
    steps = (
        Step(0.0, "derive", choice=LOGGED),
        Step(0.0, "open supplier"),
        Step(0.3, "subscribe", host=1, object=0),
        Step(0.3, "subscribe", host=1, object=1, choice=FROM_ITS_BEGIN),
        Step(0.5, "publish", choice=1, times=10, over=1.0),
        Step(20.0, "publish", choice=1, times=2),
    )
    options = Options(rejoining=True, restarts=True, replicated=replicated)
    outage = Fault(1.2, "outage", seconds=0.5, both=killed)
    outcome = run(Scenario(1, options, steps, (outage,)), record=False)
    counts = outcome.counts
    assert not outcome.violations
    assert (counts["fabric restarts"], counts["hosts back"]) == (1, 2)
    assert counts["events seen"] == 2 * counts["events published"] > 20
    assert counts["acknowledgements checked"]
    assert not [each for each in counts if each.startswith(EXCUSED)]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "share"), [(0, 0.08), (1, 0.0), (5, 0.16), (9, 0.16), (10, 0.0)])
def test_the_mix_is_that_of_the_docs(kind, share):
    drawn = [draw(kind * AIMED + seed).options.restarts for seed in range(500)]
    assert sum(drawn) / 500 == pytest.approx(share, rel=0.35)
