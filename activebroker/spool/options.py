"""What a user chooses about a spool."""

from __future__ import annotations

from dataclasses import KW_ONLY, dataclass
from os import PathLike
from typing import Literal

from activebroker.core.errors import InvalidOption


@dataclass(frozen=True)
class Spool:
    """A folder in which a program's events wait for their fabric: `connect(address, spool=...)`.

    Acknowledged events stay as history for `keep_seconds`. At `max_bytes`, the oldest history is
    deleted first. When only unacknowledged events are left, `publish` waits; or, with
    `when_full="drop_oldest"`, the oldest are dropped and counted. See docs/guide/devices.md.
    """

    path: str | PathLike[str]
    _: KW_ONLY
    keep_seconds: float | None = None
    max_bytes: int = 1 << 30
    when_full: Literal["block", "drop_oldest"] = "block"

    def __post_init__(self) -> None:
        seconds = 0 if self.keep_seconds is None else self.keep_seconds
        for name, is_valid, expected in (
            ("path", isinstance(self.path, str | PathLike) and self.path != "", "a folder"),
            ("keep_seconds", isinstance(seconds, int | float) and seconds >= 0, "0 or more"),
            ("max_bytes", isinstance(self.max_bytes, int) and self.max_bytes > 0, "an int above 0"),
            ("when_full", self.when_full in ("block", "drop_oldest"), "'block' or 'drop_oldest'"),
        ):
            if not is_valid:
                raise InvalidOption(f"A spool's {name} is {expected}, got {getattr(self, name)!r}.")
