"""How large the batches of a busy supplier become.

A batch costs a fixed time, and so does each subscriber that wants some of it, however few its rows
are. Where thousands want a few rows each, that is nearly all of the cost, and a larger batch is
hardly slower. No event waits for a batch to fill: this bounds what a node takes that is behind.
"""

from __future__ import annotations

from activebroker.events import Batch
from activebroker.node.dataplane.subscribers import WINDOW

PART_SECONDS = 500e-6  # that a batch may take for each subscriber: several times the fixed cost
SHORTEST, LONGEST = 0.008, 2.0  # seconds that it may take in all; its node does nothing else then
MANY = 16  # subscribers; a batch for fewer stays within the credit of one, which may want it all


def rows_wanted(before: int, batch: Batch, parts: int, largest: int, seconds: float) -> int:
    """The rows that the next batch may have, even if that is more than usual.

    `before` is the last answer. Since then the `batch` has taken the node `seconds`, and has gone
    to `parts` subscribers, of which none got more than `largest` bytes.
    """
    allowed = min(max(parts * PART_SECONDS, SHORTEST), LONGEST)
    # n times the rows take n times as long at most. A small batch proves no more than that.
    in_time = int(batch.num_rows * allowed / max(seconds, 1e-6))
    in_credit = batch.num_rows * WINDOW // max(2 * largest, batch.nbytes if parts < MANY else 1)
    return min(in_time if seconds > allowed else max(before, in_time), in_credit)
