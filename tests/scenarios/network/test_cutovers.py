"""Revisions of a pipeline while events flow."""


import pytest
from scene_for_tests import Scene

from activebroker.events import describe
from activebroker.filters.shipping.next_version import pack_successor
from activebroker.protocol.pipelines import Revision, Step
from activebroker.protocol.requests import ApplyPipeline
from activebroker.simulation.model.filters import ITEM, KEY, All, Count, envelope_of


def step(name, parent, filter=Count, at="dallas"):
    return Step(name, "filter", (parent,), describe(ITEM), at, envelope=envelope_of(filter))


def successor(filter):
    return pack_successor(envelope_of(filter), filter, None, [("", ITEM)], key=KEY).envelope


def revision(number, steps, patience=20.0, **changes):
    new = Revision("p", number, tuple(steps), token=str(number))
    return ApplyPipeline(new, "west", patience, **changes)


def counted(source, times=1):
    return [f"{n}" + f"/{n + 1}" * times for n in range(source.published)]


DIRECT, BELOW = [step("out", "x")], [step("mid", "x", All), step("out", "mid")]
SPLICES = {
    "insert": (DIRECT, BELOW),
    "remove": (BELOW, DIRECT),
    "replace": ([step("old", "x", All), step("out", "old")], BELOW),
    "insert above two": ([step("other", "x", at="hub"), *DIRECT], [*BELOW, step("other", "mid")]),
}


@pytest.mark.parametrize("consumers", [(), ("dallas",)], ids=["all", "some"])
@pytest.mark.parametrize("splice", SPLICES)
def test_a_step_with_another_parent_gets_the_events_on_their_way_to_a_relay(splice, consumers):
    scene, (before, after) = Scene(), SPLICES[splice]
    scene.ask("west", revision(1, before))
    source, sink = scene.supplier("east", "A"), scene.subscribe("west", "out")
    scene.offload(source, "atlanta", *consumers)
    source.publish(0, 1)
    spliced = {} if splice == "remove" else {"mid": (envelope_of(All), successor(All))}
    flows = scene.directory.graph.flows
    known, answer = set(flows), scene.begin("west", revision(2, after, spliced=spliced))
    scene.net.run_until(lambda: set(flows) - known)  # the channel is about to retain events
    scene.net.network.cut("east", "atlanta", 2.0)
    source.publish(0, 1)
    scene.net.run_until(lambda: answer.done)
    assert answer.error is None
    source.publish(0, 1)
    scene.finish(sink)
    assert sink.traces == counted(source)
