"""How much of a search is played: all of it with `--slow`, otherwise its first fifth."""

from __future__ import annotations

import math

import pytest

PARTS = 5
whole = False  # set by `conftest.py`, before any test is imported


def share(count: int) -> int:
    """Of so many seeds or examples, those that this run plays."""
    return count if whole else math.ceil(count / PARTS)


def blocks(count: int) -> list[object]:
    """The numbers of a search's blocks, as the cases of a test; the later ones are slow."""
    slow = pytest.mark.slow
    return [n if n < count / PARTS else pytest.param(n, marks=slow) for n in range(count)]
