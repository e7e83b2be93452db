"""Finds the connector of a URL's scheme among the installed entry points."""

from __future__ import annotations

from functools import cache
from typing import Any

from activebroker.core.errors import InvalidOption, suggestion
from activebroker.io.sink import Sink
from activebroker.io.source import Source
from activebroker.io.url import Url

SOURCES, SINKS = "activebroker.sources", "activebroker.sinks"


def source_at(url: Url) -> Source:
    """The source of a URL, not opened. Raises InvalidOption."""
    source: Source = _class(SOURCES, url.scheme)(url)
    return source


def sink_at(url: Url) -> Sink:
    """The sink of a URL, not opened. Raises InvalidOption."""
    sink: Sink = _class(SINKS, url.scheme)(url)
    return sink


@cache
def _class(group: str, scheme: str) -> Any:
    from importlib.metadata import entry_points  # slow to import

    known = entry_points(group=group)
    if scheme not in known.names:
        what = "source" if group == SOURCES else "sink"
        raise InvalidOption(
            f"No {what} is installed for {scheme}://.{suggestion(scheme, sorted(known.names))}"
        )
    return known[scheme].load()
