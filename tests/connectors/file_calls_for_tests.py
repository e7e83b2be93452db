"""Calls a file source and a file sink as the runtime does."""

import gzip
import json
from dataclasses import dataclass

import pyarrow as pa
from msgspec import msgpack

from activebroker.events import JSON, Batch, EventType, encode
from activebroker.io import Context, Url
from activebroker.io.files import FileSink, FileSource
from predicate_extract import TRUE


@dataclass(frozen=True)
class Row:
    n: int
    text: str = "x"


def type_of(cls):
    return cls if isinstance(cls, EventType) else EventType.of(cls)


def lines(*numbers, text="x"):
    return "".join(json.dumps({"n": n, "text": text}) + "\n" for n in numbers).encode()


def packed(data, name):
    if str(name).endswith(".gz"):
        return gzip.compress(data, mtime=0)
    return pa.compress(data, "zstd", asbytes=True) if str(name).endswith(".zst") else data


def append(path, data):
    with path.open("ab") as file:
        file.write(data)


class Reading:
    """`events` are triples of partition, number and content. `positions` are the latest."""

    def __init__(self, path, positions=None, cls=Row, wanted=TRUE, kind=FileSource, **options):
        self.source, self.type = kind(Url.parse(path, **options)), type_of(cls)
        self.positions = dict(positions or {})
        self.events, self.bad, self.records, self.history = [], [], [], []
        try:
            self.source.open(Context("in", "id", self.type), self.positions)
        except BaseException:
            self.source.close()
            raise
        self.source.want(wanted)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.source.close()

    @property
    def numbers(self):
        return [content.n for _, _, content in self.events]

    def step(self, timeout=0.0, commit=True):
        """What one `read` returns."""
        partitions = self.source.partitions()
        found = self.source.read(timeout)
        for records in found or ():
            assert records.partition in partitions
            self.records.append(records)
            if len(records.block):
                self._decode(records)
            if records.position is not None:
                self.positions[records.partition] = msgpack.decode(msgpack.encode(records.position))
            elif records.last:
                self.positions.pop(records.partition, None)
            self.history.append((dict(self.positions), len(self.events)))
        if found and commit:
            self.source.commit({each.partition: each.position for each in found})
        return found

    def to_end(self):
        while self.step(0.1) is not None:
            pass
        return self

    def settle(self):
        """Of a source that follows: the numbers that are new, once nothing more comes."""
        had, quiet = len(self.events), 0
        while quiet < 4:
            self.source._feed._next_look = 0
            quiet = 0 if self.step() else quiet + 1
        return self.numbers[had:]

    def _decode(self, records):
        decoded = records.block.decode(self.type, TRUE)
        self.bad += [(records.origin, each.line, each.data) for each in decoded.bad]
        if len(decoded.rows):
            seqs = pa.array(decoded.rows + (records.seqs or 0))
            columns = pa.record_batch([seqs, seqs, *decoded.columns], schema=self.type.batch_schema)
            events = Batch("s", self.type, columns).events()
            self.events += [(records.partition, each.seq, each.content) for each in events]


def read(path, positions=None, **options):
    with Reading(path, positions, **options) as reading:
        return reading.to_end()


class Writing:
    def __init__(self, path, id="one", cls=Row, **options):
        self.sink, self.type = FileSink(Url.parse(path, **options)), type_of(cls)
        try:
            self.mark = self.sink.open(Context("out", id, self.type))
        except BaseException:
            self.sink.close()
            raise

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.sink.close()

    def write(self, *contents):
        """A number stands for its `Row`."""
        contents = [Row(each) if type(each) is int else each for each in contents]
        own = self.type if self.type is JSON else self.type.concrete(contents[0])
        return self.sink.write(encode(own, contents, "s", 0, 0))

    def commit(self, *contents, mark=b"m"):
        assert not self.write(*contents)
        self.sink.commit(mark)


def write(path, *contents, **options):
    with Writing(path, **options) as writing:
        if contents:
            writing.commit(*contents)
        writing.sink.finish()
