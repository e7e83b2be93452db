"""The file of `--bad-records`. It gets all of them, where a channel keeps only so many."""

from __future__ import annotations

import os
import stat
import zlib
from dataclasses import replace
from pathlib import Path
from typing import BinaryIO

from activebroker.cli.runner.saved_state import LOCK, Saved
from activebroker.core.errors import ConnectorFailed
from activebroker.events import EventType
from activebroker.io import Records
from activebroker.records import BadRecord, Block, Decoded
from predicate_extract import Predicate


class BadRecordFile:
    """A run that continues after a crash reads records again, so `saved` notes what is written."""

    def __init__(self, file: BinaryIO, saved: Saved, folder: Path | None) -> None:
        self.name = file.name
        self._file, self._saved, self._folder = file, saved, folder
        status = os.fstat(file.fileno())
        self._resumes = folder is not None and stat.S_ISREG(status.st_mode)
        if not status.st_size:
            saved.bad_written.clear()

    def watched(self, records: Records, source: str, repeats: bool) -> Records:
        """`repeats`: a record has the same number whenever it is read."""
        known = records if repeats and self._resumes else replace(records, seqs=None)
        return replace(records, block=_Watched(known, source, self))

    def write(self, bad: list[BadRecord], records: Records, source: str, wanted: Predicate) -> None:
        if (seqs := records.seqs) is None:
            self._append(bad)
            return
        # Another predicate may find faults in records that this one has skipped.
        key = ascii((source, records.partition, zlib.crc32(ascii(str(wanted)).encode())))
        numbers = [seqs + e.row if isinstance(seqs, int) else int(seqs[e.row]) for e in bad]
        with LOCK:
            last = self._saved.bad_written.get(key, -1)
            if new := [each for each, seq in zip(bad, numbers, strict=True) if seq > last]:
                self._append(new)
                os.fsync(self._file.fileno())
                self._saved.bad_written[key] = numbers[-1]
                self._saved.store(self._folder)

    def _append(self, bad: list[BadRecord]) -> None:
        texts = (bytes(each.data) for each in bad)
        self._file.write(b"".join(e if e.endswith(b"\n") else e + b"\n" for e in texts))
        self._file.flush()


class _Watched(Block):
    """Writes its bad records when it is decoded."""

    def __init__(self, records: Records, source: str, file: BadRecordFile) -> None:
        self._records, self._source, self._file = records, source, file
        self._written: set[int] = set()

    def __len__(self) -> int:
        return len(self._records.block)

    def decode(self, type: EventType, wanted: Predicate) -> Decoded:
        decoded = self._records.block.decode(type, wanted)
        if new := [each for each in decoded.bad if each.row not in self._written]:
            self._written.update(each.row for each in new)
            try:
                self._file.write(new, self._records, self._source, wanted)
            except OSError as error:
                text = f"{error.filename or self._file.name} cannot be written: {error.strerror}."
                raise ConnectorFailed(text, cause="cannot_write") from error
        return decoded
