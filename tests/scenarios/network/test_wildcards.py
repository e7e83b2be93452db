"""Subscriptions across channels, while channels come and go."""

import pytest
from scene_for_tests import Scene, Source

from activebroker.events import describe
from activebroker.protocol.requests import (
    CloseChannel,
    OpenChannel,
    OpenSupplier,
    SubscribeAcross,
    Unsubscribe,
)
from activebroker.simulation.model.filters import ITEM

TYPE, INLET = describe(ITEM), 1 << 40


def subscribing(scene):
    scene.host("west").open_inlet(INLET, None)
    return scene.begin("west", SubscribeAcross("*", TYPE, "west", INLET))


def inlets(scene):
    return [len(each.inlets) for each in scene.directory.graph.channels.values()]


@pytest.mark.parametrize("seed", range(6))
def test_channels_that_are_made_meanwhile_or_later_are_covered_once(seed):
    scene = Scene(seed)
    changes = CloseChannel("x"), OpenChannel("x", TYPE), OpenChannel("y", TYPE)
    answers = [subscribing(scene), *(scene.begin("east", each) for each in changes)]
    scene.net.run_until(lambda: all(each.done for each in answers))
    assert not any(each.error for each in answers)
    scene.begin("east", OpenChannel("z", TYPE))
    for name in "zyx":
        Source(scene.host("east"), "s", scene.ask("east", OpenSupplier(name, "s", "east"))).publish(
            0
        )
    intakes = scene.host("west").intakes.values()
    scene.net.run_until(lambda: sum(len(each.batches) for each in intakes) == 3)
    assert inlets(scene) == [1, 1, 1]
    assert sum(not each.ended for each in intakes) == 4


@pytest.mark.parametrize("seed", range(3))
def test_one_that_is_given_up_before_its_answer_leaves_nothing(seed):
    scene = Scene(seed)
    answer = subscribing(scene)
    scene.ask("west", Unsubscribe("*", INLET))
    scene.net.run_until(lambda: answer.done)
    scene.ask("east", OpenChannel("y", TYPE))
    assert inlets(scene) == [0, 0]


def test_a_dead_subscriber_does_not_fail_a_new_channel():
    scene = Scene()
    answer = subscribing(scene)
    scene.net.run_until(lambda: answer.done)
    scene.net.crash("west")
    for name in "yz":
        scene.ask("east", OpenChannel(name, TYPE))
    assert inlets(scene) == [0, 0, 0]
