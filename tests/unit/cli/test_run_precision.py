"""`--where` on Parquet columns that are less precise than Python's values, or more."""

import json
import operator

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from typer.testing import CliRunner

from activebroker.cli import app

NOON = 1_772_366_400 * 10**9  # 2026-03-01
NANOSECONDS = [122_999, 123_000, 123_455, 123_456, 123_457, 124_000, None]
OPERATORS = {"=": "eq", "!=": "ne", "<": "lt", "<=": "le", ">": "gt", ">=": "ge"}


def written(folder, **columns):
    rows = range(len(next(iter(columns.values()))))
    # Statistics may rule out each row.
    pq.write_table(pa.table({"n": rows, **columns}), folder / "in.parquet", row_group_size=1)
    return folder / "in.parquet"


def selected(path, where):
    output = path.with_name("out.jsonl")
    done = CliRunner().invoke(
        app, ["run", "--from", str(path), "--where", where, "--to", str(output)]
    )
    assert done.exit_code == 0, done.output
    return [json.loads(line)["n"] for line in output.read_text().splitlines()]


@pytest.mark.slow
@pytest.mark.parametrize(
    "where",
    [
        *("x = 0.7", "x >= 0.7", "x > 4.3", "0.1 >= x", "x IN (0.1, 4.3)", "x < 1e40"),
        *("x = 16777217", "x = '0.7'", "wide = 0.7", 's."the x" = 0.7'),
    ],
)
def test_a_constant_is_rounded_as_its_column(tmp_path, where):
    x = pa.array(values := [0.1, 0.7, 4.3, 16777217.0], pa.float32())
    path = written(tmp_path, x=x, wide=values, s=pa.StructArray.from_arrays([x], ["the x"]))
    expected = [n for (n,) in duckdb.sql(f"SELECT n FROM '{path}' WHERE {where}").fetchall()]
    assert selected(path, where) == expected


@pytest.mark.slow
@pytest.mark.parametrize("where", ["half = 0.7", "items[0] = 0.7", "map['k'] = 0.7"])
def test_other_narrow_floats(tmp_path, where):
    path = written(
        tmp_path,
        half=pa.array([0.1, 0.7]).cast(pa.float16()),
        items=pa.array([[0.1], [0.7]], pa.list_(pa.float32())),
        map=pa.array([{"k": 0.1}, {"k": 0.7}], pa.map_(pa.string(), pa.float32())),
    )
    assert selected(path, where) == [1]


@pytest.mark.slow
@pytest.mark.parametrize("op", OPERATORS)
@pytest.mark.parametrize(("unit", "constant"), [("ns", 123_456), ("ns", 123_000), ("us", 123_456)])
def test_nanoseconds_count(tmp_path, op, unit, constant):
    step = 1 if unit == "ns" else 1000
    values = [each and each // step * step for each in NANOSECONDS]
    at = pa.array([each and (NOON + each) // step for each in values], pa.timestamp(unit, "UTC"))
    holds = getattr(operator, OPERATORS[op])
    expected = [n for n, e in enumerate(values) if e and holds(e, constant)]
    where = f"at {op} '2026-03-01T13:00:00.{constant:09}+01:00'"
    assert selected(written(tmp_path, at=at), where) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("where", "expected"),
    [
        ("at = TIMESTAMP '2026-03-01 12:00:00.000123456'", [3]),
        ("'2026-03-01 12:00:00.000123456' < at", [4, 5]),
        ("NOT at > '2026-03-01 12:00:00.000123455'", [0, 1, 2]),
        ("at IN ('2026-03-01 12:00:00.000123456', '2026-03-01 12:00:00.000124')", [3, 5]),
        ("s.at >= '2026-03-01 12:00:00.000123457'", [4, 5]),
        ("clock = '00:00:00.000123456'", [3]),
    ],
)
def test_other_conditions_on_nanoseconds(tmp_path, where, expected):
    at = pa.array([each and NOON + each for each in NANOSECONDS], pa.timestamp("ns"))
    nested, clock = pa.StructArray.from_arrays([at], ["at"]), pa.array(NANOSECONDS, pa.time64("ns"))
    assert selected(written(tmp_path, at=at, s=nested, clock=clock), where) == expected
