"""What an apply changes, as its user sees that."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal

from activebroker.core.errors import shortened

Action = Literal["added", "changed", "moved", "replaced", "removed"]
_SIGNS = {"added": "+", "changed": "~", "moved": ">", "replaced": "!", "removed": "-"}


@dataclass(frozen=True, slots=True)
class StepChange:
    """One change of a step. `kind` is "filter", "table", "log", "sink" or "source".

    `predicates` are those before and after, each None if there is no filter. `drops` says what is
    lost by the change, if anything.
    """

    action: Action
    kind: str
    name: str
    detail: str = ""
    predicates: tuple[str | None, str | None] = (None, None)
    drops: str = ""

    def __str__(self) -> str:
        before, after = (each and shortened(each, 200) for each in self.predicates)
        lines = [f"{_SIGNS[self.action]} {self.kind} {self.name}: {self.detail or self.action}"]
        if after is not None and before != after and (before or after != "TRUE"):
            lines.append(f"    predicate: {f'{before}  ->  ' if before else ''}{after}")
        return "\n".join(
            [*lines, *[f"    drops {self.drops}, which needs --prune"] * bool(self.drops)]
        )


@dataclass(frozen=True, slots=True)
class Changes:
    """The result of `Fabric.apply`: true if something changes, and printable as a diff.

    `revision` is the pipeline's number after the call, or would be without `dry_run`. Iterating
    gives the `steps`.
    """

    pipeline: str
    revision: int
    steps: tuple[StepChange, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.steps)

    def __iter__(self) -> Iterator[StepChange]:
        return iter(self.steps)

    @property
    def summary(self) -> str:
        """How many steps have each kind of change."""
        counts = Counter[str](each.action for each in self.steps)
        return ", ".join(f"{counts[e]} {e}" for e in _SIGNS if e in counts) or "no changes"

    def __str__(self) -> str:
        head = f"Pipeline {self.pipeline}, revision {self.revision}: {self.summary}."
        return "\n".join([head, *map(str, self.steps)])
