"""When the output of a stage leaves."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from activebroker.filters.shared import Update
from activebroker.matching import Chunk
from activebroker.node.dataplane.flow.outlet import Outlet
from activebroker.node.dataplane.stage.activity import Activity
from activebroker.node.dataplane.stage.checkpointer import Checkpointer
from activebroker.node.dataplane.stage.inbox import Item


class OutputPolicy(Activity):
    """At once, since recovery would make the same output again. See also `OutputCommit`."""

    commits = False  # output waits for a checkpoint
    unsent: Sequence[Item] = ()

    def __init__(self, checkpointer: Checkpointer, outlet: Outlet) -> None:
        self._checkpointer = checkpointer
        self._outlet = outlet

    def made(self, items: list[Item], update: Update | None) -> None:
        """Take the output of a run, and its update of shared objects."""
        self.emit(items)

    def release(self) -> list[Item]:
        """The output that was held back and may leave now; the caller emits it."""
        return []

    def give_up_home(self) -> None:
        """The fabric is lost. Events still go to their subscribers; updates go nowhere."""

    def emit(self, items: Iterable[Item]) -> None:
        for item in items:
            if isinstance(item, Chunk):
                self._outlet.emit(item)
            else:
                self._outlet.end_stream(item.supplier, item.upto)
                self._checkpointer.urge()  # the supplier's process waits for it
