"""How large the batches of a busy supplier become.

Each subscriber that wants some of a batch costs a fixed time, however few its rows are. Where
thousands want a few rows each, that is nearly all of the cost, and larger batches are as quick.
No event waits for a batch to fill: this only bounds what the node takes when it is behind.
"""

from __future__ import annotations

from activebroker.node.dataplane.subscribers import WINDOW

MANY = 16  # subscribers that want some of a batch; with fewer, batches have their usual size
PART_SECONDS = 500e-6  # that a batch may take for each of them: several times the fixed cost
LONGEST = 2.0  # seconds that it may take in all; its node does nothing else meanwhile


def rows_wanted(before: int, rows: int, parts: int, largest: int, seconds: float) -> int:
    """The rows that the next batch may have, even if that is more than usual.

    `before` is the last answer. Since then a batch of so many `rows` has taken the node `seconds`,
    and has gone to `parts` subscribers, of which none got more than `largest` bytes.
    """
    if parts < MANY:
        return 0
    # A batch of n times the rows takes n times as long at most; a small one proves no more.
    in_time = int(rows * min(parts * PART_SECONDS, LONGEST) / max(seconds, 1e-6))
    return min(in_time if in_time < rows else max(before, in_time), rows * WINDOW // (2 * largest))
