"""Jobs that once found a fault are clean, and still reach the branches that fixed it."""

import re
from pathlib import Path

import pytest
from markers_for_tests import Kept, seed_that_reaches
from test_seeds import kept, named

import activebroker
from activebroker.simulation.model.scenario import Scenario

pytestmark = pytest.mark.fast

JOBS = kept("job_regressions.jsonl")


@pytest.mark.slow
@pytest.mark.parametrize("job", JOBS, ids=named)
def test_a_job_that_once_found_a_fault(job):
    assert seed_that_reaches(job) is not None, (
        f"The job does not reach {job.marker!r}. If that branch is intact, find another seed: "
        f'python tests/scenarios/simulation/markers_for_tests.py "{job.marker}"'
    )


def test_the_markers_in_the_code_are_those_of_the_stored_jobs():
    code = "".join(path.read_text() for path in Path(activebroker.__file__).parent.rglob("*.py"))
    markers = re.findall(r'coverage\.hit\(\s*"([^"]+)"', code)
    assert sorted(markers) == sorted({job.marker for job in JOBS if job.marker})


def test_a_clean_scenario_does_not_pass_without_its_marker():
    assert seed_that_reaches(Kept("", Scenario(7))) == 7
    assert (
        seed_that_reaches(Kept("", Scenario(7), "copy is left out during a write"), seeds=2) is None
    )
