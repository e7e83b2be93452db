"""A followed source says that its path leads nowhere."""

import sys

import pytest
from brokers_for_tests import until

import activebroker as ab
from activebroker.io.files import FileSource


@pytest.mark.slow
@pytest.mark.parametrize("path", ["data/bids.jsonl", "data/*.jsonl", "data/", "*/bids.jsonl"])
def test_a_missing_path_is_reported_until_it_appears(tmp_path, path, caplog, monkeypatch):
    for name in ("EXPECTED", "LOOK"):
        monkeypatch.setattr(sys.modules[FileSource.__module__], name, 0.0)
    with ab.Fabric() as fabric, fabric.channel("bids", ab.Json).subscribe(timeout=30) as events:
        source = fabric.channel("bids").add_source(f"{tmp_path}/{path}", follow=True)
        error = until(lambda: source.status()["error"], "the status has it")
        assert str(tmp_path) in error and sum(error in each for each in caplog.messages) == 1
        (tmp_path / "data").mkdir()
        (tmp_path / "data" / "bids.jsonl").write_text('{"price": 1}\n')
        assert next(iter(events)).content == {"price": 1}
        until(lambda: not source.status()["error"], "the status is clear")
