"""Messages in other formats than JSON. They become JSON, and so get its conversions, its pushdown,
and inferred types that take later fields."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from activebroker.records import JsonMessages


class Undecodable(ValueError):
    """A key or value is not what its format says."""


class UnusableSchema(Undecodable):
    """Nothing that was written with a schema can be decoded."""


def number(value: float) -> Any:
    """For the JSON encoder, which would write NaN and the infinities as null."""
    return value if value - value == 0 else msgspec.Raw(json.dumps(value))


class Transcoded(JsonMessages):
    """`texts` has for each of the `originals` its JSON, why it is bad, or None to leave it out."""

    def __init__(
        self,
        texts: Sequence[bytes | Undecodable | None],
        fields: Sequence[Mapping[str, Any]] | None,
        originals: Sequence[bytes | None],
    ) -> None:
        super().__init__([text if isinstance(text, bytes) else b"" for text in texts], fields)
        self._messages = originals
        found = ((bad, texts[bad.row]) for bad in self.faults)
        self.faults = [
            self._fault(
                bad.row, bad.reason if isinstance(text, bytes) else str(text), self._read(bad.row)
            )
            for bad, text in found
            if text is not None
        ]
