"""Filters as functions of SQL."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from typing import TYPE_CHECKING, Literal

import pyarrow as pa

from activebroker.core.errors import InvalidFilter
from activebroker.events import EventType
from activebroker.filters import FilterSpec, analyse, pack
from activebroker.filters.shipping.partitioning import remembers
from activebroker.spark.dataframe.broadcast import broadcast_tables, with_tables
from activebroker.spark.dataframe.frame import check_columns
from activebroker.spark.dataframe.header import HeaderUse
from activebroker.spark.dataframe.streams import KEY, Task, alone, skips
from activebroker.spark.jobs.executors import check
from activebroker.spark.jvm.gateway import find
from activebroker.spark.jvm.session import require_extra
from activebroker.spark.jvm.versions import Columns, boolean_udf

if TYPE_CHECKING:
    from pyspark.sql.udf import UserDefinedFunction

log = logging.getLogger(__name__)


def udf(
    filter: object, event_type: type, *, on_error: Literal["raise", "skip"] = "raise"
) -> UserDefinedFunction:
    """A filter as a function that tells for each row whether the filter forwards it.

    Its arguments are the fields of `event_type` that the filter reads, in their order there; all
    of them, if its code does not show which. Its attribute `fields` names them.
    `spark.udf.register("late", udf(Late, Flight))` makes it a function of SQL:
    `SELECT * FROM flights WHERE late(dep_delay, origin)`. Where the predicate should reach the
    source of the rows, use `apply`.

    Raises InvalidFilter for a filter that is stateful or forwards new events: SQL evaluates a
    condition on rows in any order. Raises EventTypeError and UnknownField; SparkUnavailable, if the
    active session has executors on which filters cannot run.
    """
    require_extra()

    spec = FilterSpec.of(filter)
    type = spec.input_type(EventType.of(event_type))
    check_columns(type)
    extraction = analyse(spec, type, header=False)
    envelope = pack(spec, type, extraction, key=KEY)
    if remembers(spec.cls, envelope) or spec.output is not None or not extraction.as_it_is:
        raise InvalidFilter(
            f"Filter {spec.name} may remember events, or forward others than it is given: it is no "
            "condition on single rows. Use apply, with order_by= and supplier=; or, if it "
            "remembers nothing that matters, give it `stateless = True`."
        )
    header = HeaderUse.of(spec, extraction)
    if "seq" in header.reads and not spec.cls.stateless:
        log.warning(
            "filter %s reads event.seq, and rows in SQL have no order; use apply, with order_by= "
            "and supplier=",
            spec.name,
        )
    header.warn(spec.name, has_supplier=False)
    if (active := find()) is not None:
        check(active)
    every = tuple(type.schema.names)
    names = every if envelope.reads is None else envelope.reads or every[:1]
    required = tuple(
        (each.name,) for each in type.schema if each.name in names and not each.nullable
    )
    task = Task(envelope, names, required, skip=skips(on_error), lost=None)
    decide = with_tables(broadcast_tables(spec, envelope, active), task.mask)

    name = spec.name  # spec itself must not travel: it is of modules that executors lack

    def columns(batches: Columns) -> Columns:
        for given in batches:
            if len(given) != len(names):
                wanted = f"{name}({', '.join(names)})"
                raise alone(InvalidFilter(f"{wanted} was called with {len(given)} arguments."))
            yield (pa.nulls(len(given[0]), pa.string()), *given)

    def mask(batches: Columns) -> Iterator[pa.Array]:
        return decide(columns(batches))

    function = boolean_udf(name, mask)
    function.fields = names
    return function
