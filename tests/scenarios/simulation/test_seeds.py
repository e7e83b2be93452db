"""Runs of many seeds, and of scenarios that once failed; known faults are expected to fail."""

from pathlib import Path

import msgspec
import pytest
from markers_for_tests import Kept
from sizes_for_tests import share

from activebroker.node.stage.pieces.pace import WorkPace
from activebroker.simulation.model.scenario import Scenario
from activebroker.simulation.run import run
from activebroker.simulation.scenarios.generator import draw

SEEDS, SEEDS_A_TEST = share(200), share(100)  # `.ci/nightly moves` plays more


def kept(name: str) -> list[Kept]:
    lines = (Path(__file__).parent / name).read_bytes().splitlines()
    return [msgspec.json.decode(line, type=Kept) for line in lines]


def named(each: Kept) -> str:
    return f"{each.scenario.seed}: {each.why}"


REGRESSIONS, OPEN = kept("regressions.jsonl"), kept("open.jsonl")


def check(scenario: Scenario) -> None:
    outcome = run(scenario, record=False)
    assert not outcome.violations, f"seed {scenario.seed}: " + "\n".join(outcome.violations)


@pytest.mark.slow
@pytest.mark.parametrize("each", REGRESSIONS, ids=named)
def test_a_scenario_that_once_found_a_fault(each: Kept) -> None:
    check(each.scenario)


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, SEEDS, SEEDS_A_TEST))
def test_seeds(first: int) -> None:
    known = {each.scenario.seed for each in OPEN}
    for seed in range(first, first + SEEDS_A_TEST):
        if seed not in known:
            check(draw(seed))


@pytest.mark.slow
def test_seeds_where_filters_take_little_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """As those do that use much CPU time, of which virtual hosts know nothing."""
    monkeypatch.setattr(WorkPace, "limit", lambda *_: 1)
    known = {each.scenario.seed for each in OPEN}
    for seed in range(SEEDS_A_TEST):
        if seed not in known:
            check(draw(seed))


@pytest.mark.slow
def test_a_leader_that_dies_comes_back_where_brokers_have_a_supervisor() -> None:
    """The checker counts on it: no filter may end there for want of a place."""
    scenario = draw(9_000_300_452)
    assert scenario.options.supervised and scenario.options.replicated
    check(scenario)


@pytest.mark.slow
@pytest.mark.xfail(reason="not mended yet; then it belongs to regressions.jsonl", strict=True)
@pytest.mark.parametrize("each", OPEN, ids=named)
def test_a_scenario_whose_fault_is_open(each: Kept) -> None:
    check(each.scenario)
