"""Jobs whose filters follow the clock are played to their end, though they are never quiet."""

from dataclasses import replace

import pytest
from test_seeds import check

from activebroker.simulation.seeds import scenario_of


@pytest.mark.slow
def test_a_job_begins_while_idle_hooks_keep_asking_for_their_tables() -> None:
    """The questions of three shards overlap, so a message is under way at every moment."""
    check(replace(scenario_of(135_000_268), steps=(), faults=()))
