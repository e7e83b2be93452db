"""Events as JSON Lines, as a JSON array, and as CSV."""

from __future__ import annotations

from collections.abc import Sequence

from activebroker.events import Batch, EventType
from activebroker.io.files.output import Encoder, Options
from activebroker.io.files.sidecar import Layout
from activebroker.io.sink import Refused
from activebroker.records import CsvWriter, json_lines


class _Lines(Encoder):
    def encode(self, batch: Batch) -> tuple[bytes, Sequence[Refused]]:
        text, refused = json_lines(batch)
        return text, [Refused(*each) for each in refused]


class _Array(_Lines):
    def encode(self, batch: Batch) -> tuple[bytes, Sequence[Refused]]:
        text, refused = super().encode(batch)
        if text:
            text = (b",\n" if self.layout.begun else b"[\n") + text[:-1].replace(b"\n", b",\n")
            self.layout.begun = True
        return text, refused

    def ending(self) -> bytes:
        return b"\n]\n" if self.layout.begun else b"[]\n"


class _Csv(Encoder):
    def __init__(self, layout: Layout, type: EventType, delimiter: str) -> None:
        super().__init__(layout)
        self._writer = CsvWriter(type, delimiter, layout.columns)

    def encode(self, batch: Batch) -> tuple[bytes, Sequence[Refused]]:
        text, refused = self._writer.rows(batch)
        if text and not self.layout.begun:
            text = self._writer.header() + text
            self.layout.begun, self.layout.columns = True, list(self._writer.columns or ())
        return text, [Refused(*each) for each in refused]

    def ending(self) -> bytes:
        return b"" if self.layout.begun or not self._writer.columns else self._writer.header()


def text_encoder(options: Options, type: EventType, layout: Layout) -> Encoder:
    if options.format in ("csv", "tsv"):
        return _Csv(layout, type, options.separator)
    return _Array(layout) if options.format == "json" else _Lines(layout)
