"""How much of a search is played: all of it with `--all`, otherwise its first fifth."""

import math

PARTS = 5
whole = False  # set by `conftest.py`, before any test is imported


def share(count: int) -> int:
    """Of so many seeds or examples, those that this run plays."""
    return count if whole else math.ceil(count / PARTS)
