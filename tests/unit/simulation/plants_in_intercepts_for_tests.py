"""Faults in what keeps the contract for filters with intercept hooks."""

from __future__ import annotations

from typing import Any

from planting_for_tests import Original, Plants

from activebroker.node.dataplane.saving import Saving
from activebroker.node.dataplane.stage import Stage
from activebroker.protocol.specs import Horizon

PLANTS = Plants()


@PLANTS.add("a filter goes on before what its hook did is saved", Saving, "commit")
def _(original: Original) -> Original:
    return lambda self: None


@PLANTS.add("a checkpoint from before the hook lets the filter go on", Saving, "commit")
def _(original: Original) -> Original:
    def commit(self: Saving) -> None:
        original(self)
        self._owed = min(self._owed, 1)

    return commit


@PLANTS.add("a filter moves before what its hook did is saved", Stage, "capture")
def _(original: Original) -> Original:
    def capture(self: Stage) -> None:
        self.saving._owed = 0
        original(self)

    return capture


@PLANTS.add("hooks are called while a recovered filter repeats", Horizon, "passed")
def _(original: Original) -> Original:
    def passed(*_: Any) -> bool:
        return True

    return passed
