"""The examples of commit a430012 run unchanged, and print what they printed there."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

EXAMPLES = Path(__file__).with_name("examples_a430012")
PRINTED = {  # "…" stands for anything
    "modulate": f"131 of 1,000 bids have come; the dearest are {list(range(990, 1000))}\n",
    "device": "of 100 readings, the device sent [108.0, 108.5, 109.0, 109.5]\n",
    "errors": "LargeParts, event 1 of scale: ZeroDivisionError: …division by zero\n"
    "Traceback (most recent call last):…\nforwarded: [20.0], lost: 1\n",
    "move": "after 200 events the filter has moved to atlanta\n"
    "after 800 events the filter has moved to dallas\n"
    "after 1400 events the filter has moved to supplier\n"
    "… events, complete and in order: True\n",
    "paper_example": "name = 'IBM' OR price > 100   (exact: True)\n"
    "Trade(name='IBM', price=90.0)\nTrade(name='HP', price=120.0)\n",
    "stateful": "of ten levels each: {'Rhine': [3.0, 3.75, 4.5, 5.25], 'Elbe': [2.0]}\n",
    "transform": "predicate: active\n"
    "Peak(station='north', hertz=50.0)\nPeak(station='north', hertz=230.0)\n",
    "untyped": "{'level': 'alert', 'text': 'too hot', 'where': ('hall', 3)}\n",
}


@pytest.mark.slow(ci=8)
@pytest.mark.parametrize("name", PRINTED)
def test_it_prints_the_same(name):
    command = [sys.executable, EXAMPLES / f"{name}.py"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    pattern = ".*".join(map(re.escape, PRINTED[name].split("…")))
    assert re.fullmatch(pattern, done.stdout, re.DOTALL), done.stdout


def test_none_is_forgotten():
    assert {path.stem for path in EXAMPLES.glob("*.py")} == set(PRINTED)
