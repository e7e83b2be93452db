"""Sources and sinks: the interface for connectors, and the built-in ones."""

from activebroker.io.connector import Connector, Context, Guarantee
from activebroker.io.sink import Refused, Sink
from activebroker.io.source import Position, Records, Source
from activebroker.io.url import Url

__all__ = [
    "Connector",
    "Context",
    "Guarantee",
    "Position",
    "Records",
    "Refused",
    "Sink",
    "Source",
    "Url",
]
