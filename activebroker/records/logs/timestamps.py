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
BSD = rf"({_NAMES}) +(\d\d?) (?:(\d{{4}}) )?(\d\d:\d\d:\d\d(?:\.\d+)?)(?: (20\d\d))?"
ISO = r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:[.,]\d+)?(?:Z|[+-]\d\d:?\d\d)?"
APACHE = rf"\d\d/(?:{_NAMES})/\d{{4}}:\d\d:\d\d:\d\d [+-]\d{{4}}"
_BSD, _ISO, _APACHE = (re.compile(each, re.ASCII) for each in (BSD, ISO, APACHE))
_SECONDS = {f":{each:02}" for each in range(60)}
HALF_YEAR = timedelta(days=183)
_SLACK = timedelta(days=1)  # for time zones, wrong clocks, and lines that are out of order
log = logging.getLogger(__name__)


class Calendar:
    """Completes timestamps. One without a year is in the twelve months before `end`: it depends on
    no line near it, so it is the same whichever lines are parsed."""

    def __init__(self, zone: str | None, end: datetime, guesses_year: bool = False) -> None:
        self._zone = ZoneInfo(zone) if zone else None
        self._minutes: dict[str, str | None] = {}
        self._guesses_year = guesses_year
        self._last_year, self._edge = end.year, f"{end:%m-%dT%H:%M:%S}"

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
            year = found[3] or found[5] or self._last_year - (rest >= self._edge)
            whole, remedy = f"{year}-{rest}", f" in {year}; for another year, give the option year"
            if self._guesses_year and not (found[3] or found[5]):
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


def first_date(text: bytes, written: datetime, year: int | None) -> str:
    """The date of the first timestamp in the form of RFC 3164; empty if there is none."""
    if not (found := re.search(BSD.encode(), text[: 1 << 12])):
        return ""
    month, day, end = int(_MONTHS[found[1].decode()]), int(found[2]), written + _SLACK
    year = year or end.year - ((month, day) > (end.month, end.day))
    return f"{datetime(year, month, 1, tzinfo=UTC) + timedelta(days=day - 1):%Y-%m-%d}"


def calendar_of(
    zone: str | None, written: datetime, year: int | None, first: str | None
) -> Calendar:
    """That of a log with this first date, which was last `written` then."""
    start = datetime.fromisoformat(f"{first}T00:00Z") if first else None
    if year:
        end = (
            start + timedelta(days=365) - _SLACK if start else datetime(year + 1, 1, 1, tzinfo=UTC)
        )
        return Calendar(zone, end)
    # A copy may be written on any day of the year, which must not divide its lines.
    return Calendar(zone, max(written + _SLACK, start + HALF_YEAR if start else written), True)


@lru_cache(maxsize=64)  # once
def _warn(option: str, assumed: str) -> None:
    text = "Timestamps in a log have no %s: assuming %s. The option %s sets it."
    log.warning(text, option, assumed, option)
