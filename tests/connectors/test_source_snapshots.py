"""The splits of a source have the events and bad records of a fabric, whenever they are read."""

import bz2
import gzip
import json
import random

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from contract_for_tests import Order, order, records
from snapshots_for_tests import Taken, on_a_fabric

import activebroker as ab
from activebroker.core.errors import ConnectorFailed, InvalidArgument
from activebroker.io.schemes import SOURCES, url_of
from activebroker.io.snapshots.schemes import ends

LINES = b"\n".join([*records(range(150)), b"{", b"", *records(range(150, 300)), b"\xff"])
NOTES = ['"a\n7,7,7,b\n"', "Zürich", '"say ""hi""\r\n"', '5" nail', "", '"x,y"']
ROWS = [f"{n},{n % 7},{n if n % 97 else 'x'},{NOTES[n % 6]}" for n in range(1, 600)]
CSV = "\r\n".join(["Orders", "", "number,card,cents,note", *ROWS])
DATES = "day;price\n31/01/2024;1,5\n" + "01/02/2024;1.234\n" * 600  # only the first row tells
TRACES = "".join(f"E{n} failed\n" + "  at f()\n" * (n % 5) for n in range(400))
FILES = {
    "a.jsonl": (LINES, Order, {}),
    "bom.jsonl": (b"\xef\xbb\xbf" + LINES.replace(b"\n", b"\r\n"), ab.Json, {}),
    "hole.jsonl": (bytes(5000) + LINES, Order, {}),
    "wide.jsonl": (LINES[:-1].decode().encode("utf-16"), Order, {}),
    "a.json": (json.dumps([vars(order(n)) for n in range(200)], indent=1).encode(), Order, {}),
    "bom.csv": (CSV.encode("utf-8-sig"), Order, {}),
    "wide.csv": (CSV.encode("utf-16"), Order, {}),
    "windows.csv": (CSV.encode("cp1252"), ab.Json, {"encoding": "cp1252"}),
    "unclosed.csv": (CSV.replace("0,Zürich", '0,"Zürich').encode(), Order, {}),
    "dates.csv": (DATES.encode(), ab.Json, {}),
    "a.csv.gz": (gzip.compress(CSV.encode()), Order, {}),
    "a.jsonl.zst": (pa.compress(LINES, "zstd", asbytes=True), Order, {}),
    "a.log": (TRACES.encode(), ab.Json, {"format": "lines", "multiline": "E"}),
}


@pytest.fixture
def small_parts(monkeypatch):
    for module in ("files.text_reader", "snapshots.text"):
        monkeypatch.setattr(f"activebroker.io.{module}.CHUNK", 1001)
    monkeypatch.setattr("activebroker.io.snapshots.files.LEAST_ROWS", 10)


@pytest.mark.parametrize("name", FILES)
def test_the_parts_of_a_text_have_the_records_of_the_whole(name, tmp_path, small_parts):
    data, type, options = FILES[name]
    (path := tmp_path / name).write_bytes(data)
    expected = on_a_fabric(path, type, **options)
    assert len(expected[0]) >= 200
    for parts in (3, 100):
        taken = Taken(path, type, parts, **options)
        assert min(parts, 6) <= len(taken.splits) <= parts
        assert taken.read() == expected


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_stray_quotes_and_line_breaks_at_the_cuts(seed, tmp_path, small_parts):
    draw, text = random.Random(seed), list(CSV)
    for _ in range(30):
        text[draw.randrange(1500, len(text))] = draw.choice('""\r\n,')
    (path := tmp_path / "a.csv").write_bytes("".join(text).encode())
    assert Taken(path, Order, 100).read() == on_a_fabric(path, Order)


def test_an_archive_that_is_slow_to_unpack_stays_whole(tmp_path, small_parts):
    (path := tmp_path / "a.jsonl.bz2").write_bytes(bz2.compress(LINES))
    (split,) = (taken := Taken(path, Order, 4)).splits
    assert "cannot be divided" in taken.snapshot.why_serial(split)
    assert taken.read() == on_a_fabric(path, Order)


