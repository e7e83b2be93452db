"""A splitter holds little more than one record, even if that record never ends."""

import pytest

from activebroker.records import spans, splitter_for


@pytest.mark.parametrize("filler", [b" ", b"\n", b"x"])
@pytest.mark.parametrize("format", ["jsonl", "lines", "syslog"])
def test_a_stream_without_a_record_is_not_buffered(format, filler, monkeypatch):
    monkeypatch.setattr(spans, "MOST_BYTES", 1000)
    splitter = splitter_for(format)
    for fed in range(500, 5000, 500):
        splitter.feed(filler * 500)
        assert fed - splitter.offset <= 1500
