"""The tables of a filter on a DataFrame: a broadcast of their present rows."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from activebroker.filters import Envelope, FilterSpec
from activebroker.filters.tables.binding import Lookups
from activebroker.filters.tables.table import present_pins
from activebroker.spark.jvm.gateway import is_remote

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

T = TypeVar("T")


def broadcast_tables(spec: FilterSpec, envelope: Envelope, session: SparkSession | None) -> Any:
    """Without a SparkContext, the rows travel with the function."""
    if not envelope.tables:
        return None
    pins = present_pins(spec.code)
    return pins if session is None or is_remote(session) else session.sparkContext.broadcast(pins)


def with_tables(tables: Any, run: Callable[..., Iterator[T]]) -> Callable[..., Iterator[T]]:
    """`run`, during which filters can read what `broadcast_tables` has returned."""
    return run if tables is None else partial(_bound, tables, run)


def _bound(tables: Any, run: Callable[..., Iterator[T]], *args: Any) -> Iterator[T]:
    lookups = Lookups()
    lookups.advance(tables if isinstance(tables, dict) else tables.value)
    results = lookups.during(run, *args)
    # For each step alone, since one worker may run several filters in turns.
    while (result := lookups.during(next, results, None)) is not None:
        yield result
