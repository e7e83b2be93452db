"""Runs a filter of `Json` that only selects by its predicate, on columns."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import numpy as np

from activebroker.events import JSON, Batch, EventType
from activebroker.filters.json_masks import json_mask, json_paths
from activebroker.filters.runners.results import RunResult
from activebroker.filters.shipping.signed_envelope import Envelope
from predicate_extract import Predicate, PredicateFormatError


@dataclass(frozen=True)
class JsonSelector:
    predicate: Predicate
    stops: bool  # at the first error

    @classmethod
    def of(cls, envelope: Envelope, input: EventType) -> JsonSelector | None:
        """None if the filter's code has to see each event."""
        if input is JSON and envelope.decided and envelope.only_looks and not envelope.stateful:
            with suppress(PredicateFormatError):  # as of a later release
                if json_paths(predicate := Predicate.from_json(envelope.predicate)):
                    return cls(predicate, envelope.on_error == "stop")
        return None

    def run(
        self, batch: Batch, result: RunResult, code: Callable[[Batch, RunResult], None]
    ) -> None:
        """Give to the filter's `code` only the rows for which the predicate raises."""
        found = json_mask(batch, self.predicate)
        # The rows of a flat_map above have one number, which does not tell them apart.
        if found is None or (found.raised is not None and (self.stops or not _rises(batch))):
            code(batch, result)
            return
        kept = found.true
        if found.raised is not None:
            code(batch.filter(found.raised), rest := RunResult())
            for each in rest.batches:
                kept[batch.seqs.searchsorted(each.seqs)] = True
            rest.output.clear()
            result.extend(rest)
        if kept.any():
            result.forward(batch.filter(kept))


def _rises(batch: Batch) -> bool:
    return bool((np.diff(batch.seqs) > 0).all())
