"""The script of the long searches."""

import re
import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[3]
NIGHTLY = ROOT / ".ci" / "nightly"


def test_the_tests_that_it_names_exist() -> None:
    paths = re.findall(r"tests/[\w/.]+(?=[\s\"])", NIGHTLY.read_text())
    assert paths
    assert not [path for path in paths if not (ROOT / path).exists()]


def test_each_part_has_its_place_in_the_order() -> None:
    listed = subprocess.run([NIGHTLY, "--list"], capture_output=True, text=True, check=True)
    parts = [line.split("]")[0].strip(" [") for line in NIGHTLY.read_text().splitlines()]
    assert listed.stdout.split() == [part for part in parts if part in listed.stdout.split()]
