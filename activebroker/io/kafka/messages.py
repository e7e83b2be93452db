"""Makes blocks of Kafka's messages. Python's cost for each message limits the source's speed, so
loops over messages are left to `map`, and what only wanted records need is computed late."""

from __future__ import annotations

import time
from collections.abc import Sequence
from itertools import chain
from operator import itemgetter
from typing import Any

from confluent_kafka import Message

from activebroker.io.kafka.avro import Reader, Undecodable
from activebroker.io.kafka.settings import SourceOptions
from activebroker.records import BadRecord, Block, JsonMessages, Mappings

_LATEST = (2**63 - 1) // 1_000_000  # the last millisecond that an event's time can have
_NOT_UTF8 = b"\xff"  # as a field's value, it makes a bad record


class Times(Sequence[int]):
    """Timestamps in ns. A message without a valid one has the time at which it was read."""

    def __init__(self, millis: Sequence[int]) -> None:
        self._millis, self._now = millis, time.time_ns()

    def __len__(self) -> int:
        return len(self._millis)

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            return [self[each] for each in range(len(self))[index]]
        millis = self._millis[index]
        return millis * 1_000_000 if 0 <= millis <= _LATEST else self._now


class Run:
    """What one read takes from a partition. It keeps no `Message`: thousands of these would make
    the garbage collector go through the whole heap several times a second."""

    def __init__(self, options: SourceOptions, after: int, end: int | None) -> None:
        self.after = after  # the partition's next offset
        self._end = end
        self._options, self._headers = options, options.header_fields
        self._values: list[bytes | None] = []
        self._millis: list[int] = []
        self._offsets: list[Sequence[int]] = []
        self._fields: list[dict[str, Any]] = []

    def advance(self, offset: int) -> None:
        self.after = max(self.after, offset if self._end is None else min(offset, self._end))

    def add(self, messages: list[Any]) -> None:
        self.advance(after := messages[-1].offset() + 1)
        if after > self.after:
            messages = [each for each in messages if each.offset() < self.after]
        if not self._options.tombstones:
            messages = [each for each in messages if each.value() is not None]
        if not messages:
            return
        span = range(messages[0].offset(), messages[-1].offset() + 1)
        self._offsets.append(span if len(span) == len(messages) else [e.offset() for e in messages])
        self._values += map(Message.value, messages)
        self._millis += map(itemgetter(1), map(Message.timestamp, messages))
        if self._options.key or self._headers:
            self._fields += map(self._fields_of, messages)

    @property
    def seqs(self) -> int | Sequence[int]:
        """The first offset if there are no gaps, else all of them."""
        if not self._offsets:
            return self.after
        first, last = self._offsets[0][0], self._offsets[-1][-1]
        return first if last - first + 1 == len(self._values) else [*chain(*self._offsets)]

    @property
    def times(self) -> Times:
        return Times(self._millis)

    def block(self, avro: Reader | None) -> Block:
        if avro is None:
            return JsonMessages(self._values, self._fields or None)
        avro.forget_unknown()
        records: list[Any] = []
        for row, value in enumerate(self._values):
            try:
                records.append(self._avro_record(avro, row))
            except Undecodable as error:
                records.append(BadRecord(row, value or b"", str(error)))
        return Mappings(records, self._fields or None, self._values)

    def _fields_of(self, message: Any) -> dict[str, Any]:
        fields = {}
        if wanted := self._headers:
            try:
                fields = {wanted[n]: value for n, value in message.headers() or () if n in wanted}
            except SystemError:  # the client cannot read headers if a name is not UTF-8
                fields = dict.fromkeys(wanted.values(), _NOT_UTF8)
        if self._options.key and (key := message.key()) is not None:
            fields[self._options.key] = key
        return fields

    def _avro_record(self, avro: Reader, row: int) -> dict[str, Any]:
        value, key = self._values[row], self._options.key
        record = {} if value is None else avro.decode(value, "value")
        if not isinstance(record, dict):
            raise Undecodable(f"Expected an Avro record, got {type(record).__name__}.")
        if self._options.key_format == "avro" and key and key in self._fields[row]:
            record[key] = avro.decode(self._fields[row].pop(key), "key")
        return record
