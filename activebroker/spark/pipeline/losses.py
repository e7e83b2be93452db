"""Counts, at the driver, the rows that the steps of a pipeline lose."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from activebroker.core.errors import shortened
from activebroker.spark_engine.jvm.gateway import is_remote

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

log = logging.getLogger(__name__)
Losses = dict[str, tuple[int, str]]  # by channel: how many, and the cause of one


class _Merging:
    """An `AccumulatorParam`, which logs the first loss of each channel at the driver."""

    def zero(self, value: Losses) -> Losses:
        return {}

    def addInPlace(self, total: Losses, more: Losses) -> Losses:
        from pyspark import TaskContext

        for channel, (count, why) in more.items():
            if channel not in total and TaskContext.get() is None:
                cause = why and f", one by {shortened(why, 300)}"
                log.warning("rows fail at %r%s", channel, cause)
            before, first = total.get(channel, (0, why))
            total[channel] = before + count, first or why
        return total


@contextmanager
def once(lost: Any) -> Iterator[None]:
    """The block runs steps again that may have run before: their losses are the same ones."""
    before = {} if lost is None else dict(lost.value)
    yield
    for channel, (count, why) in before.items():
        lost.value[channel] = max(count, lost.value[channel][0] - count), why


def accumulator(session: SparkSession) -> Any:
    """None with Spark Connect, which has no accumulators."""
    return None if is_remote(session) else session.sparkContext.accumulator({}, _Merging())
