"""Parses a column of ISO 8601 strings, in the common forms that Arrow and Python read alike."""

from __future__ import annotations

from contextlib import suppress

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

# Nanoseconds in 64 bits cover these years.
_LOCAL = r"^(?:19|2[01])\d\d-\d\d-\d\d[T ](?:[01]\d|2[0-3]):[0-5]\d:[0-5]\d(?:\.\d{1,9})?"
_FORMS = (_LOCAL + r"(?:Z|[+-][01]\d:?[0-5]\d)$", "UTC"), (_LOCAL + "$", None)


def iso_seconds(strings: pa.Array) -> npt.NDArray[np.float64]:
    """The seconds since 1970 of each string, truncated to microseconds; NaN where Python has to
    decide. A time without an offset is in UTC."""
    seconds = np.full(len(strings), np.nan)
    for pattern, zone in _FORMS:
        fits = pc.match_substring_regex(strings, pattern).fill_null(False)
        own = strings if fits.true_count == len(strings) else strings.filter(fits)
        with suppress(pa.ArrowInvalid):  # a day that the calendar lacks
            nanoseconds = own.cast(pa.timestamp("ns", zone)).view(pa.int64()).to_numpy()
            seconds[fits.to_numpy(zero_copy_only=False)] = nanoseconds // 1000 / 1e6
        if len(own) + strings.null_count == len(strings):
            break
    return seconds
