"""Events, event types, and batches of events as Arrow columns."""

from activebroker.events.batch import Batch, Reading, Unreadable, concat, in_order
from activebroker.events.builder import build_batch, encode, json_batch
from activebroker.events.columns.annotations import Precision, Shape, Zone
from activebroker.events.columns.json_text import Json
from activebroker.events.columns.kinds import Misfit, Origin, sketch
from activebroker.events.columns.piecewise import piecewise
from activebroker.events.event import Event
from activebroker.events.schemas import type_of
from activebroker.events.tables import from_table
from activebroker.events.types import ANY, JSON, EventType
from activebroker.events.wire import (
    TypeDescription,
    TypeRegistry,
    describe,
    differences,
    dump,
    load,
    projection_of,
    schema_of,
)

__all__ = [
    "ANY",
    "JSON",
    "Batch",
    "Event",
    "EventType",
    "Json",
    "Misfit",
    "Origin",
    "Precision",
    "Reading",
    "Shape",
    "TypeDescription",
    "TypeRegistry",
    "Unreadable",
    "Zone",
    "build_batch",
    "concat",
    "describe",
    "differences",
    "dump",
    "encode",
    "from_table",
    "in_order",
    "json_batch",
    "load",
    "piecewise",
    "projection_of",
    "schema_of",
    "sketch",
    "type_of",
]
