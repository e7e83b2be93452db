"""Subscribers that each want a few rows cost one message for each peer, however many they are."""

from __future__ import annotations

from collections import Counter

import pytest
from scene_for_tests import Scene, Sink

from activebroker.matching import Interest
from activebroker.node.dataplane.inlets import UNHURRIED_DELAY
from activebroker.protocol.frame import decode
from activebroker.protocol.messages import Heard
from activebroker.protocol.requests import Derive, ReportStatus, Subscribe
from activebroker.simulation.model.filters import Above, envelope_of
from predicate_extract import Predicate

INLETS = 2_000_000


def subscribe(scene, how, group, host="west", pace=None):
    """To the events of one group."""
    if how != "where":
        name = f"x.{group}"
        scene.ask(host, Derive("x", name, envelope_of(Above, (group,)), how, host, None))
        return scene.subscribe(host, name, pace)
    inlet, interest = INLETS + group, Interest(Predicate.parse(f"group = {group}").to_json())
    intake = scene.host(host).open_inlet(inlet, pace)
    scene.ask(host, Subscribe("x", host, inlet, interest=interest))
    return Sink(scene.host(host), "x", inlet, intake)


def messages(scene, monkeypatch):
    """Counts the messages from now on, by sender, receiver and kind."""
    counts, transmit = Counter(), scene.net.network.transmit

    def counting(source, peer, address, frames):
        for head, _ in frames:
            if not isinstance(body := decode(head).body, Heard):  # the links' heartbeat
                counts[source.name, peer, type(body).__name__] += 1
        transmit(source, peer, address, frames)

    monkeypatch.setattr(scene.net.network, "transmit", counting)
    return counts


@pytest.mark.parametrize("count", [4, 40, pytest.param(1000, marks=pytest.mark.slow)])
@pytest.mark.parametrize("how", ["where", "supplier", "atlanta"])
def test_a_tick_is_one_message_and_one_acknowledgement(how, count, monkeypatch):
    scene = Scene()
    source = scene.supplier("east", "A")
    sinks = [subscribe(scene, how, group) for group in range(count)]
    source.publish(0)
    scene.net.run_for(5.0)
    counts = messages(scene, monkeypatch)
    source.publish(*range(count), *range(count))
    scene.net.run_for(UNHURRIED_DELAY + 0.4)
    expected = Counter({("east", "atlanta" if how == "atlanta" else "west", "Events"): 1})
    if how == "atlanta":
        expected["atlanta", "west", "Events"] = 1
        for each in ("atlanta", "hub"), ("hub", "atlanta"), ("atlanta", "east"):
            expected[*each, "Bundle"] = 1  # the checkpoints, their answers, the acknowledgements
    if how != "where":
        expected["west", "east" if how == "supplier" else how, "Bundle"] = 1
    assert counts == expected
    assert [sink.traces[-2:] for sink in sinks] == [
        [str(1 + group), str(1 + count + group)] for group in range(count)
    ]


@pytest.mark.slow(sample=3)
@pytest.mark.parametrize("host", ["west", "east"])
@pytest.mark.parametrize("how", ["where", "supplier"])
def test_a_slow_subscriber_runs_out_of_its_own_credit_and_returns(how, host):
    scene = Scene()
    source = scene.supplier("east", "A")
    slow, *others = [subscribe(scene, how, g, host, 1.0 if g == 0 else None) for g in range(6)]
    for _ in range(12):
        source.publish(*range(6), blob=500_000)
    scene.net.run_for(0.9)
    assert len(slow.traces) <= 10  # 4 MiB, and one batch that goes along with the others
    assert all(len(each.traces) >= len(slow.traces) for each in others)
    scene.net.run_for(20.0)
    source.publish(*range(6))
    scene.settle()
    for group, sink in enumerate([slow, *others]):
        assert sink.traces == [str(n) for n in range(group, 13 * 6, 6)]


def test_a_bypassed_filter_counts_its_events_and_moves():
    scene = Scene()
    source = scene.supplier("east", "A")
    sinks = [subscribe(scene, "supplier", group) for group in range(5)]
    source.publish(*range(5))
    scene.ask("west", ReportStatus())
    stages = scene.host("east").node.plane.stages.values()
    assert [(each.counters.taken_events, each.outlet.emitted.events) for each in stages] == [
        (1, 1)
    ] * 5
    moving = scene.begin_move("x.2", "atlanta")
    rounds = 1
    while not moving.done or rounds < 20:
        source.publish(*range(5))
        scene.net.run_for(0.02)
        rounds += 1
    scene.settle()
    assert moving.error is None
    for group, sink in enumerate(sinks):
        assert sink.traces == [str(n) for n in range(group, rounds * 5, 5)]


def test_a_bypassed_filter_has_the_offsets_of_all_its_suppliers():
    scene = Scene()
    sources = [scene.supplier("east", name) for name in "AB"]
    sinks = [subscribe(scene, "supplier", group) for group in range(5)]
    for source in (*sources, sources[0]):
        source.publish(*range(5))
    plane = scene.host("east").node.plane
    assert len(plane.bypasses) == 5
    scene.net.run_for(UNHURRIED_DELAY + 0.4)  # the acknowledgements end them
    published = {each.name: plane.outlets[each.outlet].offsets[each.name] for each in sources}
    for stage in plane.stages.values():
        assert (
            stage.inlet.received == stage.checkpointer.inputs == stage.outlet.offsets == published
        )
        assert [each.acknowledged for each in stage.outlet.subscribers.values()] == [published]
    assert [len(sink.traces) for sink in sinks] == [3] * 5


@pytest.mark.parametrize("how", ["where", "supplier"])
def test_a_narrow_part_does_not_overtake_events_that_wait_for_credit(how):
    scene = Scene()
    source = scene.supplier("east", "A")
    slow, *_ = [subscribe(scene, how, g, pace=1.0 if g == 0 else None) for g in range(6)]
    for _ in range(12):
        source.publish(*range(6), blob=500_000)
        source.publish(*range(6))
    scene.net.run_for(40.0)
    assert slow.traces == [str(n) for n in range(0, 24 * 6, 6)]


def test_the_end_of_a_stream_is_acknowledged_without_delay():
    scene = Scene()
    source = scene.supplier("east", "A")
    for group in range(5):
        subscribe(scene, "supplier", group)
    source.publish(*range(5))
    scene.net.run_for(0.1)
    inlets, began = scene.host("west").node.inlets, scene.net.env.now
    assert len(inlets.unhurried) == 5
    scene.close_supplier(source)
    scene.net.run_for(0.3)
    assert scene.net.env.now - began < UNHURRIED_DELAY and not inlets.active
