"""`activebroker run` with filters that merge their sources by time."""

import json
from pathlib import Path

import pytest
from test_run_command import lines, parsed, run  # noqa: F401 - a fixture

import activebroker as ab

FILTERS = """
import activebroker as ab
from activebroker.patterns import Pattern
from activebroker.windows import Aggregate, Count, Sum, Tumbling

tens = Aggregate(Tumbling(10), key="card", time="at", n=Count(), total=Sum("cents"))
halves = Aggregate(Tumbling(10), key="card", time="at", partial=True, n=Count(), total=Sum("cents"))
probe = (
    Pattern(key="card", time="at", within=5)
    .begin("small", lambda sale: sale.cents < 100)
    .followed_by("large", lambda sale: sale.cents >= 100)
)
by_key = Aggregate(Tumbling(10), time="at", where=lambda sale: sale["cents"] >= 100, n=Count())

class Ordered(ab.KeyedFilter):
    shared, key, time, lateness = True, "card", "at", 4

    def enqueue(self, event):
        super().enqueue(event)
"""
EAST = [{"card": "a", "at": at, "cents": 1} for at in range(0, 30, 2)]
WEST = [{"card": "a", "at": at, "cents": 100} for at in range(1, 30, 2)]
BOTH = "--from", "east.jsonl", "--from", "west.jsonl"
TENS = [{"card": "a", "start": at, "end": at + 10, "n": 10, "total": 505} for at in (0, 10, 20)]


@pytest.fixture(autouse=True)
def files(run):  # noqa: F811
    Path("f.py").write_text(FILTERS)
    Path("east.jsonl").write_text(lines(EAST))
    Path("west.jsonl").write_text(lines(WEST))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["tens", "halves"])
def test_each_file_is_a_supplier_of_a_window(run, name):  # noqa: F811
    assert parsed(run(f"f.py:{name}", *BOTH)[0]) == TENS


@pytest.mark.parametrize(
    ("cell", "start"),
    [
        ("2026/03/20", "2026-03-20T00:00:00"),
        ("3/20/2026 1:05 PM", "2026-03-20T13:05:00"),
        ("2026-03-20 9:05", "2026-03-20T09:05:00"),
        ("2026-03-20 09:05:00 UTC", "2026-03-20T09:05:00Z"),
        ("2026-03-20 09:05:00 +0100", "2026-03-20T08:05:00Z"),
    ],
)
def test_a_window_reads_the_dates_of_csv(run, cell, start):  # noqa: F811
    Path("a.csv").write_text(f"card,at,cents\na,{cell},5\n")
    assert [each["start"] for each in parsed(run("f.py:tens", "--from", "a.csv")[0])] == [start]


@pytest.mark.parametrize(("rows", "totals"), [("", []), ("a,1,\n", [None])])
def test_a_window_takes_csv_columns_without_values(run, rows, totals):  # noqa: F811
    Path("a.csv").write_text("card,at,cents\n" + rows)
    assert [each["total"] for each in parsed(run("f.py:tens", "--from", "a.csv")[0])] == totals


@pytest.mark.slow
def test_a_pattern_spans_files(run):  # noqa: F811
    found = parsed(run("f.py:probe", *BOTH)[0])
    assert [(each["small"], each["large"]) for each in found] == list(zip(EAST, WEST, strict=True))
    causes = [(each["supplier"], each["seq"]) for each in found[3]["causes"]]
    assert causes == [("east.jsonl", 3), ("west.jsonl", 3)]


@pytest.mark.slow
@pytest.mark.parametrize("data", [(), ("--data", "state")], ids=["once", "with data"])
def test_a_shared_keyed_filter_gets_all_records_in_time_order(run, data):  # noqa: F811
    assert [each["at"] for each in parsed(run("f.py:Ordered", *BOTH, *data)[0])] == [*range(30)]


@pytest.mark.slow
def test_a_condition_may_take_dicts(run):  # noqa: F811
    assert [each["n"] for each in parsed(run("f.py:by_key", *BOTH)[0])] == [5, 5, 5]


@pytest.mark.slow
@pytest.mark.parametrize("zone", ["", "+00:00"], ids=["local", "UTC"])
@pytest.mark.parametrize("file", ["in.csv", "in.jsonl"])
def test_strings_are_timestamps(run, file, zone):  # noqa: F811
    rows = [{"card": "a", "at": f"2024-03-01T10:00:{s:02}{zone}", "cents": s} for s in (1, 2, 11)]
    table = ["card,at,cents\n", *("{card},{at},{cents}\n".format(**each) for each in rows)]
    Path(file).write_text("".join(table) if file.endswith("csv") else lines(rows))
    found = parsed(run("f.py:tens", "--from", file)[0])
    starts = [each["start"].replace("Z", "+00:00") for each in found]
    assert starts == [f"2024-03-01T10:00:{s}{zone}" for s in ("00", "10")]
    assert [each["total"] for each in found] == [3, 11]


@pytest.mark.slow
def test_other_strings_are_refused(run):  # noqa: F811
    Path("in.jsonl").write_text(lines([{"card": "a", "at": "noon", "cents": 1}]))
    assert "such as 'noon'" in run("f.py:tens", "--from", "in.jsonl", code=2)[1]


@pytest.mark.slow
def test_a_late_record_is_reported_where_the_input_is_not_sorted(run):  # noqa: F811
    Path("east.jsonl").write_text(lines([*EAST, EAST[0]]))
    _, said = run("f.py:tens", *BOTH, "--data", "state", "--to", "out.jsonl", code=1)
    assert "LateEvent" in said and "failed 1" in said


@pytest.mark.slow
def test_a_final_run_that_was_cut_short_is_reported(run, monkeypatch):  # noqa: F811
    def close_and_end(channel, close=ab.Channel.close):
        close(channel)
        raise SystemExit(137)

    command = "f.py:tens", *BOTH, "--data", "state", "--to", "out.jsonl", "--final"
    with monkeypatch.context() as patch:
        patch.setattr(ab.Channel, "close", close_and_end)
        run(*command, code=137)
    assert "may be missing" in run(*command, code=1)[1]
    run(*command)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["tens", "halves", "probe"])
def test_later_runs_continue_open_windows_until_the_final_one(run, name):  # noqa: F811
    expected = parsed(run(f"f.py:{name}", *BOTH)[0])
    command = f"f.py:{name}", *BOTH, "--data", "state", "--to", "out.jsonl"
    Path("east.jsonl").write_text(lines(EAST[:12]))
    Path("west.jsonl").write_text(lines(WEST[:7]))
    assert "add --final" in run(*command)[1]
    assert Path("out.jsonl").read_text()
    for file, rest in (("east.jsonl", EAST[12:]), ("west.jsonl", WEST[7:])):
        with Path(file).open("a") as each:
            each.write(lines(rest))
    for options in ((), ("--final",), ("--final",)):
        run(*command, *options)
    found = Path("out.jsonl").read_text().replace(f"{Path.cwd()}/", "")
    assert list(map(json.loads, found.splitlines())) == expected
