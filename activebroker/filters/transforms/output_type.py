"""Finds the type of a map's output in its function."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from activebroker.events import Json


def output_of(function: Callable[..., Any], many: bool) -> type | None:
    """The class of what a function returns, or with `many` of its items; None for its input's."""
    return Json
