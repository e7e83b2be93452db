"""Arithmetic on the times of a keyed filter, which are datetimes or numbers."""

import math
from datetime import datetime, timedelta
from typing import Any


def shifted(time: Any, span: Any) -> Any:
    """`time + span`, or the end of its range where the sum is beyond that."""
    try:
        return time + span
    except OverflowError:
        if not isinstance(time, datetime):
            return -math.inf  # an int far below all floats; those far above are no times
        return (datetime.min if span < timedelta(0) else datetime.max).replace(tzinfo=time.tzinfo)


def earliest(like: Any) -> Any:
    """The time before all others of this kind."""
    return shifted(like, timedelta.min if isinstance(like, datetime) else -math.inf)
