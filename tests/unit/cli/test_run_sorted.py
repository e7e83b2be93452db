"""`activebroker run` gives the steps in event time their finite input sorted, as Spark does."""

import json
import random
from collections import Counter
from pathlib import Path

import pytest
from test_run_command import lines, parsed, run  # noqa: F401 - a fixture

FILTERS = """
import activebroker as ab
from activebroker.patterns import Pattern
from activebroker.windows import Aggregate, Count, Sum, Tumbling

tens = Aggregate(Tumbling(10), time="at", n=Count())
halves = Aggregate(Tumbling(10), time="at", partial=True, n=Count())
patient = Aggregate(Tumbling(10), time="at", lateness=1, where="at >= 0", n=Count())
steps = (
    Pattern(time="at", within=2).begin("a", lambda e: True).next("b", lambda e: True)
)

def job(fabric):
    sales = fabric.channel("sales", ab.Json)
    sales.add_source("sales.jsonl")
    fives = sales.derive(Aggregate(Tumbling(5), time="at", n=Count()))
    fives.derive(Aggregate(Tumbling(10), time="start", n=Sum("n"))).add_sink("out.jsonl")
"""
TIMES = sorted(range(300), key=lambda at: at + random.Random(at).randrange(25))
TENS = Counter(at // 10 * 10 for at in TIMES)


@pytest.fixture(autouse=True)
def files(run):  # noqa: F811
    Path("f.py").write_text(FILTERS)
    Path("sales.jsonl").write_text(lines([{"at": at} for at in TIMES]))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["tens", "halves", "patient"])
@pytest.mark.parametrize("options", [(), ("--data", "state", "--final")])
def test_no_record_of_a_file_is_late(run, name, options):  # noqa: F811
    found = parsed(run(f"f.py:{name}", "--from", "sales.jsonl", *options)[0])
    assert [(each["start"], each["n"]) for each in found] == sorted(TENS.items())


@pytest.mark.slow
def test_a_pattern_gets_them_in_order(run):  # noqa: F811
    found = parsed(run("f.py:steps", "--from", "sales.jsonl")[0])
    assert [(e["a"]["at"], e["b"]["at"]) for e in found] == [(at, at + 1) for at in range(299)]


@pytest.mark.slow
def test_so_does_a_pipeline(run):  # noqa: F811
    run("f.py:job")
    found = map(json.loads, Path("out.jsonl").read_text().splitlines())
    assert {each["start"]: each["n"] for each in found} == TENS
