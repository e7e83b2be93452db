"""Dates and times in `activebroker run --where`."""

from datetime import UTC, datetime
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from test_run_command import parsed, run  # noqa: F401 - a fixture


@pytest.mark.slow
@pytest.mark.parametrize("form", ["2024-01-{}", "2024-01-{} 10:00:00", "2024-01-{}T10:00Z"])
@pytest.mark.parametrize("null", ["NA", "null", ""])
def test_null_among_iso_dates_is_neither_early_nor_late(run, form, null):  # noqa: F811
    text = f"id,day\n1,{form.format(11)}\n2,{null}\n3,{form.format(13)}\n"
    Path("a.csv").write_text(text)
    for where, ids in (("day >= '2024-01-12'", [3]), ("day < '2024-01-12'", [1])):
        assert [e["id"] for e in parsed(run("--from", "a.csv", "--where", where)[0])] == ids
    assert parsed(run("--from", "a.csv", "--where", "day IS NULL")[0]) == [{"id": 2, "day": None}]
    out, _ = run("--from", "a.csv", "--where", "id > 0", "-O", "format=csv")
    assert out.splitlines() == text.splitlines()


def write_hours(zone):
    times = [datetime(2026, 3, 1, hour, tzinfo=UTC) for hour in (10, 11, 12)]
    table = pa.table({"hour": [10, 11, 12], "at": pa.array(times, pa.timestamp("us", zone))})
    pq.write_table(table, "a.parquet")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("zone", "time", "hours"),
    [
        ("UTC", "2026-03-01T12:00", [12]),
        ("UTC", "2026-03-01", [10, 11, 12]),
        ("Europe/Berlin", "2026-03-01T12:00", [11, 12]),
        ("Europe/Berlin", "2026-03-01T12:00Z", [12]),
        (None, "2026-03-01T12:00+01:00", [11, 12]),
    ],
)
def test_a_time_without_an_offset_is_in_the_zone_of_its_column(run, zone, time, hours):  # noqa: F811
    write_hours(zone)
    out, _ = run("--from", "a.parquet", "--where", f"at >= '{time}'")
    assert [each["hour"] for each in parsed(out)] == hours


@pytest.mark.parametrize("time", ["2026-03-29T02:30", "2026-10-25T02:30"])
def test_a_time_that_clocks_skip_or_repeat_needs_an_offset(run, time):  # noqa: F811
    write_hours("Europe/Berlin")
    assert "Give it an offset" in run("--from", "a.parquet", "--where", f"at > '{time}'", code=2)[1]