@pytest.mark.parametrize("group", [7, 90, 1000])
def test_parquet_is_divided_also_within_a_row_group(group, tmp_path, small_parts):
    (folder := tmp_path / "card=3").mkdir()
    table = pa.table({"number": range(500), "cents": [n % 99 or None for n in range(500)]})
    pq.write_table(table, folder / "a.parquet", row_group_size=group)
    taken = Taken(tmp_path, Order, 6)
    assert len(taken.splits) == 6 and taken.read() == on_a_fabric(tmp_path, Order)


def test_rotated_files_come_oldest_first(tmp_path):
    for name, record in zip(("a.log.2", "a.log.1", "a.log"), records(range(3)), strict=True):
        (tmp_path / name).write_bytes(record)
    assert Taken(tmp_path, Order).read() == ([("in", order(n)) for n in range(3)], [])


def test_a_second_read_ignores_additions_and_refuses_other_contents(tmp_path, small_parts):
    (path := tmp_path / "a.jsonl").write_bytes(LINES)
    first = (taken := Taken(tmp_path, Order, 3)).read()
    path.write_bytes(LINES + b"\n" + LINES)
    (tmp_path / "b.jsonl").write_bytes(LINES)
    assert taken.read() == first
    for change in (lambda: path.write_bytes(b"\n" + LINES), path.unlink):
        change()
        with pytest.raises(ConnectorFailed, match=r"'in'.*a\.jsonl was replaced or removed"):
            taken.read()


def test_an_empty_folder_a_missing_one_and_a_damaged_file(tmp_path, small_parts):
    assert Taken(tmp_path, Order).read() == on_a_fabric(tmp_path, Order) == ([], [])
    with pytest.raises(InvalidArgument, match="has no files"):
        Taken(tmp_path / "missing", Order)
    (tmp_path / "a.jsonl.gz").write_bytes(gzip.compress(LINES)[:-30])
    with pytest.raises(ConnectorFailed, match="truncated or damaged"):
        Taken(tmp_path, Order, 4).read()


def test_which_sources_end():
    table, topic = "postgresql://127.0.0.1/db?table=t", "kafka://127.0.0.1/t"
    for url in ("a.csv", table, f"{table}&increasing=id&follow=false", f"{topic}?follow=False"):
        assert ends(url_of(SOURCES, url))
    for url in ("-", "/dev/stdin", "file:///a?follow", f"{table}&increasing=id", topic):
        assert not ends(url_of(SOURCES, url))


@pytest.mark.slow
@pytest.mark.xdist_group("s3")
def test_objects_are_divided_and_keep_their_versions(systems, small_parts):
    s3, parquet = systems("s3"), pa.BufferOutputStream()
    pq.write_table(pa.table({"number": range(99), "cents": range(99)}), parquet)
    s3.store.put("in/card=4/a.parquet", parquet.getvalue().to_pybytes())
    for name in ("a.jsonl", "bom.csv", "a.csv.gz"):
        s3.store.put(f"in/{name}", FILES[name][0])
    taken = Taken(s3.url("in/"), Order, 3)
    assert len(taken.splits) == 12 and taken.read() == on_a_fabric(s3.url("in/"), Order)
    s3.store.put("in/a.jsonl", LINES.replace(b"150", b"151"))
    with pytest.raises(ConnectorFailed, match="was replaced or removed"):
        taken.read()


@pytest.mark.slow
@pytest.mark.xdist_group("kafka")
def test_a_topic_is_divided_by_offsets_and_its_group_stays(systems, monkeypatch):
    monkeypatch.setattr("activebroker.io.snapshots.kafka.LEAST_RECORDS", 30)
    topic = (kafka := systems("kafka")).topic(3)
    kafka.send(topic, [*records(range(30)), *[b"{"] * 30, *records(range(30))], partition=0)
    kafka.send(topic, records(range(5)), partition=2)
    url = f"kafka://{kafka.plain}/{topic}?follow=false&group={topic}"
    first = (taken := Taken(url, Order, 3)).read()
    events, bad = on_a_fabric(url, Order)
    assert len(taken.splits) == 4 and first == (sorted(events, key=lambda e: e[0]), bad)
    kafka.send(topic, records([7]), partition=2)
    assert taken.read() == first
    assert Taken(url, Order).read() == ([("in/2", order(7))], [])  # after the fabric's offsets
