"""Makes blocks of Kafka's messages. Python's cost for each message limits the source's speed, so
loops over messages are left to `map`, and what only wanted records need is computed late."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Any

import numpy as np
from confluent_kafka import Message

from activebroker.io.kafka.avro import Reader, Undecodable
from activebroker.io.kafka.settings import SourceOptions
from activebroker.io.url import Url
from activebroker.records import BadRecord, Block, JsonMessages, Mappings

_LATEST = (2**63 - 1) // 1_000_000  # the last millisecond that an event's time can have
_NOT_UTF8 = b"\xff"  # as a field's value, it makes a bad record


def by_partition(messages: list[Any], partitions: int) -> dict[int, list[Any]]:
    if partitions == 1 or not messages:
        return {0: messages}
    numbers = np.fromiter(map(Message.partition, messages), np.int32, len(messages))
    starts = [0, *(np.flatnonzero(numbers[1:] != numbers[:-1]) + 1).tolist()]
    found: dict[int, list[Any]] = {}
    for start, end in zip(starts, [*starts[1:], len(messages)], strict=True):
        found.setdefault(int(numbers[start]), []).extend(messages[start:end])
    return found


def offsets_of(messages: Sequence[Any]) -> Any:
    """The first offset if there are no gaps, else all of them."""
    first = messages[0].offset()
    if messages[-1].offset() - first == len(messages) - 1:
        return first
    return np.fromiter(map(Message.offset, messages), np.int64, len(messages))


class Times(Sequence[int]):
    """Timestamps in ns. A message without a valid one has the time at which it was read."""

    def __init__(self, messages: Sequence[Message]) -> None:
        self._messages, self._now = messages, time.time_ns()

    def __len__(self) -> int:
        return len(self._messages)

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            return [self[each] for each in range(len(self))[index]]
        millis = self._messages[index].timestamp()[1]
        return millis * 1_000_000 if 0 <= millis <= _LATEST else self._now


class Blocks:
    def __init__(self, url: Url, options: SourceOptions) -> None:
        self._options = options
        self._headers = options.header_fields
        self._avro = None if options.registry is None else Reader(url, options)

    def close(self) -> None:
        if self._avro is not None:
            self._avro.close()

    def of(self, messages: list[Any]) -> tuple[Block, list[Any]]:
        """A block, and the messages that are in it."""
        if not self._options.tombstones:
            messages = [each for each in messages if each.value() is not None]
        values = list(map(Message.value, messages))
        fields = list(map(self._fields, messages)) if self._options.key or self._headers else None
        if self._avro is None:
            return JsonMessages(values, fields), messages
        self._avro.forget_unknown()
        records: list[Any] = []
        for row, value in enumerate(values):
            try:
                records.append(self._avro_record(self._avro, value, fields[row] if fields else {}))
            except Undecodable as error:
                records.append(BadRecord(row, value or b"", str(error)))
        return Mappings(records, fields, values), messages

    def _fields(self, message: Any) -> dict[str, Any]:
        fields = {}
        if wanted := self._headers:
            try:
                fields = {wanted[n]: value for n, value in message.headers() or () if n in wanted}
            except SystemError:  # the client cannot read headers if a name is not UTF-8
                fields = dict.fromkeys(wanted.values(), _NOT_UTF8)
        if self._options.key and (key := message.key()) is not None:
            fields[self._options.key] = key
        return fields

    def _avro_record(self, avro: Reader, value: bytes | None, fields: dict[str, Any]) -> Any:
        record = {} if value is None else avro.decode(value, "value")
        if not isinstance(record, dict):
            raise Undecodable(f"Expected an Avro record, got {type(record).__name__}.")
        if self._options.key_format == "avro" and (name := self._options.key) in fields:
            record[name] = avro.decode(fields.pop(name), "key")
        return record
