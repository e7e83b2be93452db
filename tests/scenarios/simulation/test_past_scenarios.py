"""Scenarios with filters that start in the past are clean, and find planted faults."""

import pytest
from msgspec.structs import replace
from planting_for_tests import Plants, found_near
from sizes_for_tests import share

from activebroker.directory.channels import derivations
from activebroker.directory.topology.flow import PlacedFlow
from activebroker.node.execution.log_writer import LogWriter
from activebroker.node.flows import log_outlet as logged
from activebroker.node.inputs import Unread
from activebroker.protocol.specs import Since
from activebroker.simulation.durable.replay_scenarios import REPLAYING
from activebroker.simulation.model import logs
from activebroker.simulation.pool import run_seeds
from activebroker.simulation.scenarios.generator import draw
from activebroker.simulation.scenarios.rare_kinds import AIMED

FIRST = REPLAYING * AIMED
PLANTS = Plants()


@PLANTS.add("a replay does not wait for its consumer", derivations, "plan_replays")
def _(original):
    return lambda logs, since, waits: original(logs, since, False)


@PLANTS.add("a replay begins at the front of the log", PlacedFlow, "spec")
def _(original):
    def spec(self, *args, **options):
        made = original(self, *args, **options)
        return replace(made, log=Since()) if made.log and self.inlet.makes else made

    return spec


@PLANTS.add("a recovered filter reads on at the end of the log", LogWriter, "_begin")
def _(original):
    return lambda self, start, since: (
        self._store.next if since != start.had else original(self, start, since)
    )


@PLANTS.add("statistics are of the first event of a batch", logs, "statistics_of")
def _(original):
    return lambda batches: original([batches[0].slice(0, 1)])


@PLANTS.add("one event too many is skipped", logged, "_pass_over")
def _(original):
    return lambda subscriber, cursor, item: original(
        subscriber, cursor, Unread(item.events + 1, item.offsets)
    )


FOUND = {
    "a replay does not wait for its consumer": 0,
    "a replay begins at the front of the log": 2,
    "a recovered filter reads on at the end of the log": 2,
    "statistics are of the first event of a batch": 2,
    "one event too many is skipped": 3,
}


@pytest.mark.slow
def test_seeds_are_clean():
    tally = run_seeds(range(FIRST, FIRST + share(50)))
    assert not tally.failures
    assert tally.counts["replays begun"] > tally.seeds / 3


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_fault_is_found(name):
    assert found_near(draw(FIRST + FOUND[name]), PLANTS[name])
