"""Messages in other formats than JSON. They become JSON, and so get its conversions, its pushdown,
and inferred types that take later fields."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal

import msgspec

from activebroker.core.errors import InvalidOption
from activebroker.io.tls import TlsOptions
from activebroker.io.url import Url
from activebroker.records import JsonMessages

if TYPE_CHECKING:
    from activebroker.io.protobuf import Protobuf


class Undecodable(ValueError):
    """A key or value is not what its format says."""


class UnusableSchema(Undecodable):
    """Nothing that was written with a schema can be decoded."""


class PayloadOptions(TlsOptions, kw_only=True, frozen=True):
    format: Literal["json", "protobuf"] | None = None
    descriptor: str | None = None  # the path of a FileDescriptorSet
    message: str | None = None


def check_protobuf(url: Url) -> None:
    """Raises InvalidOption."""
    given = url.options.get
    if given("descriptor"):
        if given("format") not in (None, "protobuf") or given("payload") or given("schema"):
            raise InvalidOption(
                f"{url}: `descriptor` means Protobuf. Remove `format`, `payload` and `schema`."
            )
    elif (given("format") == "protobuf" or given("message")) and not given("registry"):
        raise InvalidOption(f"{url}: Protobuf needs the option `descriptor`, the path of a file.")


def protobuf_of(url: Url) -> Protobuf | None:
    """The message type in the options' descriptor file. Raises ConnectorFailed, MissingExtra."""
    if not (path := url.options.get("descriptor")):
        return None
    from activebroker.io.protobuf import load

    return load(path, url.options.get("message"))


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
