"""Calls Kafka's connectors as the runtime does, without a fabric."""

import time
import uuid
from contextlib import ExitStack, closing
from dataclasses import dataclass, field

import numpy as np
import pytest

from activebroker.events import JSON, Event, EventType, build_batch
from activebroker.io import Context, Url
from activebroker.io.kafka import KafkaSink, KafkaSource
from predicate_extract import TRUE


@dataclass
class Read:
    """What a source has returned."""

    source: KafkaSource
    type: EventType
    events: list = field(default_factory=list)  # partition, seq, content
    times: list = field(default_factory=list)
    bad: list = field(default_factory=list)  # seq, BadRecord
    positions: dict = field(default_factory=dict)
    records: list = field(default_factory=list)
    ended: bool = False

    @property
    def contents(self):
        return [content for _, _, content in self.events]

    @property
    def offsets(self):
        return {name: position["offset"] for name, position in self.positions.items()}

    def step(self):
        named = set(self.source.partitions())
        read = self.source.read(0.05)
        self.ended = read is None
        for records in read or ():
            assert records.partition in named
            self.records.append(records)
            self.positions[records.partition] = records.position
            seqs = records.seqs
            seqs = np.arange(seqs, seqs + len(records.block)) if isinstance(seqs, int) else seqs
            assert len(seqs) == len(records.block)
            decoded = records.block.decode(self.type, TRUE)
            self.bad += [(int(seqs[each.row]), each) for each in decoded.bad]
            if rows := decoded.rows.tolist():
                contents = self.type.codec.decode(decoded.columns, len(rows))
                for row, content in zip(rows, contents, strict=True):
                    self.events.append((records.partition, int(seqs[row]), content))
                    self.times.append(records.times[row])

    def until(self, done):
        deadline = time.monotonic() + 60
        while not done(self):
            assert not self.ended and time.monotonic() < deadline, self.bad[:3]
            self.step()
        return self

    def take(self, count):
        return self.until(lambda read: len(read.events) >= count)

    def all(self):
        return self.until(lambda read: read.ended)


def batch_of(contents):
    kind = JSON if isinstance(contents[0], dict) else EventType.of(type(contents[0]))
    return build_batch(
        kind, [Event(each, kind.name, "s", seq, 0) for seq, each in enumerate(contents)]
    )


class Calls(ExitStack):
    def __init__(self, kafka):
        super().__init__()
        self.kafka, self.id = kafka, uuid.uuid4().hex

    def url(self, topic, host, options):
        return Url.parse(f"kafka://{host or self.kafka.plain}/{topic}", **options)

    def source(self, topic, positions=None, *, type=JSON, host=None, **options):
        source = self.enter_context(closing(KafkaSource(self.url(topic, host, options))))
        type = type if isinstance(type, EventType) else EventType.of(type)
        source.open(Context("in", self.id, type), positions or {})
        source.want(TRUE)
        return Read(source, type)

    def sink(self, topic, *, type=JSON, id=None, host=None, **options):
        """An open sink, and its mark."""
        sink = self.enter_context(closing(KafkaSink(self.url(topic, host, options))))
        type = type if isinstance(type, EventType) else EventType.of(type)
        return sink, sink.open(Context("out", id or self.id, type))


@pytest.fixture
def kafka(systems):
    return systems("kafka")


@pytest.fixture
def calls(kafka):
    with Calls(kafka) as calls:
        yield calls
