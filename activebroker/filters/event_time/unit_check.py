"""Warns of event times that seem to be in another unit than `time_unit` says, or than seconds.

A filter logs one warning, in the process where it runs, in these cases:

- Its first times are dates from 2002 to 2039 in a coarser unit, as with epoch seconds and "ms".
  Times that count from zero can cause a false warning: an uptime of 12 to 25 days in milliseconds
  looks like epoch seconds.
- A time is beyond the year 5000, as with epoch milliseconds and "s".
- Without `time_unit`, its first times look like dates from 1980 to 2049: a spreadsheet's serial
  dates, as 46101.5, or digits, as 20260320. They count as seconds; `time_unit="s"` confirms that.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

import numpy as np

from activebroker.filters.event_time.settings import PER_SECOND, Watermark
from activebroker.filters.event_time.timescale import LAST_SECOND, Times

log = logging.getLogger(__name__)
# In seconds since 1970. The range is narrow, since an uptime passes through it.
FIRST_DATE, LAST_DATE = (datetime(year, 1, 1, tzinfo=UTC).timestamp() for year in (2002, 2040))
SERIAL_DATES = 29221, 54789  # 1980 and 2050, as spreadsheets count days
_DIGIT_DATE = re.compile(r"(19[89]|20[0-4])\d(0[1-9]|1[0-2])(0[1-9]|[12]\d|3[01])(\d{6})?")
_SAMPLE = 100  # times


class UnitCheck:
    """Logs one warning if a filter's times seem to have the wrong unit. Times may count from zero,
    so only a field's first times can be judged too small."""

    def __init__(self, channel: str, name: str, options: Watermark | None) -> None:
        self.saw_start = True  # False after a restore
        self._about = f"{name} of channel {channel!r}"
        self._unit = None if options is None else options.time_unit
        self._has_unit = self._unit is not None
        self._parents: set[str] = set()

    @property
    def is_active(self) -> bool:
        return self._unit is not None if self._has_unit else self.saw_start

    def see(self, times: Times | Sequence[Any], field: str | None, parent: str = "") -> None:
        """Check some valid times of a parent's `field`."""
        if not self.is_active or field is None or not len(times) or isinstance(times[0], datetime):
            return
        if self._unit is None:
            if parent not in self._parents:
                self._parents.add(parent)
                self._check_dates(list(times[:_SAMPLE]), field)
            return
        stated, last = PER_SECOND[self._unit], float(np.max(times))
        is_first = self.saw_start and parent not in self._parents
        self._parents.add(parent)
        if last >= LAST_SECOND * stated:
            likely = next((u for u, n in PER_SECOND.items() if last < LAST_SECOND * n), "ns")
            effect = "is beyond the year 5000"
        elif is_first and (found := _unit_of_dates(float(np.min(times)), last, stated)):
            likely, effect = found, "is in January 1970"
        else:
            return
        log.warning(
            '%s has time_unit="%s", so the time %.0f in %r %s. If the field counts from 1970, its '
            'unit is probably time_unit="%s".',
            *(self._about, self._unit, last, field, effect, likely),
        )
        self._unit = None

    def _check_dates(self, times: list[Any], field: str) -> None:
        """Warn if the first times of a field without a unit are dates that became numbers."""
        serial = [each for each in times if SERIAL_DATES[0] <= each < SERIAL_DATES[1]]
        digits = [e for e in times if e > 0 and not e % 1 and _DIGIT_DATE.fullmatch(str(int(e)))]
        if len(dates := max(serial, digits, key=len)) < 0.75 * len(times):
            return
        if dates is serial:
            day = datetime(1899, 12, 30) + timedelta(days=int(dates[0]))
            likely = f"the serial date of a spreadsheet such as Excel, for {day:%Y-%m-%d}"
        else:
            likely = "the digits of a date"
        log.warning(
            "%s counts the time %.15g in %r as seconds, but it looks like %s. Save or convert the "
            'field as dates, such as 2024-05-01 12:30:00. If it is seconds, give time_unit="s".',
            *(self._about, dates[0], field, likely),
        )
        self.saw_start = False


def _unit_of_dates(first: float, last: float, stated: int) -> str | None:
    """Return a unit, coarser than the stated one, in which these times are recent dates; or
    None."""
    for unit, count in PER_SECOND.items():
        if count < stated and FIRST_DATE * count <= first and last < LAST_DATE * count:
            return unit
    return None
