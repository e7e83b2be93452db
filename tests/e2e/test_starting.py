"""What a device pays for when it starts."""

from __future__ import annotations

import subprocess
import sys

import pytest

DEVICE = """
import sys
import activebroker as ab

with ab.Fabric() as fabric:
    readings = fabric.channel("readings", object)
    readings.supplier("sensor").publish(1)
    print("predicate_extract.analysis" in sys.modules)
    readings.derive(lambda reading: reading > 1)
    print("predicate_extract.analysis" in sys.modules)
"""


@pytest.mark.slow
def test_only_a_process_that_derives_imports_the_analysis() -> None:
    printed = subprocess.check_output([sys.executable, "-c", DEVICE], text=True, timeout=120)
    assert printed.split() == ["False", "True"]
