"""Unit tests: `run_filter`, `check_snapshots`, `run_pipeline`, and the fixture `fabric`.

The first two need no fabric, thread or clock. The filter is analysed, pickled and run by the
same code as in a fabric, so what `derive` would refuse is refused here too.

>>> from activebroker.testing import run_filter
>>> run_filter(lambda number: number > 1, [1, 2, 3]).contents
[2, 3]

The marker PYTEST_DONT_REWRITE lets `pytest_plugins` name this module after it was imported.

There is one replica of each `Shared` object, and a sequential update is visible at the next event.
"""

from contextlib import suppress

from activebroker.testing.harness import FilterResult, run_filter
from activebroker.testing.pipelines import run_pipeline
from activebroker.testing.snapshots import SnapshotMismatch, check_snapshots
from activebroker.testing.steps import End, Idle, Intercept, Publish

with suppress(ModuleNotFoundError):  # only the fixture needs pytest
    from activebroker.testing.fixtures import fabric as fabric

__all__ = [
    "End",
    "FilterResult",
    "Idle",
    "Intercept",
    "Publish",
    "SnapshotMismatch",
    "check_snapshots",
    "run_filter",
    "run_pipeline",
]
