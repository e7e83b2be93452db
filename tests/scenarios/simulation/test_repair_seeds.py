"""Jobs in which a filter is stopped and repaired lose nothing, and the checker would notice."""

from dataclasses import replace

import pytest

from activebroker.directory.changes.stopped_upgrades import StoppedUpgrades
from activebroker.directory.streams import gaps
from activebroker.simulation.features import Feature
from activebroker.simulation.model.scenario import Fault
from activebroker.simulation.run import run
from activebroker.simulation.seeds import scenario_of

DIVIDED = Feature.READERS, Feature.SHARDS, Feature.SINK_SHARDS


def repaired_runs():
    """The outcomes of jobs whose only fault has stopped a filter above a sink."""
    for seed in range(9_230_000, 9_230_010):
        job = scenario_of(seed, [Feature.DATA, Feature.SINK], DIVIDED)
        stop = Fault(at=0.3 * job.length, do="fail", host=0)
        outcome = run(replace(job, faults=(stop,)), record=False)
        if outcome.counts.get("stopped filters repaired"):
            yield outcome


@pytest.mark.slow
def test_a_repaired_job_is_right():
    assert not next(repaired_runs()).violations


@pytest.mark.slow
def test_a_place_that_is_given_up_in_silence_is_found(monkeypatch):
    revive = StoppedUpgrades.revive

    def without_its_place(self, channel, *args):
        if channel.recovery.is_halted:
            channel.recovery.stop()
        return revive(self, channel, *args)

    monkeypatch.setattr(StoppedUpgrades, "revive", without_its_place)
    monkeypatch.setattr(gaps, "report", lambda *args, **options: None)
    found = (text for each in repaired_runs() for text in each.violations)
    assert any(text.startswith(("missing", "order")) for text in found)
