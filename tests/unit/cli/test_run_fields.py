"""`activebroker run` with nested and dotted fields, and with times in their many forms."""

import json
import uuid

import pytest
from typer.testing import CliRunner

from activebroker.cli import app

RULE = """
from datetime import timedelta
from activebroker.windows import Aggregate, Sum, Tumbling
rule = Aggregate(Tumbling(timedelta(minutes=1)), key="id.h", time="t.at", total=Sum("pay.cents"))
"""
FIRST = """
import activebroker as ab

class First(ab.KeyedFilter):
    key, time, ttl, seen = %r, "t.at", 600, False

    def enqueue(self, event):
        if not self.seen:
            super().enqueue(event)
        self.seen = True
"""
AS_DICT = """
from dataclasses import asdict
import activebroker as ab

class AsDict(ab.FIFOFilter):
    output = ab.Json

    def enqueue(self, event):
        self.forward(asdict(event.content) | {"new": 1})
"""
ROWS = [("a", "00:01.1234567", 1), ("b", "00:02", 2), ("a", "00:59.999999999", 4)]
NESTED = [
    {"id": {"h": host}, "t": {"at": f"2026-03-01T10:{at}Z"}, "pay": {"cents": cents}}
    for host, at, cents in ROWS
]
FLAT = [{f"{a}.{b}": v for a, inner in row.items() for b, v in inner.items()} for row in NESTED]
FILES = {
    "nested.jsonl": map(json.dumps, NESTED),
    "flat.jsonl": map(json.dumps, FLAT),
    "flat.csv": map(",".join, [FLAT[0], *(map(str, row.values()) for row in FLAT)]),
}
FILES = {name: "\n".join(lines) + "\n" for name, lines in FILES.items()}


def run(folder, name, *arguments):
    (folder / name).write_text(FILES[name])
    output = folder / "out.jsonl"
    done = CliRunner().invoke(
        app, ["run", *arguments, "--from", str(folder / name), "--to", str(output)]
    )
    assert done.exit_code == 0, done.output
    return list(map(json.loads, output.read_text().splitlines()))


@pytest.mark.slow
@pytest.mark.parametrize("name", FILES)
def test_a_window(tmp_path, name):
    rule = tmp_path / f"by_host_{name.replace('.', '_')}.py"
    rule.write_text(RULE)
    found = [(e["id_h"], e["start"], e["total"]) for e in run(tmp_path, name, f"{rule}:rule")]
    assert found == [("a", "2026-03-01T10:00:00Z", 5), ("b", "2026-03-01T10:00:00Z", 2)]


@pytest.mark.slow
@pytest.mark.parametrize("name", FILES)
def test_where(tmp_path, name):
    found = run(tmp_path, name, "--where", "id.h = 'a' AND t.at > '2026-03-01 10:00:30'")
    expected = (NESTED if "nested" in name else FLAT)[2]
    assert [list(each.values()) for each in found] == [list(expected.values())]


@pytest.mark.slow
@pytest.mark.parametrize("key", ["id.h", "pay.cents"])
@pytest.mark.parametrize("name", FILES)
def test_a_keyed_filter(tmp_path, name, key):
    rule = tmp_path / f"first_{name}_{key}".replace(".", "_")
    rule.with_suffix(".py").write_text(FIRST % key)
    assert len(run(tmp_path, name, f"{rule}.py:First")) == (2 if key == "id.h" else 3)


def spelled(row, literal):
    return {f"{a}.{b}": v for a, e in row.items() for b, v in e.items()} if literal else row


def mixed(first_is_literal, count):
    """`count` records in one spelling, two in the other, and one in both."""
    rows = [{"id": {"h": "a"}, "t": {"at": "2026-03-01T10:00:01Z"}, "pay": {"cents": 1}}] * count
    later = {"id": {"h": "b"}, "t": {"at": "2026-03-01T10:00:02Z"}, "pay": {"cents": 2.5}}
    both = rows[0] | spelled(later, True)
    rows = [spelled(each, first_is_literal) for each in rows]
    return [*rows, *[spelled(later, not first_is_literal)] * 2, both]


@pytest.fixture(params=[(False, 2), (True, 2), (False, 2500), (True, 2500)], ids=str)
def records(request, monkeypatch):
    rows = mixed(*request.param)
    monkeypatch.setitem(FILES, "mixed.jsonl", "".join(json.dumps(each) + "\n" for each in rows))
    return rows


