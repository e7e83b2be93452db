"""A sink says once that it has changed a value."""

import csv
import math
from dataclasses import dataclass
from datetime import timedelta

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import activebroker as ab

PEOPLE = [{"handle": "@bob", "phone": "+49 30 1234"}, {"handle": "=ann", "phone": "-12 x"}]


@dataclass(frozen=True)
class Sample:
    name: str | None = "a"
    value: float | None = 1.5


@pytest.fixture
def write(tmp_path, caplog):
    """Returns the warnings. Each row is a batch."""

    def write(name, rows, type=ab.Json, **options):
        with ab.Fabric() as fabric:
            channel = fabric.channel("rows", type)
            sink = channel.add_sink(f"{tmp_path}/{name}", name="out", **options)
            supplier = channel.supplier("s")
            for row in rows:
                supplier.publish(row)
                supplier.flush()
            channel.close()
            sink.wait()
        return [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]

    return write


def cells(folder):
    files = sorted(each for each in folder.rglob("[!.]*.csv") if each.is_file())
    return [row for each in files for row in csv.DictReader(each.read_text().splitlines())]


@pytest.mark.fast
@pytest.mark.parametrize(
    ("name", "options"),
    [("a.csv", {}), ("a.csv/", {"roll_bytes": 1}), ("a.csv/", {"partition_by": "phone"})],
)
def test_the_guard_against_formulas_is_reported_once(write, tmp_path, name, options):
    (warning,) = write(name, PEOPLE, **options)
    assert "'out'" in warning and "'@bob'" in warning and "escape_formulas=false" in warning
    assert sorted(row["handle"] for row in cells(tmp_path)) == ["'=ann", "'@bob"]


def test_an_option_turns_the_guard_off(write, tmp_path):
    assert not write("a.csv", PEOPLE, escape_formulas=False) and cells(tmp_path) == PEOPLE


def test_a_changed_name_of_a_column_is_reported(write):
    assert "'@timestamp'" in "".join(write("a.csv", [{"@timestamp": 1}]))


@pytest.mark.fast
def test_the_guard_leaves_bytes_and_durations_readable(write, tmp_path):
    @dataclass
    class Signed:
        data: bytes
        span: timedelta | None

    assert not write("a.csv", [Signed(b"\xf8\xb9", -timedelta(seconds=1))], Signed)
    assert cells(tmp_path) == [{"data": "+Lk=", "span": "-PT1S"}]


def test_a_source_reports_nan_that_becomes_null(tmp_path, caplog):
    pq.write_table(pa.table({"v": [math.nan, math.nan]}), path := tmp_path / "a.parquet")
    with ab.Fabric() as fabric:
        channel = fabric.channel("rows", ab.Json)
        channel.add_sink(tmp_path / "a.jsonl")
        channel.add_source(path, name="in").wait()
    assert caplog.text.count("Source 'in': NaN becomes null") == 1


@pytest.mark.parametrize("name", ["a.jsonl", "a.json", "a.csv"])
def test_nan_that_becomes_null_is_reported_once(write, name):
    (warning,) = write(name, [Sample(value=math.nan)] * 2, Sample)
    assert "NaN becomes null" in warning


@pytest.mark.parametrize(
    ("values", "said"),
    [
        (["ann", None], "None is read back as an empty string"),
        (["12345", "678"], "such as '12345'"),
        (["true"], "such as 'true'"),
        (["01/02/2024"], "such as '01/02/2024'"),
        ([[1]], "a list or an object"),
        ([1, "one"], "several types"),
        ([2**70], "beyond 64 bits"),
    ],
)
def test_what_csv_cannot_keep_is_reported_once(write, values, said):
    (warning,) = write("a.csv", [{"id": 1, "v": each} for each in values * 2])
    assert said in warning and "column 'v'" in warning


@pytest.mark.parametrize("row", [{"a": None, "b": None}, {"a": "a", "b": "b"}])
def test_a_row_that_a_source_would_skip_is_reported(write, row):
    assert "skips a row" in "".join(write("a.csv", [row]))


def test_values_that_come_back_are_not_reported(write):
    row = {"zip": "01067", "day": "2024-05-01", "n": -1, "x": 0.5, "is": True, "region": "NA"}
    assert not write("a.csv", [row, row | {"n": None, "x": 2}])
    assert not write("b.csv", [Sample("12", None), Sample("")], Sample)
    assert not write("c.parquet", [Sample("=1", math.nan), Sample(None)], Sample)
