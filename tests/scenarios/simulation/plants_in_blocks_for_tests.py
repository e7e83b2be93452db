"""Faults in how large states are saved and carried."""

from __future__ import annotations

from typing import Any

from planting_for_tests import Original, Plants

from activebroker.directory.recovery.checkpoint_store import CheckpointStore
from activebroker.filters.state.journal import Journal
from activebroker.node.dataplane.state_transfer import BlockHolds

PLANTS = Plants()


@PLANTS.add("a journal forgets that a key was deleted", Journal, "forget")
def _(original: Original) -> Original:
    def forget(self: Journal, key: Any) -> None:
        original(self, key)
        self._gone.clear()

    return forget


@PLANTS.add("a block is retired with entries that count", Journal, "_retire")
def _(original: Original) -> Original:
    return lambda self, names, least: original(self, names, least)[1:]


@PLANTS.add("the blocks of a stage that is gone are held for ever", BlockHolds, "forget")
def _(original: Original) -> Original:
    return lambda self, id: None


@PLANTS.add("the directory does not keep the blocks of its checkpoints", CheckpointStore, "blocks")
def _(original: Original) -> Original:
    return lambda self: iter(())
