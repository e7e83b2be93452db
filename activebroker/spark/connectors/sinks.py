"""Writes the sinks and logs of a pipeline."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import chain
from typing import Any

import pyarrow as pa

from activebroker.core.errors import (
    ConnectorFailed,
)
from activebroker.fabric import Channel, Fabric
from activebroker.io import Url
from activebroker.io.schemes import sink_at
from activebroker.protocol.specs import LogSpec
from activebroker.spark.connectors.base import TaskConnector
from activebroker.spark.dataframe.frame import quoted
from activebroker.spark.dataframe.streams import alone
from activebroker.spark.pipeline.plan import Rows
from activebroker.spark.pipeline.rows import SEQ, TIE, TIME, Reader, names_of

PATIENCE = 600.0  # seconds for which a sink may take nothing


@dataclass(frozen=True)
class Output(TaskConnector):
    """A sink, or a log. One task writes it, in the order of its channel."""

    name: str
    target: Url | LogSpec

    def write(self, rows: Rows) -> int:
        """Returns how many rows were written."""
        df = rows.df.repartition(1).sortWithinPartitions(*map(quoted, (TIME, SEQ, TIE)))
        # Spark calls no function for a partition without rows.
        written = df.mapInArrow(self._write, "written long").collect()
        return int(written[0][0] if written else next(self._write(iter(())))[0][0].as_py())

    def _write(self, batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        from pyspark import TaskContext

        if (task := TaskContext.get()) is not None and task.attemptNumber():
            text = f"The task that wrote {self.name!r} has failed: its output may be incomplete."
            raise alone(ConnectorFailed(f"{text} Remove that, and run the pipeline again."))
        type, count = self.type, 0
        reader = Reader(self.channel, type, names_of(type), True, lambda e: self.note(1, [e]))
        first = next(batches, None)  # all steps above have run by now
        with Fabric(["log"] if isinstance(self.target, LogSpec) else []) as fabric:
            channel: Channel = fabric.channel(self.channel, type.cls)
            sink = None
            if isinstance(self.target, LogSpec):
                spec = self.target
                sizes = {n: getattr(spec, n) for n in ("segment_bytes", "compression")}
                channel.log(spec.path, at="log", **sizes)
            else:
                sink = channel.add_sink(sink_at(self.target), name=self.name)
            suppliers: dict[str, Any] = {}
            for rows in () if first is None else chain([first], batches):
                for batch in reader.batches(rows):
                    name = "spark" if sink else batch.supplier
                    if name not in suppliers:
                        suppliers[name] = channel.supplier(name)
                    count += suppliers[name].publish_batch(batch, timeout=PATIENCE)
            for each in suppliers.values():
                each.flush(PATIENCE, acknowledged=sink is None)
            errors = None if sink is None else sink.errors
            channel.close()
            if sink is not None and errors is not None:
                sink.wait()
                failed = errors.counts()["failed"]
                replace(self, channel=self.name).note(failed, list(errors)[:1])
                count -= failed
        yield pa.RecordBatch.from_pydict({"written": [count]})
