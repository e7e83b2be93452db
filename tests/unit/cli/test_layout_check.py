"""`run` and `deploy` fail for records that Sigma rules cannot read."""

import json
from pathlib import Path

import pytest
from shell_for_tests import run, shell
from typer.testing import CliRunner

import activebroker as ab
from activebroker.cli import app

RULES = """
title: Notepad
logsource: {product: windows, category: process_creation}
detection: {it: {Image: notepad}, condition: it}
---
title: Bucket
logsource: {product: aws, service: cloudtrail}
detection: {it: {eventName: CreateBucket}, condition: it}
"""
SYSMON = "Microsoft-Windows-Sysmon/Operational"
FLAT = {"Channel": SYSMON, "EventID": 1, "Image": "notepad"}
TRAIL = {"Records": [{"eventSource": "s3", "eventName": "CreateBucket"}]}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("record", "options", "matches", "warning"),
    [
        (FLAT, "", 4, ""),
        ({"Channel": "System", "EventID": 1}, "", 0, ""),
        ({"win": FLAT}, "", 0, "fit no Sigma rule's log source (keys: win)"),
        ({"win": FLAT}, "--pipeline none", 0, ""),
        (FLAT, "--pipeline windows-evtx --pipeline cloudtrail", 0, "fit no Sigma rule"),
        ({"winlog": {"channel": SYSMON, "event_id": "1"}, "process": {}}, "", 0, "no Image"),
        (TRAIL, "", 0, "add -o records=Records"),
        (TRAIL, "-o records=Records", 4, ""),
    ],
)
def test_three_files_are_named_at_most(record, options, matches, warning, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    Path("rules").mkdir()
    Path("rules/all.yml").write_text(RULES)
    for name in "abcd":
        Path(f"{name}.json").write_text(json.dumps(record))
    result = CliRunner().invoke(app, f"run rules --from *.json --to out.jsonl -q {options}")
    assert result.exit_code == (1 if warning else 0), result.output
    assert len(Path("out.jsonl").read_text().splitlines()) == matches
    assert warning in result.stderr
    assert result.stderr.count(".json: ") == (3 if warning else 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("other", "has_python", "code"),
    [([{"n": 1}], False, 1), ([{"n": 1}], True, 0), ([{"n": 1}] * 30_001 + [FLAT], False, 0)],
)
def test_an_input_fails_only_if_no_rule_can_read_it(other, has_python, code, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    Path("rules").mkdir()
    Path("rules/all.yml").write_text(RULES)
    if has_python:
        Path("rules/one.py").write_text("def rule(e): return e.get('n') == 1")
    Path("a.jsonl").write_text(json.dumps(FLAT))
    Path("b.jsonl").write_text("\n".join(map(json.dumps, other)))
    result = CliRunner().invoke(app, "run rules --from ?.jsonl --to out.jsonl -q")
    assert result.exit_code == code, result.output


@pytest.mark.slow
@pytest.mark.parametrize(
    ("record", "fault"),
    [
        ({"win": FLAT}, "keys: win"),
        ({"winlog": {"channel": SYSMON, "event_id": "1"}}, "no Image"),
        (FLAT, ""),
    ],
)
def test_deploy_checks_the_log_of_the_parent(record, fault, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    Path("rules").mkdir()
    Path("rules/all.yml").write_text(RULES)
    with shell("atlanta") as fabric:
        logs = fabric.channel("logs", ab.Json)
        logs.log(tmp_path / "log", at="atlanta")
        with logs.supplier() as supplier:
            supplier.publish(record)
            supplier.flush(acknowledged=True)
        said = run("deploy", "rules", "--from", "logs", code=2 * bool(fault))
        assert fault in " ".join(said.split())
        assert run("deploy", "rules", "--from", "logs", "--allow-skipped")
