"""The default run has tests for each page of the manual, and CI runs the others."""

import subprocess
import sys
from collections import Counter

import pytest
from selection_for_tests import BY_PAGE, ENTRIES, TESTS

DOCS = TESTS.parent / "docs"


def collected(*options):
    command = sys.executable, "-m", "pytest", "-n0", "--collect-only", "-q", *options
    output = subprocess.check_output(command, cwd=TESTS.parent, text=True)
    return {line.removeprefix("tests/") for line in output.splitlines() if "::" in line}


def test_each_page_about_a_feature_has_tests():
    listed = {DOCS / f"{page}.md" for page, entries in BY_PAGE.items() if entries}
    assert not {*DOCS.glob("guide/*.md"), *DOCS.glob("operate/*.md")} - listed
    assert not set(DOCS.glob("connect/*.md")) - listed
    assert not [page for page in listed if not page.exists()]


@pytest.mark.slow(ci=True)
def test_each_entry_selects_a_test_that_is_not_slow():
    tests = collected()
    assert not [entry for entry in ENTRIES if not any(test.startswith(entry) for test in tests)]


@pytest.mark.slow(ci=True)
def test_ci_runs_what_the_default_run_leaves_out():
    folder = "tests/unit/balancing"  # with a listed file, a listed test, and others
    default = {test for test in collected(folder) if test.startswith(ENTRIES)}
    assert default and collected(folder, "--ci-only") == collected(folder, "--ci") - default


def test_files_have_unique_names_so_that_ci_can_collect_them_together():
    names = Counter(path.name for path in TESTS.rglob("test_*.py"))
    assert not [name for name, count in names.items() if count > 1]
