"""Routed channels on real nodes in virtual time: twelve brokers, and the relays that they get."""

from __future__ import annotations

import pytest
from scene_for_tests import FOUND_LOST, Scene, Sink
from sizes_for_tests import share

from activebroker.core.errors import InvalidOption
from activebroker.directory.routes import Routes
from activebroker.events.wire import describe
from activebroker.node.routers import Routers
from activebroker.protocol.requests import OpenChannel
from activebroker.protocol.routing import Route
from activebroker.simulation.apart import AIMED, ROUTED
from activebroker.simulation.drawing import draw
from activebroker.simulation.reference import ITEM
from activebroker.simulation.run import run

BROKERS = [f"b{n}" for n in range(1, 12)]  # and the hub
CLIENTS = [f"c{n}" for n in range(12)]
each_policy = pytest.mark.parametrize("policy", ROUTED.values())


def twelve(policy: str) -> Scene:
    return Scene(clients=CLIENTS, brokers=BROKERS, routing=policy, zones=3, noticed=0.1)


def routes(scene: Scene) -> Routes:
    (found,) = scene.directory.routing.routes.values()
    return found


def passed(scene: Scene, sink: Sink) -> tuple[str, ...]:
    """The brokers whose relays a subscription's events pass."""
    (flow,) = scene.directory.graph.into(sink.inlet)
    relay = scene.directory.graph.relay_at(flow.outlet)
    return () if relay is None else tuple(each.at for each in relay.lineage)


@pytest.mark.slow(sample=5)
@each_policy
@pytest.mark.parametrize("early", [0, 5, 11])
def test_events_take_the_paths_of_the_routers(policy: str, early: int) -> None:
    scene = twelve(policy)
    sinks = [scene.subscribe(each, "x") for each in CLIENTS[1 : 1 + early]]
    source = scene.supplier("c0", "A")
    sinks += [scene.subscribe(each, "x") for each in CLIENTS[1 + early :]]
    source.publish(0, 1)
    scene.settle()
    for sink in sinks:
        path = routes(scene).path("c0", sink.host.name)
        assert path and passed(scene, sink) == path
    places = [each.at for each in scene.directory.graph.relays.values()]
    assert len(set(places)) == len(places), "an event comes to a broker once"
    assert len(scene.directory.graph.out_of(source.outlet)) == 1, "and leaves its supplier once"
    scene.finish(*sinks)
    assert [each.traces for each in sinks] == [["0", "1"]] * 11


def test_a_process_is_the_client_of_a_broker_of_its_zone() -> None:
    scene = twelve("zones")
    members, homes = scene.directory.members, routes(scene).homes
    assert all(members[each].zone == members[homes[each]].zone for each in CLIENTS)
    assert len({homes[each] for each in CLIENTS}) == 12


@pytest.mark.slow(sample=4)
@each_policy
def test_brokers_on_the_way_die_one_by_one(policy: str) -> None:
    scene = twelve(policy)
    source = scene.supplier("c0", "A")
    sinks = [scene.subscribe(each, "x") for each in CLIENTS[1:]]
    for turn in range(4):
        scene.settle()
        way = [each for each in passed(scene, sinks[turn]) if each != "hub"]
        source.publish(0)
        scene.net.kill(way[turn % len(way)])
        source.publish(1)
        scene.net.run_for(FOUND_LOST)
        assert all(
            passed(scene, each) and routes(scene).path("c0", each.host.name) for each in sinks
        )
    scene.finish(*sinks)
    assert [each.traces for each in sinks] == [[*map(str, range(8))]] * 11


@pytest.mark.parametrize(
    "lie",
    [(), (Route("", "nobody"),), (Route("", "west"),), (Route("", "dallas"), Route("", "atlanta"))],
    ids=["no route", "to a stranger", "to a client", "in a circle"],
)
def test_routers_that_lie_cost_no_event(
    lie: tuple[Route, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    report = Routes.report
    monkeypatch.setattr(
        Routes, "report", lambda self, broker, true: report(self, broker, true and lie)
    )
    scene = Scene(routing="rendezvous")
    source, sink = scene.supplier("east", "A"), scene.subscribe("west", "x")
    source.publish(0)
    scene.finish(sink)
    assert sink.traces == ["0"]


def test_a_channel_keeps_its_routing_until_it_is_closed() -> None:
    scene = Scene(routing="zones")
    assert scene.ask("east", OpenChannel("x", None, "auto")).routing == "zones"
    with pytest.raises(InvalidOption, match="has the routing 'zones', not 'direct'"):
        scene.ask("east", OpenChannel("x", None, "direct"))
    with pytest.raises(InvalidOption, match="Did you mean 'ring_tree'"):
        scene.ask("east", OpenChannel("y", describe(ITEM), "ring-tree"))
    for policy in ("zones", "hierarchical", "hierarchical"):  # before the routers have forgotten it
        scene.close()
        scene.ask("east", OpenChannel("x", describe(ITEM), policy))
        scene.supplier("east", "A")
        sink = scene.subscribe("west", "x")
        scene.settle()
        assert passed(scene, sink)
    scene.finish()


def test_a_fabric_without_routed_channels_has_no_routers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(Routers, "_give")
    scene = Scene()
    source, sink = scene.supplier("east", "A"), scene.subscribe("west", "x")
    source.publish(0)
    scene.finish(sink)


@pytest.mark.parametrize("kind", ROUTED)
def test_seeds(kind: int) -> None:
    for seed in range(kind * AIMED, kind * AIMED + share(10)):  # `.ci/nightly routed` plays more
        assert not run(draw(seed), record=False).violations, seed
