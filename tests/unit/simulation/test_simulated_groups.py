"""Scenarios with consumer groups are clean, and find the faults that are planted into groups."""

from __future__ import annotations

import pytest
from planting_for_tests import Plants, found

from activebroker.directory.groups import Group, Groups
from activebroker.node.dataplane.logged import LogOutlet
from activebroker.node.member import GroupMember
from activebroker.simulation.apart import AIMED
from activebroker.simulation.drawing import draw
from activebroker.simulation.group_scenarios import GROUPS
from activebroker.simulation.run import run

FIRST = GROUPS * AIMED
PLANTS = Plants()


@PLANTS.add("an event counts as finished when it is handed out", GroupMember, "hand_out")
def _(original):
    def hand_out(self, hand, first, last):
        original(self, hand, first, last)
        self.finish(hand)

    return hand_out


@PLANTS.add("a replaced member is not told that it cannot commit", GroupMember, "refusal")
def _(original):
    return lambda self: None


@PLANTS.add("the commit of a replaced member counts", Groups, "_counts")
def _(original):
    return lambda self, claimed, term: True


@PLANTS.add("a partition is taken from its holder", Group, "plan")
def _(original):
    def plan(self):
        original(self)
        self.holders = {p: by for p, by in self.holders.items() if self.planned.get(p, by) == by}

    return plan


@PLANTS.add("a dead member keeps its partitions", Groups, "review")
def _(original):
    return lambda self, channel: None


@PLANTS.add("positions do not advance over unwanted events", GroupMember, "passed")
def _(original):
    return lambda self, position: None


@PLANTS.add("selected rows have neighbouring positions", LogOutlet, "_put")
def _(original):
    def put(self, subscriber, supplier, item):
        if hasattr(item, "_rows"):
            item._rows = None
        original(self, subscriber, supplier, item)

    return put


@PLANTS.add("a commit is answered before it is stored", Groups, "request")
def _(original):
    def request(self, body, done):
        records = self._context.records
        records.when_stored = lambda done, result: done(result, None)
        try:
            original(self, body, done)
        finally:
            del records.when_stored

    return request


# The first seed that finds each, counted from FIRST, and how.
FOUND = {
    "an event counts as finished when it is handed out": (69, "missing"),
    "a replaced member is not told that it cannot commit": (4, "once"),
    "the commit of a replaced member counts": (4, "once"),
    "a partition is taken from its holder": (0, "once"),
    "a dead member keeps its partitions": (13, "missing"),
    "positions do not advance over unwanted events": (0, "lag"),
    "selected rows have neighbouring positions": (1, "position"),
    "a commit is answered before it is stored": (362, "copies"),
}


@pytest.mark.slow(sample=10)
@pytest.mark.parametrize("seed", range(10))
def test_a_seed_with_groups_is_clean(seed):
    outcome = run(draw(FIRST + seed), record=False)
    assert outcome.violations == ()
    assert outcome.counts["members joined"] > 0


@pytest.mark.slow(sample=8)
@pytest.mark.parametrize("name", PLANTS)
def test_a_fault_planted_into_groups_is_found(name):
    seed, kind = FOUND[name]
    assert found(draw(FIRST + seed), PLANTS[name]) == kind
