"""The consumer group of a source: where it first begins, and what lag tools read."""

from __future__ import annotations

import time
from collections.abc import Mapping
from concurrent.futures import Future, wait
from typing import Any

from confluent_kafka import ConsumerGroupTopicPartitions, KafkaError, TopicPartition

from activebroker.io.kafka.cluster import Cluster, log

LAST_WAIT = 3.0  # seconds that `close` waits for an answer
_PASSING = {  # as on a new cluster, or while a coordinator moves
    KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
    KafkaError.COORDINATOR_NOT_AVAILABLE,
    KafkaError.NOT_COORDINATOR,
}


class Group:
    """Offsets are written in the background, one request at a time, so that a failure or a slow
    coordinator cannot hold up the stream. The source never joins the group."""

    def __init__(self, cluster: Cluster, name: str, topic: str) -> None:
        self.name, self._cluster, self._topic = name, cluster, topic
        self._unsent: dict[int, int] = {}
        self._sent: dict[int, int] = {}
        self._answer: Future[Any] | None = None
        self._warned = False

    def offsets(self) -> dict[int, int]:
        cluster = self._cluster
        asked = [ConsumerGroupTopicPartitions(self.name)]
        found = cluster.admin.list_consumer_group_offsets(asked, request_timeout=cluster.timeout)
        stored = cluster.answer(found[self.name]).topic_partitions
        return {e.partition: e.offset for e in stored if e.topic == self._topic and e.offset >= 0}

    def mirror(self, offsets: Mapping[int, int]) -> None:
        """Store these, and those that could not be stored before."""
        self._unsent.update(offsets)
        if not self._settled() or not self._unsent:
            return
        self._sent, self._unsent = self._unsent, {}
        stored = [TopicPartition(self._topic, *each) for each in self._sent.items()]
        self._answer = self._cluster.admin.alter_consumer_group_offsets(
            [ConsumerGroupTopicPartitions(self.name, stored)],
            request_timeout=self._cluster.timeout,
        )[self.name]

    def close(self) -> None:
        """Let the last offsets arrive, so that a source that has ended shows no lag."""
        deadline = time.monotonic() + LAST_WAIT
        while self._settled(deadline - time.monotonic()) and self._unsent and not self._warned:
            if time.monotonic() > deadline:
                break
            time.sleep(0.02)
            self.mirror({})

    def _settled(self, timeout: float = 0) -> bool:
        if self._answer is None:
            return True
        if not wait([self._answer], timeout).done:
            return False
        answer, self._answer = self._answer, None
        if (failure := answer.exception()) is not None:
            error = failure.args[0]
        else:
            error = next((e.error for e in answer.result().topic_partitions if e.error), None)
        if error is None:
            self._warned = False
            return True
        self._unsent = self._sent | self._unsent
        if not self._warned and error.code() not in _PASSING:
            self._warned = True
            log.warning(
                "%s: offsets cannot be stored in the group %r, so lag tools are behind; the source "
                "continues. The group must have no members, and allow Read. %s",
                *(self._cluster.url, self.name, error.str()),
            )
        return True
