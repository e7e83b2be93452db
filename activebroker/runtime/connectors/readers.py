"""The sources that run at a node, and the directory's orders for them."""

from __future__ import annotations

import time
from collections.abc import Callable

from activebroker.node.effects import DriveSource
from activebroker.node.inputs import SourceDriven
from activebroker.protocol.sources import AwaitDemand, StartSource, StopSource
from activebroker.runtime.connectors.committer import Host
from activebroker.runtime.connectors.partition import Partition
from activebroker.runtime.connectors.reader import Reader

CLOSING = 2.0  # seconds that the end of a node waits for its sources to be closed


class Readers:
    """`connected` tells a partition what its subscribers want, now that these are connected."""

    def __init__(self, host: Host, key: bytes, connected: Callable[[Partition], None]) -> None:
        self._host = host
        self._key = key
        self._connected = connected
        self._readers: dict[int, Reader] = {}  # by run

    def drive(self, effect: DriveSource) -> None:
        order, reader = effect.order, self._readers.get(effect.order.run)
        match order:
            case StartSource() if reader is None:
                self._readers = {run: e for run, e in self._readers.items() if e.thread.is_alive()}
                reader = Reader(order, self._host, self._key)
                reader.thread.start()
                self._readers[order.run] = reader
            case StopSource(_, ends) if reader is not None:
                reader.stop(effect.number, ends)
                return
            case AwaitDemand() if reader is not None:
                for partition in list(reader.partitions.values()):
                    self._connected(partition)
                reader.await_demand(effect.number)
                return
        self._host.post(SourceDriven(effect.number))

    def close(self) -> None:
        for reader in self._readers.values():
            reader.abort()
        end = time.monotonic() + CLOSING
        for reader in self._readers.values():
            reader.thread.join(max(0.0, end - time.monotonic()))
