"""Which tests a command runs: the fast tier, a turn of the second tier, or all."""

import zlib
from pathlib import Path

import pytest

TURNS = 32  # as few as let `.ci/run` end in time


def may_have_fast_tests(path: Path) -> bool:
    """Tell it from the file's text: to import all files takes each process a minute."""
    return "mark.fast" in path.read_text()


def is_fast(item: pytest.Item) -> bool:
    return _has(item, "fast") and not _has(item, "slow")


def is_due(item: pytest.Item, turn: int | None) -> bool:
    """Whether a test runs in this turn, or without one. Each slow test has one of the `TURNS`,
    which stays the same when other tests are added."""
    if not _has(item, "slow"):
        return True
    if turn is None:
        return False
    return is_promise(item) or zlib.crc32(item.nodeid.encode()) % TURNS == turn % TURNS


def is_promise(item: pytest.Item) -> bool:
    return _has(item, "promise")


def _has(item: pytest.Item, mark: str) -> bool:
    return item.get_closest_marker(mark) is not None
