"""The stored form of a stopped filter's suppliers."""

from pathlib import Path

from msgspec.msgpack import decode

from activebroker.directory.persistence.format import Unfiltered


def test_the_first_version_is_read():
    stored = (Path(__file__).parent / "stored" / "unfiltered_1.msgpack").read_bytes()
    assert decode(stored, type=Unfiltered) == Unfiltered("orders", "desk", 9, "shop", 2, 7, True)
