"""Keys and aggregates of inferred fields that take any value, as those of a run with --data do."""

import math
from pathlib import Path

import pytest
from test_run_command import lines, parsed, run  # noqa: F401 - a fixture

FILTERS = """
import activebroker as ab
from activebroker.windows import Aggregate, Collect, First, Max, Sum, Tumbling

class Firsts(ab.KeyedFilter):
    key, seen = "v", False

    def enqueue(self, event):
        if not self.seen:
            self.seen = True
            super().enqueue(event)

class Pairs(Firsts):
    key = "v", "user.name"

class Timed(Firsts):
    shared = False
    time = "at"
    ttl = 60

total = Aggregate(Tumbling(60), time="at", found=Sum("v"))
greatest = Aggregate(Tumbling(60), time="at", found=Max("v"))
first = Aggregate(Tumbling(60), time="at", found=First("v"))
every = Aggregate(Tumbling(60), time="at", found=Collect("v"))
by_value = Aggregate(Tumbling(60), key="v", time="at", found=Sum("at"))
"""
SOURCE = "--from", "in.jsonl", "--data", "state"


def write(*values):
    Path("f.py").write_text(FILTERS)
    records = [{"at": at, "v": v, "user": {"name": "u"}} for at, v in enumerate(values)]
    Path("in.jsonl").write_text(lines(records))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["Firsts", "Pairs"])
def test_a_later_run_has_the_keys_of_before_and_takes_others(run, name):  # noqa: F811
    write("a", "b", "a")
    assert [each["at"] for each in parsed(run(f"f.py:{name}", *SOURCE)[0])] == [0, 1]
    write("a", "b", "a", "b", 1, ["a"], "1", 1, None, None)
    out, said = run(f"f.py:{name}", *SOURCE, code=1)
    assert [each["v"] for each in parsed(out)] == [1, "1", None]
    assert "not hashable" in said and "failed 1" in said


def test_a_later_run_may_take_another_field_for_the_time(run):  # noqa: F811
    write(0.5)
    run("f.py:Timed", *SOURCE)
    write(0.5, 1.5, "noon", 2.5)
    Path("f.py").write_text(FILTERS.replace('time = "at"', 'time = "v"'))
    out, said = run("f.py:Timed", *SOURCE, code=1)
    assert [each["v"] for each in parsed(out)] == [1.5, 2.5]
    assert "got 'noon'" in said and "failed 1" in said


@pytest.mark.slow
@pytest.mark.parametrize("name", ["total", "greatest"])
def test_nan_is_a_result_and_no_failure(run, name):  # noqa: F811
    write(1.5, math.nan)
    assert parsed(run(f"f.py:{name}", *SOURCE, "--final")[0])[0]["found"] is None


@pytest.mark.slow
@pytest.mark.parametrize("name", ["first", "total", "every", "by_value"])
def test_infinity_does_not_become_null(run, name):  # noqa: F811
    write(math.inf)
    out, said = run(f"f.py:{name}", *SOURCE, "--final", code=1)
    assert not out and "JSON has no infinite number" in said
