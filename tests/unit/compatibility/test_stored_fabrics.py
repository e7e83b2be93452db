"""A whole durable fabric that a release has stored opens, and continues exactly.

Under the Python in a fixture's name its stored code runs. Under another, the program deploys again.
"""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import activebroker as ab
from activebroker.protocol.versions import OLDEST_PROTOCOL, PROTOCOL_VERSION

HERE = Path(__file__).parent
PROGRAMS = {
    "fabrics": "payments_for_tests.py",
    "composites": "composites_for_tests.py",
    "narrow": "narrow_for_tests.py",
    "devices": "absent_device_for_tests.py",
    "rule_sets": "rule_set_for_tests.py",
}
RUNS = [
    ("fabrics", "second"),
    ("fabrics", "upgraded"),
    ("composites", "second"),
    ("narrow", "second"),
    ("devices", "second"),
    ("rule_sets", "second"),
]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("stored", "half"),
    [(each, half) for folder, half in RUNS for each in sorted((HERE / folder).iterdir())],
    ids=lambda value: Path(value).name,
)
def test_the_second_half_of_a_stream_continues_the_first(stored, half, tmp_path):
    shutil.copytree(stored, tmp_path, dirs_exist_ok=True)
    command = [sys.executable, str(HERE / PROGRAMS[stored.parent.name]), half]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "continued\n"), done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("release", ["363f7f8", "c56c848"], ids=["no protocol", "protocol 29"])
def test_data_of_a_skipped_release_opens_with_the_oldest_protocol(release, tmp_path):
    stored = HERE / "composites" / f"{release}-python3.11"
    with ab.Fabric(["a", "b"], data=shutil.copytree(stored / "data", tmp_path / "data")) as fabric:
        assert fabric.status()["protocol"] == OLDEST_PROTOCOL
        assert fabric.finalize_upgrade() == PROTOCOL_VERSION
