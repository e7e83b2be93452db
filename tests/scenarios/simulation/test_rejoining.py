"""Processes of the simulator that are taken for lost, and join again with all they had."""

import functools
from collections import Counter

import pytest
from returns_for_tests import logged_filter_returns, supplier_returns

from activebroker.simulation.model.scenario import Scenario
from activebroker.simulation.run import run
from activebroker.simulation.scenarios.generator import draw


@functools.cache
def drawn() -> list[Scenario]:
    rejoining = (each for each in map(draw, range(1000)) if each.options.rejoining)
    return [each for each in rejoining if not each.options.restarts]


def test_the_mix_is_that_of_the_docs() -> None:
    assert 50 < len(drawn()) < 90


@pytest.mark.slow
def test_they_are_lost_and_come_back() -> None:
    counts: Counter[str] = Counter()
    for scenario in drawn()[:20]:
        outcome = run(scenario, record=False)
        assert not outcome.violations
        counts.update(outcome.counts)
    assert counts["hosts expelled"] == counts["hosts back"] > 5
    assert counts["events seen"] > 100


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, 1000, 10))
def test_what_a_supplier_publishes_again_is_whole_for_each_subscriber(first: int) -> None:
    for seed in range(first, first + 10):
        outcome = run(supplier_returns(seed), record=False)
        assert not outcome.violations, seed
        assert outcome.counts["hosts back"]


@pytest.mark.parametrize("then", ["", "away", "moved"])
def test_a_log_has_all_output_of_a_filter_that_begins_anew_with_its_supplier(then: str) -> None:
    outcome = run(logged_filter_returns(then), record=False)
    assert not outcome.violations
    assert outcome.counts["hosts back"] == 1 and outcome.counts["events published"] == 16
