"""The events of a channel that `derive_each` makes: a content, and the filters that forwarded
it."""

from __future__ import annotations

from dataclasses import dataclass, make_dataclass
from functools import lru_cache
from itertools import pairwise
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from activebroker.core.generics import Erased, T_co, erase
from activebroker.events.batch import Batch
from activebroker.events.columns.untyped import pickled
from activebroker.events.types import ANY, JSON, EventType, remember, typed


@dataclass(frozen=True, eq=False)
class Match(Erased[T_co]):
    """The content of an event on a channel from `derive_each`.

    `content` is the original content. `names` lists the filters that forwarded it, in the order in
    which they were given.
    """

    content: T_co
    names: list[str]

    __class_getitem__ = classmethod(erase)  # type: ignore[var-annotated]

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Match):
            return NotImplemented
        return self.names == other.names and bool(self.content == other.content)

    def __reduce__(self) -> tuple[Any, ...]:
        return Match, (self.content, self.names)


def match_type(of: EventType) -> EventType:
    """The event type of the matches of events of a type. Typed ones stay columns."""
    return ANY if of is ANY else _match_type(of.cls)


@lru_cache(maxsize=256)
def _match_type(cls: type) -> EventType:
    fields = [("content", cls), ("names", list[str])]
    made = make_dataclass("Match", fields, bases=(Match,), frozen=True, eq=False)
    made.__module__ = "types"  # from Python 3.12 on it would be this one, which may be renamed
    return remember(typed(made, None))


def matches_of(batch: Batch, names: pa.Array, offsets: npt.NDArray[np.int64]) -> Batch:
    """The events of a batch as matches. Row `i` has the names from `offsets[i]` to the next
    offset."""
    type = match_type(batch.type)
    own = batch.columns.columns[2:]
    if type is ANY:
        all_names = names.to_pylist()
        its = (all_names[first:end] for first, end in pairwise(offsets.tolist()))
        content = type.codec.encode(list(map(Match, pickled(own), its)))
    else:
        bounds, listed = pa.array(offsets, pa.int32()), type.schema.field("names").type
        fields = batch.columns.select(range(2, batch.columns.num_columns))
        content = [
            own[0].cast(pa.string()) if batch.type.whole is JSON else fields.to_struct_array(),
            pa.ListArray.from_arrays(bounds, names, type=listed),
        ]
    return batch.with_content(type, content)
