"""A program that ends without closing its fabric."""

import subprocess
import sys

import pytest

PROGRAM = """
import activebroker as ab
readings = ab.Fabric(["site"], data="data").channel("readings", ab.Json)
readings.add_sink("out.jsonl")
readings.supplier("pump").publish({"n": 1})
"""


@pytest.mark.slow
def test_a_fabric_with_a_data_directory_delivers_at_the_programs_end(tmp_path):
    command = sys.executable, "-c", PROGRAM
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=200)
    assert (done.stderr, (tmp_path / "out.jsonl").read_text()) == ("", '{"n":1}\n')
