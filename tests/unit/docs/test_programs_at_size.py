"""The manual's programs end with all their results when they get more than the buffers hold."""

import dataclasses
import re
import subprocess
import sys
import tempfile

import pytest
from snippets_for_tests import DOCS, PROGRAM, WITH_SERVER, run_snippet

import activebroker as ab

COPIES = 100_000  # of each event
# By a text in the program: calls that take 50 ms, and copies that become dead letters.
FEWER = {"asyncio.sleep": 3000, "errors.replay": 500, "uploads": 10_000}
# These read a fixed number of results between their events, call a slow service, publish until a
# step has moved, or read at a small device.
UNSCALED = r"\.sync\(\)|RISK_SERVICE|place_of|Device\("
KEYS = "card", "order", "user"
PROGRAMS = [
    pytest.param(program, id=f"{page.stem}, {number}")
    for page in sorted(DOCS.rglob("*.md"))
    for number, (program, _) in enumerate(PROGRAM.findall(WITH_SERVER.sub("", page.read_text())), 1)
    if ".publish" in program and ".subscribe(" in program and not re.search(UNSCALED, program)
]


def copy_of(content, number):
    """The same event for another key."""
    fields = content if isinstance(content, dict) else getattr(content, "__dict__", {})
    keys = {e: fields[e] + type(fields[e])(10 * number) for e in KEYS if e in fields}
    if not keys:
        return content
    return content | keys if isinstance(content, dict) else dataclasses.replace(content, **keys)


def results_of(program, copies, folder):
    """Count the events that a program reads if it publishes copies of each of its own."""
    publish, iterate, count = ab.Supplier.publish_batch, ab.Subscription.__iter__, 0

    def many(supplier, rows):
        return publish(supplier, [copy_of(row, n) for row in rows for n in range(copies)])

    def counted(subscription):
        nonlocal count
        for event in iterate(subscription):
            count += 1
            yield event

    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(tempfile.mkdtemp(dir=folder))
        patch.setattr(ab.Supplier, "publish_batch", many)
        patch.setattr(ab.Supplier, "publish", lambda supplier, row: many(supplier, [row]))
        patch.setattr(ab.Subscription, "__iter__", counted)
        run_snippet(program, folder, print=lambda *_, **__: None)
    return count


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize("program", PROGRAMS)
def test_the_results_of_a_program_grow_with_its_input(program, tmp_path):
    copies = next((FEWER[text] for text in FEWER if text in program), COPIES)
    one, two, found = (results_of(program, each, tmp_path) for each in (1, 2, copies))
    assert one and found == one + (two - one) * (copies - 1)


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_the_program_of_the_tutorial_reads_a_large_file(tmp_path):
    page, rows = (DOCS / "start" / "tutorial.md").read_text(), 500_000
    for name, text in re.findall(
        r"cat >>? (\S+) <<'EOF'\n(.*?)^EOF", page, re.DOTALL | re.MULTILINE
    ):
        with (tmp_path / name).open("a") as file:
            file.write(text)
    (tmp_path / "orders.csv").write_text("customer,country,cents\n" + "ada,DE,24900\n" * rows)
    said = subprocess.check_output(
        [sys.executable, "local.py"], cwd=tmp_path, text=True, timeout=280
    )
    totals = [str({"customer": "ada", "euros": 249.0 * n}) for n in range(1, rows + 1)]
    assert said.splitlines() == totals
