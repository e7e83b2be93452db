"""Seeds in which many subscribers share messages are clean, and find planted faults."""

from __future__ import annotations

import sys
from collections import Counter
from dataclasses import replace

import pytest
from planting_for_tests import Plants, found

from activebroker.node.dataplane import inlets
from activebroker.node.dataplane.flow.inlet import Inlet
from activebroker.node.dataplane.flow.outlet import Outlet
from activebroker.node.dataplane.flow.subscribers import Subscriber
from activebroker.node.dataplane.narrow_flows import NarrowFlows
from activebroker.node.dataplane.outlets import Outlets
from activebroker.node.dataplane.plane import Plane
from activebroker.node.dataplane.stage.activity import Activity
from activebroker.node.dataplane.stage.bypass import Bypass
from activebroker.node.dataplane.stage.stage import Stage
from activebroker.node.links import link
from activebroker.simulation.run import run
from activebroker.simulation.scenarios.crowds import CROWDS
from activebroker.simulation.scenarios.generator import draw
from activebroker.simulation.scenarios.rare_kinds import AIMED

FIRST = CROWDS * AIMED
PLANTS = Plants()


@PLANTS.add("all flows get the rows of the first", inlets, "parts_of")
def _(original):
    def parts_of(whole, shares):
        parts = original(whole, shares)
        first = next(iter(parts.values()))
        return {number: (share, *first[1:]) for number, (share, _, _) in parts.items()}

    return parts_of


@PLANTS.add("a narrow part is not charged", NarrowFlows, "_charge")
def _(original):
    return lambda self, subscriber, part, supplier, upto, nbytes: original(
        self, subscriber, part, supplier, upto, 0
    )


@PLANTS.add("a narrow part is not retained", Subscriber, "open_flow")
def _(original):
    def open_flow(self):
        retains, self.retains = self.retains, False
        try:
            return original(self)
        finally:
            self.retains = retains

    return open_flow


@PLANTS.add("a narrow part overtakes the flow that its own follows", Inlet, "takes_at_once")
def _(original):
    return lambda self, flow: self.flows.get(flow)


@PLANTS.add("a filter with a backlog is bypassed", Stage, "is_transparent")
def _(original):
    return property(lambda self: original.fget(self) or (self.operator.exact and self.busy))


@PLANTS.add("a filter that is not exact is bypassed", Stage, "is_transparent")
def _(original):
    return property(lambda self: self.rests and self.outlet.only_passes_on)


@PLANTS.add("a bypass leaves the credit of its subscribers unchanged", Bypass, "end")
def _(original):
    return lambda self: original(replace(self, nbytes=0))


@PLANTS.add("of a bundle only the first message is sent", link, "Bundle")
def _(original):
    return lambda bodies: bodies[0]


@pytest.mark.slow(sample=20)
@pytest.mark.parametrize("seed", range(FIRST, FIRST + 40))
def test_each_subscriber_gets_its_events(seed):
    assert run(draw(seed), record=False).violations == ()


def test_seeds_share_messages_and_bypass_filters(monkeypatch):
    calls = Counter()

    def count(owner, name):
        original = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *a: (calls.update([name]), original(*a))[1])

    count(Outlets, "_ship")
    count(Stage, "bypassed")
    count(inlets.Inlets, "narrow_arrived")
    assert any(
        run(draw(seed), record=False) and len(calls) == 3 for seed in range(FIRST, FIRST + 9)
    )


def watch_bypasses(monkeypatch):
    """Returns the places at which the node uses the state of a stage that is being bypassed."""
    out_of_date, uses = set(), set()
    of, end = Bypass.of, Bypass.end
    constant = {"__class__", "id", "supplier", "spec", "channel"}

    def parts(bypass):
        stage = bypass.stage
        return {stage, *(object.__getattribute__(stage, each) for each in ("inlet", "outlet"))}

    def begin(*arguments):
        if (bypass := of(*arguments)) is not None:
            out_of_date.update(parts(bypass))
        return bypass

    def get(self, name):
        if self in out_of_date and name not in constant:
            user = sys._getframe(1)
            while isinstance(user.f_locals.get("self"), Stage | Activity | Inlet | Outlet):
                user = user.f_back
            module = user.f_globals["__name__"]
            if module.startswith("activebroker.node") and module != Bypass.__module__:
                uses.add(f"{user.f_code.co_qualname}: {name}")
        return object.__getattribute__(self, name)

    monkeypatch.setattr(Bypass, "of", begin)
    monkeypatch.setattr(Bypass, "end", lambda b: (out_of_date.difference_update(parts(b)), end(b)))
    for each in (Stage, Inlet, Outlet):
        monkeypatch.setattr(each, "__getattribute__", get, raising=False)
    return uses


@pytest.mark.slow(sample=10)
@pytest.mark.parametrize("seed", range(FIRST, FIRST + 20))
def test_nothing_uses_a_stage_while_it_is_bypassed(seed, monkeypatch):
    uses = watch_bypasses(monkeypatch)
    run(draw(seed), record=False)
    assert not uses


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["end_bypass", "end_bypasses"])
def test_a_bypass_that_is_not_ended_is_noticed(ending, monkeypatch):
    uses = watch_bypasses(monkeypatch)
    monkeypatch.setattr(Plane, ending, lambda *_: None)
    assert any(run(draw(seed), record=False) and uses for seed in range(FIRST, FIRST + 20))


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_fault_is_found(name):
    assert any(found(draw(seed), PLANTS[name]) for seed in range(FIRST, FIRST + 200))
