"""Folders of Parquet files: `region=eu/` in a source, and `out.parquet/` as a sink."""

import json
from dataclasses import dataclass
from datetime import date
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from file_calls_for_tests import Writing, read, write
from typer.testing import CliRunner

from activebroker.cli import app
from activebroker.core.errors import InvalidOption
from activebroker.events import JSON, EventType
from activebroker.fabric.requests.conditions import where_of
from activebroker.io.files.parquet_folders import warn_of_table

SALES = [
    {"n": 0, "region": "a/b =é%", "year": 2025, "zip": "01234", "paid": True},
    {"n": 1, "region": "eu", "year": 2025, "zip": "10115", "paid": False},
    {"n": 2, "region": "eu", "year": 2026, "zip": "10115", "paid": True},
    {"n": 3, "region": None, "year": -1, "zip": "10115", "paid": True},
]
KEYS = ["region", "year", "zip", "paid"]


@dataclass(frozen=True)
class Sale:
    n: int
    region: str | None
    year: int


def contents(path, **options):
    reading = read(path, **options)
    assert not reading.bad
    return [each[2] for each in reading.events]


def part(folder, **columns):
    folder.mkdir(parents=True, exist_ok=True)
    pq.write_table(pa.table(columns), folder / "part-0.parquet")


@pytest.fixture
def sales(tmp_path):
    pq.write_to_dataset(pa.Table.from_pylist(SALES), tmp_path / "sales", KEYS)
    return tmp_path / "sales"


@pytest.mark.parametrize("below", ["", "**/*.parquet", "region=*/year=*"])
def test_rows_have_the_columns_of_their_folders(sales, below):
    assert sorted(contents(sales / below, cls=JSON), key=lambda each: each["n"]) == SALES


def test_one_file_has_them_too_with_the_types_of_its_data_set(sales):
    (file,) = sales.glob("region=eu/year=2026/**/*.parquet")
    assert contents(file, cls=JSON) == [SALES[2]]


def test_the_folders_of_duckdb(tmp_path):
    with duckdb.connect() as db:
        db.register("sales", pa.Table.from_pylist(SALES))
        db.sql(f"COPY sales TO '{tmp_path}/in' (FORMAT parquet, PARTITION_BY ({', '.join(KEYS)}))")
    assert sorted(contents(tmp_path / "in", cls=JSON), key=lambda each: each["n"]) == SALES


def test_a_run_selects_by_them_and_writes_them(sales, tmp_path):
    to = f"{tmp_path}/out.parquet/"
    where = "region = 'eu' AND year > 2025"
    result = CliRunner().invoke(app, ["run", "--from", str(sales), "--to", to, "--where", where])
    assert result.exit_code == 0 and "Read 1," in result.output, result.output
    assert pq.read_table(to).to_pylist() == [SALES[2]]


@dataclass(frozen=True)
class Daily:
    n: int
    _day: date
    month: int
    shop: str


def test_a_declared_field_gets_the_value_in_its_type(tmp_path):
    part(tmp_path / "_day=2026-01-02/month=01/shop=7", n=[1])
    part(tmp_path / "_day=2026-01-02/month=many/shop=7", n=[2])
    part(tmp_path / "_temporary/_day=2026-01-02/month=01/shop=7", n=[3])
    reading = read(tmp_path, cls=Daily)
    assert [each[2] for each in reading.events] == [Daily(1, date(2026, 1, 2), 1, "7")]
    assert [json.loads(data)["month"] for _, _, data in reading.bad] == ["many"]


def test_text_in_such_folders_is_read_with_a_warning(tmp_path, caplog):
    write(tmp_path / "region=eu" / "part.csv", 1)
    assert read(tmp_path).numbers == read(tmp_path).numbers == [1]
    assert len(caplog.messages) == 1 and "values of region." in caplog.text


def test_a_column_of_the_file_wins(tmp_path):
    part(tmp_path / "n=5", n=[1])
    assert contents(tmp_path, cls=JSON, wanted=where_of("n = 1", JSON)) == [{"n": 1}]


@pytest.mark.slow(sample=3, ci=True)
@pytest.mark.parametrize("type", [EventType.of(Sale), JSON], ids=["typed", "Json"])
@pytest.mark.parametrize(
    ("where", "numbers"),
    [
        ("region = 'eu'", {1, 2}),
        ("region IS NULL", {3}),
        ("year >= 2025 AND region != 'eu'", {0}),
        ("year IN (-1, 2026) AND n >= 0", {2, 3}),
        ("region = 'us' OR n >= 0", {0, 1, 2, 3}),
    ],
)
def test_folders_are_skipped_by_the_predicate_and_rows_keep_their_numbers(
    sales, type, where, numbers
):
    def by_seq(**options):
        events = read(sales, cls=type, **options).events
        return {seq: each["n"] if type is JSON else each.n for _, seq, each in events}

    assert by_seq(wanted=where_of(where, type)) == {
        seq: n for seq, n in by_seq().items() if n in numbers
    }


@pytest.mark.parametrize("name", ["out.parquet", "out.csv", "out.tsv", "out.json", "out.csv.gz"])
def test_a_folder_with_the_name_of_a_file_gets_that_format(tmp_path, name):
    write(f"{tmp_path}/{name}/", 1, 2)
    assert [each.name for each in Path(tmp_path, name).glob("part*")] == [
        name.replace("out", "part-00000001")
    ]
    assert read(tmp_path / name).numbers == [1, 2]


def test_a_sink_that_has_begun_json_lines_in_such_a_folder_continues_them(tmp_path):
    path = f"{tmp_path}/out.parquet/"
    with Writing(path, format="jsonl") as earlier:
        earlier.commit(1, mark=b"first")
    with Writing(path) as later:
        assert later.mark == b"first"
        later.commit(2)
        later.sink.finish()
    assert read(Path(path, "part-00000001.jsonl")).numbers == [1, 2]


def test_a_folder_with_the_name_of_a_foreign_format_is_refused(tmp_path):
    with pytest.raises(InvalidOption, match="what its name says"):
        write(f"{tmp_path}/out.avro/", 1)


@pytest.mark.parametrize("below", ["", "**/*.parquet"])
@pytest.mark.parametrize(
    ("marker", "data", "name"),
    [
        ("_delta_log/0.json", ".", "Delta Lake"),
        (".hoodie/hoodie.properties", ".", "Hudi"),
        ("metadata/v1.metadata.json", "data", "Iceberg"),
    ],
)
def test_a_table_with_versions_is_reported_once(tmp_path, caplog, marker, data, name, below):
    warn_of_table.cache_clear()
    for n in (1, 2):
        part(tmp_path / data / f"day={n}", n=[n])
    (tmp_path / marker).parent.mkdir()
    (tmp_path / marker).touch()
    assert read(tmp_path / below).numbers == [1, 2]
    (warning,) = caplog.messages
    assert f"{name} table" in warning and str(tmp_path) in warning
