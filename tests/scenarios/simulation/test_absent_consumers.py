"""Consumers that are cut off while events flow, which drawn scenarios seldom have."""

import random
from dataclasses import replace

import pytest
from planting_for_tests import Plants, found
from returns_for_tests import BACK, BROKERS, CUT, FILTERS, SINK, SOURCE

from activebroker.directory.streams import bookmarks
from activebroker.simulation.model.scenario import LOGGED, Fault, Options, Scenario, Step
from activebroker.simulation.run import run

ABSENCE = Fault(CUT, "isolate", SINK, seconds=BACK - CUT)
PLANTS = Plants()


def consumer_returns(seed):
    """Channels with and without logs. Around its return a broker may die, a filter move, a
    supplier close, or a process be cut off once more."""
    rng = random.Random(seed)
    pick, then = rng.choice, BACK + rng.uniform(0.0, 2.5)

    def number():
        return rng.randrange(64)

    steps = [Step(0.0, "open supplier", SOURCE), Step(pick((0.0, 14.0)), "open supplier", SOURCE)]
    for at in 0.1, 0.3:
        steps.append(Step(at, "derive", 0, number(), pick(FILTERS), rng.randint(1, BROKERS + 2)))
    steps += [Step(0.5, "derive", 0, n, LOGGED, 0) for n in range(3) if rng.random() < 0.7]
    steps += [Step(1.2, "subscribe", SINK, number(), pick((0, 1))) for _ in range(5)]
    for at, times, over in (1.0, 8, 2.0), (14.2, 4, 0.5), (BACK, 30, 3.0):
        steps += [Step(at, "publish", 0, n, pick((1, 2, 4)), 0, times, over) for n in range(2)]
    others = (
        Step(1.5, "offload", 0, 0, 0, number()),
        Step(pick((1.9, 15.0, then)), "close supplier", 0, number()),
        Step(then, "move", 0, number(), 0, rng.randint(2, BROKERS + 2)),
    )
    steps += [each for each in others if rng.random() < 0.3]
    faults = (
        Fault(then, "crash", rng.randint(1, BROKERS), seconds=2.0),
        Fault(then, "isolate", SINK, seconds=14.0),
        Fault(pick((CUT, 5.0, then)), "isolate", SOURCE, seconds=14.0),
    )
    faults = ABSENCE, *(each for each in faults if rng.random() < 0.25)
    options = Options(BROKERS, slowest=pick((0.01, 0.05)), pace=0.05, rejoining=True)
    return Scenario(seed, options, tuple(sorted(steps, key=lambda step: step.at)), faults)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(60))
def test_each_event_arrives_once_or_is_reported(seed):
    outcome = run(consumer_returns(seed), record=False)
    assert not outcome.violations
    assert outcome.counts["hosts back"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(108, 128))
def test_also_if_the_fabric_restarts_meanwhile(seed):
    plain = consumer_returns(seed)
    steps = tuple(
        replace(each, host=SOURCE, place=min(each.place, BROKERS)) if each.do == "derive" else each
        for each in plain.steps
        if each.do != "move"
    )
    options = replace(plain.options, restarts=True, data=1)
    faults = *plain.faults, Fault((2.5, 14.5, 17.5)[seed % 3], "outage", seconds=0.5)
    assert not run(Scenario(seed, options, steps, faults), record=False).violations


@PLANTS.add("a subscription is not told of its gap", bookmarks, "report_missed")
def _(original):
    return lambda *arguments: None


@PLANTS.add("a gap is reported one event short", bookmarks, "beyond")
def _(original):
    return lambda channel, had, upto: original(
        channel, had, {name: (a, b - 1) for name, (a, b) in upto.items()}
    )


@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_fault_is_found(name):
    publishing = (Step(at, "publish", choice=2) for at in (1.0, BACK - 1.0, BACK + 5.0))
    steps = Step(0.0, "open supplier", SOURCE), Step(0.2, "subscribe", SINK), *publishing
    scenario = Scenario(0, Options(BROKERS, rejoining=True), steps, (ABSENCE,))
    assert found(scenario, PLANTS[name]) == "missing"
