"""What the driver knows of each step of a pipeline."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, NoReturn

import pyarrow as pa

from activebroker.core.errors import InvalidFilter
from activebroker.events import ANY, EventType
from activebroker.filters import Envelope, FilterSpec, KeyedFilter, analyse, key_fields, unpack
from activebroker.filters.aligned.runner import AlignedRunner
from activebroker.filters.event_time.operator import key_function_of
from activebroker.filters.shipping.partitioning import remembers
from activebroker.filters.shipping.projection import needed
from activebroker.node.execution.executor import python_runner
from activebroker.protocol.stage_spec import StageSpec
from activebroker.spark.dataframe.header import HeaderUse
from activebroker.spark.pipeline.buckets import Division
from activebroker.spark.pipeline.chain import Link
from activebroker.spark.pipeline.rows import names_of
from predicate_extract import TRUE, Predicate

log = logging.getLogger(__name__)
ON_A_FABRIC = 'run the pipeline on a fabric, with backfill="spark"'


@dataclass(frozen=True, slots=True)
class Step:
    """`reads` are the fields that it needs for itself; None for all. If it `passes_on` its input,
    it also needs those of the steps below. Rows for which `predicate` is false do not matter."""

    link: Link
    parent: str
    filter: object
    input: EventType
    output: EventType
    reads: frozenset[str] | None = None
    passes_on: bool = True
    predicate: Predicate = TRUE

    @classmethod
    def of(
        cls,
        name: str,
        parent: str,
        filter: object,
        types: tuple[EventType, EventType],
        envelope: Envelope,
        key: bytes,
        in_query: bool = False,
    ) -> Step:
        """Raises InvalidFilter for a step that cannot run on Spark."""
        input, output = types
        check_type(name, output)
        if envelope.shares:
            refuse(
                name, "its shared objects need a broker", f"Use a keyed filter, or {ON_A_FABRIC}"
            )
        if isinstance(filter, Mapping):
            has_state = envelope.stateful or envelope.alignment is not None
            division = _division(name, None, envelope, key) if has_state else None
            return cls(Link(name, envelope, key, division), parent, filter, input, output)
        spec = FilterSpec.of(filter)
        has_state = remembers(spec.cls, envelope, in_query)
        division = _division(name, spec, envelope, key) if has_state else None
        if division is not None and not (spec.operator or issubclass(spec.cls, KeyedFilter)):
            log.warning(
                "step %r may remember events, so one task gets all those of a supplier. If it does "
                "not, give it stateless=True",
                name,
            )
        found = analyse(spec, input, header=False)
        header = HeaderUse() if spec.operator else HeaderUse.of(spec, found)
        if header.reads & {"seq", "time", "datetime"}:
            log.warning(
                "step %r reads the header of its events. On Spark, event.seq only rises, and "
                "event.time is no time of publication: read a field of the content",
                name,
            )
        need = needed(spec, input, found=found, tables=envelope.tables)
        reads = None
        if need.projection is not None and not input.untyped:
            reads = frozenset(input.project(need.projection).schema.names)
        # Unwanted rows advance time. In a batch that is sorted by time, they change no result.
        predicate = TRUE if envelope.tracking and not spec.operator else found.predicate
        link = Link(name, envelope, key, division)
        return cls(link, parent, filter, input, output, reads, need.passes_on, predicate)

    def needs(self, below: tuple[str, ...]) -> tuple[str, ...]:
        """The columns of its input, given those that are needed of its output."""
        every = names_of(self.input)
        if self.reads is None or (self.passes_on and self.input != self.output):
            return every
        wanted = self.reads | {*below} if self.passes_on else self.reads
        return tuple(name for name in every if name in wanted) or every[:1]


def refuse(name: str, why: str, remedy: str) -> NoReturn:
    raise InvalidFilter(f"Step {name!r} cannot run on Spark: {why}. {remedy}.", channel=name)


def check_type(name: str, type: EventType) -> None:
    if type is ANY:
        refuse(name, "its events have no type", "Give its channel a class, or ab.Json")
    if not type.untyped and (odd := [each.name for each in type.schema if _has_time(each.type)]):
        refuse(name, f"the field {odd[0]!r} has a time of day", "Make it a timedelta or a string")


def _has_time(type: pa.DataType) -> bool:
    inner = (type.field(each).type for each in range(type.num_fields))
    return pa.types.is_time(type) or any(map(_has_time, inner))


def _division(name: str, spec: FilterSpec | None, envelope: Envelope, key: bytes) -> Division:
    operator = None if spec is None else spec.operator
    cls: Any = object if spec is None else spec.cls
    keys: tuple[str, ...] = ()
    if operator is not None and not key_function_of(operator, ""):
        keys = operator.key_fields("") or ()
    elif issubclass(cls, KeyedFilter):
        keys = key_fields(cls) or ()
    has_clock = issubclass(cls, KeyedFilter) and cls.moves_clock()
    if has_clock and getattr(cls, "time", None) is None:
        refuse(name, _PUBLICATION, 'Name the field with the time of an event, as in time = "at"')
    if envelope.alignment is None:
        # Which events are late depends on all earlier ones of their supplier.
        keys = () if has_clock else keys
        return Division(keys, envelope.shared, layout=repr((keys, envelope.shared)))
    runner = python_runner(unpack(envelope, key), envelope, StageSpec(1, name, "", envelope, ""))
    assert isinstance(runner, AlignedRunner)
    timing = runner.timing
    runner.close()
    if (time := timing.fields[""]) is None:
        refuse(name, _PUBLICATION, 'Name the field with the time of an event, as in time="at"')
    # Whether a jump is confirmed depends on the supplier's next event, whatever its key is.
    keys = keys if timing.watermark.max_jump is None else ()
    own = None if operator is None else (operator.layout(), operator._state_owners())
    layout = repr((keys, envelope.shared, time, timing.scale.kind, own))
    return Division(keys, envelope.shared, timing.scale, time, layout)


_PUBLICATION = "it uses the time of publication, which rows do not have"
