"""Applies a pipeline's function, or an earlier revision; see `Fabric.apply`."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from msgspec import structs

from activebroker.core.errors import (
    ActiveBrokerError,
    ApplyFailed,
    Cause,
    Closed,
    InvalidArgument,
    InvalidOption,
    Unreachable,
    check_text,
    suggestion,
)
from activebroker.core.timeouts import REQUEST_TIMEOUT
from activebroker.fabric import connectors
from activebroker.fabric.pipelines.changes import Changes, StepChange
from activebroker.fabric.pipelines.comparison import Comparison
from activebroker.fabric.pipelines.matching import name_steps
from activebroker.fabric.pipelines.recording import Recorded, Recording, RecordingFabric
from activebroker.fabric.session.membership import Membership
from activebroker.protocol.pipelines import PipelineInfo, Revision
from activebroker.protocol.requests import ApplyPipeline, ReadPipeline

if TYPE_CHECKING:
    from activebroker.fabric.fabric import Fabric

PHASES = 4  # of an apply, each of which may take its timeout


def apply(
    fabric: Fabric,
    pipeline: Callable[[Any], object],
    name: str | None,
    dry_run: bool,
    prune: bool,
    timeout: float,
) -> Changes:
    if not callable(pipeline):
        raise InvalidArgument(f"A pipeline is a function that takes a fabric; got {pipeline!r}.")
    name = getattr(pipeline, "__name__", "") if name is None else name
    if not name or name == "<lambda>":
        raise InvalidArgument("This pipeline's function has no name: give name=.")
    check_text(name, "name")
    membership, recorder = fabric._membership, RecordingFabric(fabric, name)
    pipeline(recorder)
    steps, tables = recorder.recording.steps, recorder.recording.tables
    named = [each.step.name for each in steps if each.step.named]
    info = _read(membership, name, timeout, named)
    before = info.last.steps if info.last else ()
    name_steps(name, steps, before, [each.name for each in before])
    if unknown := [
        e.step.name for e in steps if not e.step.named and e.step.name not in info.running
    ]:
        info = _read(membership, name, timeout, [*named, *unknown])
    changes, request = Comparison(membership, name, steps, info, timeout).result(list(tables))
    if dry_run:
        return changes
    _check_drops(changes, prune)
    changed = _with_inputs(fabric, recorder, lambda: _submit(membership, request, steps, changes))
    rows = (StepChange("changed", "table", each, "new rows") for each in changed)
    return replace(changes, steps=(*changes.steps, *rows))


def rollback(
    membership: Membership, name: str, to: int | None, dry_run: bool, prune: bool, timeout: float
) -> Changes:
    check_text(name, "name")
    if not (history := _read(membership, name, timeout).history):
        known = [each.pipeline for each in _read(membership, "", timeout).history]
        raise InvalidArgument(f"There is no pipeline {name!r}.{suggestion(name, known)}")
    numbers = [each.number for each in history]
    info = _read(membership, name, timeout, revision=numbers[-1] - 1 if to is None else to)
    if (earlier := info.asked) is None:
        wanted = "no earlier revision" if to is None else f"no revision {to!r}"
        raise InvalidArgument(
            f"Pipeline {name!r} has {wanted}; it has {numbers[0]} to {numbers[-1]}."
        )
    steps = _as_written(earlier)
    comparison = Comparison(membership, name, steps, info, timeout)
    changes, request = comparison.result(earlier.tables, f"back to {earlier.number}: ")
    if not dry_run:
        _check_drops(changes, prune)
        _submit(membership, request, steps, changes)
    return changes


def revisions(membership: Membership) -> list[dict[str, Any]]:
    """See `Fabric.pipelines`."""
    fields = "pipeline", "number", "time", "summary", "finished", "error"
    history = _read(membership, "", REQUEST_TIMEOUT).history
    return [{name: getattr(each, name) for name in fields} for each in history]


def _read(
    membership: Membership, name: str, timeout: float, steps: Sequence[str] = (), revision: int = 0
) -> PipelineInfo:
    if not (isinstance(timeout, int | float) and 0 < timeout < math.inf):
        raise InvalidOption(f"timeout is in seconds, above 0, not {timeout!r}.")
    reading = ReadPipeline(name, tuple(steps), revision)
    info: PipelineInfo = membership.request(reading, PHASES * timeout + REQUEST_TIMEOUT)
    return info


def _as_written(revision: Revision) -> list[Recorded]:
    """The steps of a revision, without those that stand in for removed ones."""
    skipped = {each.name: each.parents[0] for each in revision.steps if each.stands_in}
    return [
        Recorded(structs.replace(step, parents=tuple(skipped.get(e, e) for e in step.parents)))
        for step in revision.steps
        if not step.stands_in
    ]


def _check_drops(changes: Changes, prune: bool) -> None:
    if not prune and (dropping := [each for each in changes if each.drops]):
        raise ApplyFailed(
            f"Pipeline {changes.pipeline!r} stays as it was, since this would drop data:\n"
            + "".join(f"{each}\n" for each in dropping)
            + "To do that, give prune=True, or --prune.",
            cause=Cause.REFUSED,
            channel=dropping[0].name,
        )


def _with_inputs(
    fabric: Fabric, recorder: RecordingFabric, submit: Callable[[], None]
) -> list[str]:
    """Create the channels and tables that the steps read, and `submit`. Returns the tables that
    were there, and have got other rows since."""
    recording: Recording = recorder.recording
    for name, options in recording.roots.items():
        fabric.channel(name, **options)
    try:
        for table in recording.tables.values():
            table._join_pipeline(fabric._membership, None if recorder.is_alone else _broker(fabric))
        submit()
    except ApplyFailed as error:
        for table in recording.tables.values() if error.cause != Cause.PARTLY_DONE else ():
            with suppress(ActiveBrokerError):  # else it ends with its lease
                table._take_back()
        raise
    return [name for name, table in recording.tables.items() if table._settle()]


def _broker(fabric: Fabric) -> str:
    return min(str(each["name"]) for each in fabric.status()["members"] if each["broker"])


def _submit(
    membership: Membership,
    request: ApplyPipeline | None,
    steps: Sequence[Recorded],
    changes: Changes,
) -> None:
    own = [each for each in steps if each.step.connector is not None]
    for each in own:
        if each.connector is not None and each.step.connector is not None:
            connectors.provide(membership, each.step.connector, each.connector)
    if request is not None:
        try:
            membership.request(request, PHASES * request.patience + REQUEST_TIMEOUT)
        except ActiveBrokerError as error:
            if (
                error.cause == Cause.PARTLY_DONE
                or isinstance(error, Unreachable | Closed)
                or error.cause == Cause.NO_ANSWER
            ):
                raise
            text = f"Pipeline {changes.pipeline!r} stays as it was. {error}"
            raise ApplyFailed(text, cause=error.cause or Cause.REFUSED, **error.details) from error
    new = {each.name for each in changes if each.action != "removed"}
    for step in (each.step for each in own):
        if failure := connectors.adopt(membership, step, waits=step.name in new):
            raise ApplyFailed(
                f"Revision {changes.revision} of pipeline {changes.pipeline!r} is in force, but "
                f"its {step.kind} {step.name!r} has failed: {failure} Correct that, or roll back.",
                cause=Cause.PARTLY_DONE,
                channel=step.name,
            )
