"""The timestamps of logs, as ISO 8601 strings."""

from __future__ import annotations

import logging
import re
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from zoneinfo import ZoneInfo

from activebroker.records.target import Unfit

_NAMES = "Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec"
_MONTHS = {name: f"{number:02}" for number, name in enumerate(_NAMES.split("|"), 1)}
BSD = rf"({_NAMES}) +(\d\d?) (?:(\d{{4}}) )?(\d\d:\d\d:\d\d(?:\.\d+)?)"
ISO = r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:[.,]\d+)?(?:Z|[+-]\d\d:?\d\d)?"
APACHE = rf"\d\d/(?:{_NAMES})/\d{{4}}:\d\d:\d\d:\d\d [+-]\d{{4}}"
_BSD, _ISO, _APACHE = (re.compile(each, re.ASCII) for each in (BSD, ISO, APACHE))
_SECONDS = {f":{each:02}" for each in range(60)}
_SLACK = timedelta(days=1)  # for time zones, wrong clocks, and lines that are out of order
log = logging.getLogger(__name__)


class Calendar:
    """Completes timestamps. One without a year is in the twelve months that begin about the date
    `first`, or else end about the time `written`: it depends on no other line, so it is the same
    whichever lines are parsed."""

    def __init__(self, zone: str | None, written: float, first: str | None = None) -> None:
        self._zone = ZoneInfo(zone) if zone else None
        self._minutes: dict[str, str | None] = {}
        self._guesses_year = first is None
        edge = datetime.fromtimestamp(written, UTC) + _SLACK
        if first is not None:
            edge = datetime.fromisoformat(first) - _SLACK
        self._last_year, self._edge = edge.year + (first is not None), f"{edge:%m-%dT%H:%M:%S}"

    def iso(self, text: str) -> str | None:
        """In UTC; None for an unknown form. Raises `Unfit`."""
        if len(text) == 26 and text[17:20] in _SECONDS and text[2] == "/":  # Apache's, by minute
            if (minute := f"{text[:17]}:00{text[20:]}") not in self._minutes:
                self._minutes[minute] = self._converted(text)
            return (known := self._minutes[minute]) and f"{known[:16]}{text[17:20]}Z"
        return self._converted(text)

    def _converted(self, text: str) -> str | None:
        remedy = ""
        if _APACHE.fullmatch(text):
            whole = f"{text[7:11]}-{_MONTHS[text[3:6]]}-{text[:2]}T{text[12:20]}{text[21:]}"
        elif _ISO.fullmatch(text):
            whole = text
        elif found := _BSD.fullmatch(text):
            rest = f"{_MONTHS[found[1]]}-{found[2]:0>2}T{found[4]}"
            year = found[3] or self._last_year - (rest >= self._edge)
            whole, remedy = f"{year}-{rest}", f" in {year}; for another year, give the option year"
            if self._guesses_year and not found[3]:
                _warn("year", f"{year}, by when the log was last written")
        else:
            return None
        try:
            if (time := datetime.fromisoformat(whole)).tzinfo is None:
                time = time.replace(tzinfo=self._zone or UTC)
                if self._zone is None:
                    _warn("zone", "UTC")
            return time.astimezone(UTC).isoformat()[:-6] + "Z"
        except (ValueError, OverflowError):
            raise Unfit(f"there is no time {text!r}{remedy}", "time") from None


def first_date(text: bytes, year: int) -> str | None:
    """The date of the first timestamp in the form of RFC 3164."""
    if not (found := re.search(BSD.encode(), text)):
        return None
    month = datetime(year, int(_MONTHS[found[1].decode()]), 1, tzinfo=UTC)
    return f"{month + timedelta(days=int(found[2]) - 1):%Y-%m-%d}"


@lru_cache(maxsize=64)  # once
def _warn(option: str, assumed: str) -> None:
    text = "Timestamps in a log have no %s: assuming %s. The option %s sets it."
    log.warning(text, option, assumed, option)
