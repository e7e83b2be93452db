"""Chooses the runner for a part of a partitioned filter."""

from __future__ import annotations

from activebroker.filters.keyed import KeyedFilter
from activebroker.filters.partitioned.aligned_partitioner import OperatorPartitioner
from activebroker.filters.partitioned.key_group import KeyGroup, RowGroup
from activebroker.filters.partitioned.merger import Merger
from activebroker.filters.partitioned.operator_group import OperatorGroup
from activebroker.filters.partitioned.part import MERGER, PARTITIONER, Part, PartRunner
from activebroker.filters.partitioned.partitioner import Partitioner
from activebroker.filters.runners.runner import FilterRunner
from activebroker.filters.shipping.payload import Payload
from activebroker.filters.shipping.signed_envelope import Envelope


def part_runner(payload: Payload, envelope: Envelope, part: Part) -> FilterRunner:
    runner: PartRunner | OperatorPartitioner
    if envelope.alignment is not None and part.role == PARTITIONER:
        runner = OperatorPartitioner(payload, envelope, part.whole)
    else:
        group: type[PartRunner] = KeyGroup if issubclass(payload.cls, KeyedFilter) else RowGroup
        kinds: dict[str, type[PartRunner]] = {PARTITIONER: Partitioner, MERGER: Merger}
        kind = kinds.get(part.role, group if envelope.alignment is None else OperatorGroup)
        runner = kind.of(payload, envelope, part.whole)
    runner.part = part
    return runner
