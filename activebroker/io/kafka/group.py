"""The consumer group of a source: where it first begins, and what lag tools read."""

from __future__ import annotations

import threading
from collections.abc import Iterable, Mapping

from confluent_kafka import KafkaError, KafkaException, TopicPartition

from activebroker.io.kafka.cluster import Cluster, log

LAST_WAIT = 3.0  # seconds that `close` waits for the last offsets to be stored
AGAIN = 1.0  # seconds after a failure
_PASSING = {  # as on a new cluster, or while a coordinator moves
    KafkaError._TIMED_OUT,
    KafkaError._TRANSPORT,
    KafkaError._WAIT_COORD,
    KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
    KafkaError.COORDINATOR_NOT_AVAILABLE,
    KafkaError.NOT_COORDINATOR,
}


class Group:
    """A thread stores the offsets, so that a failure or a slow coordinator cannot hold up the
    stream. It never joins the group.

    It uses a consumer, since librdkafka's admin client crashes the process when it asks a broker
    for offsets that is not the group's coordinator.
    """

    def __init__(self, cluster: Cluster, name: str, topic: str) -> None:
        self.name, self._cluster, self._topic = name, cluster, topic
        millis = int(cluster.timeout * 1000)  # a commit waits so long for a coordinator or answer
        waits = {"session.timeout.ms": millis, "socket.timeout.ms": millis + 1100}
        self._consumer = cluster.consumer(name, waits)
        self._unsent: dict[int, int] = {}
        self._closed = False
        self._changed = threading.Condition()
        self._thread = threading.Thread(target=self._run, name="activebroker group", daemon=True)
        self._thread.start()

    def offsets(self, partitions: Iterable[int]) -> dict[int, int]:
        asked = [TopicPartition(self._topic, each) for each in partitions]
        stored = self._consumer.committed(asked, self._cluster.timeout)
        for each in stored:
            if each.error is not None:
                raise KafkaException(each.error)
        return {each.partition: each.offset for each in stored if each.offset >= 0}

    def mirror(self, offsets: Mapping[int, int]) -> None:
        with self._changed:
            self._unsent.update(offsets)
            self._changed.notify()

    def close(self) -> None:
        with self._changed:
            self._closed = True
            self._changed.notify()
        self._thread.join(LAST_WAIT)

    def _run(self) -> None:
        warned = False
        while offsets := self._take():
            last = self._closed
            error = self._store(offsets)
            if error is None:
                warned = False
                continue
            if not warned and error.code() not in _PASSING:
                warned = True
                log.warning(
                    "%s: offsets cannot be stored in the group %r, so lag tools are behind; the "
                    "source continues. The group must have no members, and allow Read. %s",
                    *(self._cluster.url, self.name, error.str()),
                )
            if last:
                break
            with self._changed:
                self._unsent = offsets | self._unsent
                self._changed.wait_for(lambda: self._closed, AGAIN)
        self._consumer.close()

    def _take(self) -> dict[int, int]:
        """Wait for offsets. None come after `close`."""
        with self._changed:
            self._changed.wait_for(lambda: self._unsent or self._closed)
            offsets, self._unsent = self._unsent, {}
        return offsets

    def _store(self, offsets: Mapping[int, int]) -> KafkaError | None:
        asked = [TopicPartition(self._topic, *each) for each in offsets.items()]
        try:
            stored = self._consumer.commit(offsets=asked, asynchronous=False)
        except KafkaException as failure:
            error: KafkaError = failure.args[0]
            return error
        finally:
            self._consumer.poll(0)  # its logs and reports would pile up
        return next((each.error for each in stored if each.error), None)