def rule_in(folder, text):
    path = folder / f"rule_{uuid.uuid4().hex}.py"  # a module is imported once
    path.write_text(text)
    return path


@pytest.mark.slow
@pytest.mark.parametrize("where", [None, "pay.cents > 2"])
def test_each_record_has_its_own_spelling_in_a_window(tmp_path, records, where):
    rule = rule_in(tmp_path, RULE.replace("total=", f"where={where!r}, total="))
    found = [(e["id_h"], e["total"]) for e in run(tmp_path, "mixed.jsonl", f"{rule}:rule")]
    assert found == [("a", len(records) - 3), ("b", 7.5)][bool(where) :]


@pytest.mark.slow
def test_each_record_has_its_own_spelling_in_a_keyed_filter(tmp_path, records):
    rule = rule_in(tmp_path, FIRST % "id.h")
    assert run(tmp_path, "mixed.jsonl", f"{rule}:First") == [records[0], records[-3]]


@pytest.mark.slow
@pytest.mark.parametrize("where", ["id.h = 'b'", "NOT pay.cents < 2"])
def test_each_record_has_its_own_spelling_in_where(tmp_path, records, where):
    rule = rule_in(tmp_path, "def rule(record):\n    return True\n")
    assert run(tmp_path, "mixed.jsonl", f"{rule}:rule", "--where", where) == records[-3:]


@pytest.mark.slow
@pytest.mark.parametrize(
    "test",
    [
        "dataclasses.asdict(record)['pay']['cents'] == 2",
        "dataclasses.astuple(record)[2] == (2,)",
        "dataclasses.replace(record, id=None).pay.cents == 2",
        "copy.deepcopy(record).pay.cents == 2",
        "'\"b\"' in json.dumps(record)",
        "'\"b\"' in json.dumps(record, default=vars) and record.pay.cents",
        "'b%27' in urllib.parse.urlencode(record)",
    ],
)
def test_a_filter_gives_its_content_to_the_standard_library(tmp_path, test):
    text = f"import copy, dataclasses, json, urllib.parse\ndef rule(record):\n    return {test}\n"
    assert run(tmp_path, "nested.jsonl", f"{rule_in(tmp_path, text)}:rule") == [NESTED[1]]


def test_asdict_gives_only_the_fields_of_the_records(tmp_path):
    rule = rule_in(tmp_path, AS_DICT)
    assert run(tmp_path, "nested.jsonl", f"{rule}:AsDict") == [e | {"new": 1} for e in NESTED]


def test_a_spelling_that_no_record_has_is_not_written(tmp_path):
    (source := tmp_path / "in.jsonl").write_text('{"pay": {"cents": 1}}\n' * 2500)
    rule = rule_in(tmp_path, "def rule(record):\n    return True\n")
    arguments = "--from", str(source), "--to", str(tmp_path / "out.csv"), "--where", "pay.cents = 1"
    assert CliRunner().invoke(app, ["run", f"{rule}:rule", *arguments]).exit_code == 0
    assert (tmp_path / "out.csv").read_text().splitlines()[0] == "pay"


@pytest.mark.slow
@pytest.mark.parametrize("in_window", [False, True])
@pytest.mark.parametrize(
    ("where", "nearest"),
    [
        ("cnets > 1", "cents"),
        ("cents > 1 OR user.nmae = 'a'", "name"),
        ("usr.name = 'a'", "user"),
        ("cent IS NULL", "cents"),
        ("rare = 1", None),
        ("content['cnets'] > 1", None),
        ("deleted IS NULL", None),
    ],
)
def test_a_field_that_no_record_has_fails_the_run(tmp_path, where, nearest, in_window):
    rows = [{"at": n, "cents": n, "user": {"name": "a"} if n else None} for n in range(300)]
    rows[151]["rare"] = 1
    (source := tmp_path / "in.jsonl").write_text("\n".join(map(json.dumps, rows)))
    (rule := tmp_path / f"rule_{uuid.uuid4().hex}.py").write_text(
        "from activebroker.windows import Aggregate, Count, Tumbling\n"
        f"rule = Aggregate(Tumbling(60), time='at', where={where!r}, n=Count())"
    )
    condition = [f"{rule}:rule"] if in_window else ["--where", where]
    files = ["--from", str(source), "--to", str(tmp_path / "out.jsonl")]
    done = CliRunner().invoke(app, ["run", *condition, "--type", "json", *files])
    assert done.exit_code == bool(nearest), done.output
    assert (f"Did you mean {nearest!r}?" in done.stderr) == bool(nearest)
