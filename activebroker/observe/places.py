"""Where the steps of pipelines run and why, for the terminal."""

from __future__ import annotations

from collections.abc import Sequence

from rich.console import Group, RenderableType

from activebroker.observe.cells import plain, table
from activebroker.observe.report import Channel
from derivation.placer import rate_text


def automatic_steps(channels: Sequence[Channel]) -> list[Channel]:
    """Return the steps that `Auto` places, those that save most first."""
    return sorted((e for e in channels if e.placed and not e.closed), key=lambda e: -e.saves)


def automatic_title(channels: Sequence[Channel]) -> str:
    """Return a heading with the bytes that `Auto` saves in all."""
    saves = sum(each.saves for each in automatic_steps(channels))
    return "Placed automatically" + f", which saves {rate_text(saves)}" * bool(saves)


def pipeline_places(pipeline: str, steps: Sequence[Channel], advice: str) -> RenderableType:
    """Return a row for each step of a pipeline, and the placement that would save much."""
    rows = [(e.name, e.at, e.placed or e.instead or "The pipeline has it there.") for e in steps]
    saves = sum(each.saves for each in steps)
    heading = f"Pipeline {pipeline}" + f": Auto saves {rate_text(saves)}" * bool(saves)
    shown = table("", ("step", "runs at", "why"), rows)
    return Group(plain(heading, "bold"), shown, *[plain(advice, "yellow")] * bool(advice))
