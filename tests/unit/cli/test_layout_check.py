"""`run` warns of records that Sigma rules cannot read."""

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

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


@pytest.mark.slow(sample=5, ci=True)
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
    assert result.exit_code == 0, result.output
    assert len(Path("out.jsonl").read_text().splitlines()) == matches
    assert warning in result.stderr
    assert result.stderr.count(".json: ") == (3 if warning else 0)
