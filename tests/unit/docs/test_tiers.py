"""The two tiers of tests, as CONTRIBUTING.md describes them: together they run every test."""

import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest
from selection_for_tests import TURNS, is_due

TESTS = Path(__file__).parents[2]
SECOND_TIER = "not fast or slow"
MARKED = """
import pytest
pytestmark = pytest.mark.fast

def test_fast(): ...

@pytest.mark.slow
@pytest.mark.promise
def test_promise(): ...

@pytest.mark.slow
@pytest.mark.parametrize("case", range(200))
def test_slow(case): ...
"""


@pytest.fixture
def run(tmp_path):
    """Run pytest with the project's settings on made-up tests, and return those that passed."""
    (tmp_path / "tests").mkdir()
    shutil.copy(TESTS.parent / "pyproject.toml", tmp_path)
    shutil.copy(TESTS / "conftest.py", tmp_path / "tests")
    (tmp_path / "tests/support").symlink_to(TESTS / "support")
    (tmp_path / "tests/test_marked.py").write_text(MARKED)
    (tmp_path / "tests/test_unmarked.py").write_text("def test_other(): ...")

    def passed(*options):
        command = sys.executable, "-m", "pytest", "-n0", "-rp", *options
        lines = subprocess.check_output(command, cwd=tmp_path, text=True).splitlines()
        return {line.partition("::")[2] for line in lines if line.startswith("PASSED")}

    return passed


@pytest.mark.slow
def test_what_each_command_runs(run):
    assert run() == {"test_fast"}
    assert run("tests") == {"test_fast", "test_other"}
    assert len(run("--all")) == 203
    first, second = (run("-m", SECOND_TIER, "--turn", str(turn)) for turn in (0, TURNS + 1))
    assert first & second == {"test_other", "test_promise"}
    assert len(first) > 2 and len(second) > 2


@pytest.mark.slow
def test_without_time_only_the_promises_run(run):
    assert run("--turn", "0", "--minutes", "-1") == {"test_promise"}


def test_each_slow_test_has_one_turn(request):
    slow = pytest.Function.from_parent(request.node.parent, name="test_any", callobj=lambda: 0)
    slow.add_marker("slow")
    assert sum(is_due(slow, turn) for turn in range(700, 700 + TURNS)) == 1


def test_ci_runs_both_tiers():
    script = (TESTS.parent / ".ci/run").read_text()
    assert "uv run pytest\n" in script
    assert f"uv run pytest -m '{SECOND_TIER}' --turn" in script


def test_files_have_unique_names_so_that_ci_can_collect_them_together():
    names = Counter(path.name for path in TESTS.rglob("test_*.py"))
    assert not [name for name, count in names.items() if count > 1]
