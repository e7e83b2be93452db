"""Applies a pipeline's function, or an earlier revision; see `Fabric.apply`."""

import math
import secrets
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec
from msgspec import structs

from activebroker.core.errors import (
    ActiveBrokerError,
    ApplyFailed,
    Cause,
    Closed,
    DataUnavailable,
    InvalidArgument,
    InvalidOption,
    UnknownChannel,
    Unreachable,
    check_text,
    suggestion,
)
from activebroker.core.escaping import encodable
from activebroker.core.timeouts import CHANGE_TIMEOUT, REQUEST_TIMEOUT
from activebroker.fabric import connectors
from activebroker.fabric.actor_place import with_actors
from activebroker.fabric.backfill import Home
from activebroker.fabric.filter_handle import move_filter
from activebroker.fabric.pipelines import automatic
from activebroker.fabric.pipelines.adoption import Adoption
from activebroker.fabric.pipelines.authorship import author, commit_of
from activebroker.fabric.pipelines.changes import Changes, StepChange
from activebroker.fabric.pipelines.comparison import Comparison
from activebroker.fabric.pipelines.corrections import correct_sinks, stuck_sinks
from activebroker.fabric.pipelines.division import as_written, continuing, divide
from activebroker.fabric.pipelines.halves import together
from activebroker.fabric.pipelines.kept_layout import in_present_layout
from activebroker.fabric.pipelines.loops import check_no_loops
from activebroker.fabric.pipelines.matching import name_steps
from activebroker.fabric.pipelines.migrations import MigrationHistory, check_migrations
from activebroker.fabric.pipelines.places import check_places, is_away
from activebroker.fabric.pipelines.predecessors import whole_name
from activebroker.fabric.pipelines.recording import Recorded, RecordingFabric, Target
from activebroker.fabric.pipelines.sibling_obstacles import with_pure_siblings
from activebroker.fabric.pipelines.tables import limit_of
from activebroker.fabric.requests.migration import migrate_ahead
from activebroker.fabric.session.membership import Membership
from activebroker.io.url import FILE
from activebroker.pickling.origins import claim
from activebroker.protocol.pipelines import BACK_TO, PipelineInfo, Revision, Step
from activebroker.protocol.placement import ReadPlacement
from activebroker.protocol.pools import AwaitPool
from activebroker.protocol.requests import ApplyPipeline, ReadPipeline, StartReplay
from activebroker.protocol.specs import of_shard
from activebroker.shipping.upgrades.next_version import Migrate

PHASES = 5  # of an apply, with the wait for its turn; each may take its timeout
LONGEST_MESSAGE = 10_000


def apply(
    fabric: Target,
    pipeline: Callable[[Any], object],
    name: str | None,
    dry_run: bool,
    prune: bool,
    timeout: float | None,
    shadow: float | None = None,
    backfill: object = None,
    at: object = None,
    groups: int | None = None,
    migrate: Mapping[str, Migrate] | None = None,
    message: str = "",
) -> Changes:
    if shadow is not None and not (isinstance(shadow, int | float) and 0 < shadow < math.inf):
        raise InvalidOption(f"shadow is in seconds, above 0, not {shadow!r}.")
    recorder = record(fabric, pipeline, name)
    recorder._set_place(at, groups)
    recorder.recording.message = _checked(message)
    if migrate is not None:
        check_migrations(migrate, recorder.recording.steps)
        recorder.recording.migrations = migrate
    if (backfill := backfill or recorder.recording.backfill) is None or dry_run or shadow:
        changes = carry_out(fabric, recorder, dry_run, prune, timeout, shadow)
        if not (dry_run or shadow):  # the process of an earlier backfill may have died
            _start_replays(fabric._membership, recorder.recording.steps)
        return changes
    return _with_backfill(fabric, recorder, backfill, prune, timeout)


def _migrations(
    membership: Membership, name: str, given: Mapping[str, Migrate], info: PipelineInfo, wait: float
) -> MigrationHistory:
    return MigrationHistory(
        given, info, lambda each: _read(membership, name, wait, revision=each).asked
    )


def _with_backfill(
    fabric: Target, recorder: RecordingFabric, place: object, prune: bool, timeout: float | None
) -> Changes:
    steps, membership = recorder.recording.steps, fabric._membership
    if not any(each.step.since and each.step.kind == "filter" for each in steps):
        raise InvalidArgument("A backfill reads a log: give a filter of the pipeline since=.")
    for each in steps:
        since = {name: structs.replace(at, holds=True) for name, at in each.step.since.items()}
        each.step = structs.replace(each.step, since=since)
    with membership.backfills.begin(place, partial(move_filter, membership)) as backfill:
        changes = carry_out(fabric, recorder, prune=prune, timeout=timeout)
        homes: dict[str, Home | None] = {}
        filters = [each.step for each in steps if each.step.kind == "filter"]
        for step in filters:
            if step.since or homes.keys() & {*step.parents}:
                homes[step.name] = list(step.partitioning.brokers) if step.partitioning else None
        try:
            backfill.add(homes, [step.name for step in filters if step.since])
        except ActiveBrokerError as error:
            raise ApplyFailed(
                f"Revision {changes.revision} of pipeline {changes.pipeline!r} is in force, but "
                f"reads its logs without Spark: {error}",
                cause=Cause.PARTLY_DONE,
            ) from error
        finally:
            _start_replays(membership, steps)
    return changes


def _start_replays(membership: Membership, steps: Sequence[Recorded]) -> None:
    if any(each.step.since for each in steps):
        for step in (each.step for each in steps if each.step.kind in ("sink", "log", "table")):
            with suppress(UnknownChannel):  # shards, which have no backfill
                membership.request(StartReplay(step.parents[0]))


def record(
    fabric: Target,
    pipeline: Callable[[Any], object],
    name: str | None,
    placeless: bool = False,
    cls: type[RecordingFabric] = RecordingFabric,
) -> RecordingFabric:
    if not callable(pipeline):
        raise InvalidArgument(f"A pipeline is a function that takes a fabric; got {pipeline!r}.")
    name = getattr(pipeline, "__name__", "") if name is None else name
    if not name or name == "<lambda>":
        raise InvalidArgument("This pipeline's function has no name: give name=.")
    check_text(name, "name")
    claim(pipeline, is_ours_to_run=True)
    pipeline(recorder := cls(fabric, name, placeless))
    recorder.recording.function = pipeline
    check_no_loops(recorder.recording.steps)
    return recorder


def carry_out(
    fabric: Target,
    recorder: RecordingFabric,
    dry_run: bool = False,
    prune: bool = False,
    timeout: float | None = None,
    shadow: float | None = None,
) -> Changes:
    membership, name = fabric._membership, recorder.recording.pipeline
    steps, tables = recorder.recording.steps, recorder.recording.tables
    key, is_alone = membership.signing_key, recorder.is_alone
    table_steps = [step for table in tables.values() for step in table._steps(key, is_alone)]
    mode = recorder.auto_mode()
    automatic.split_windows(steps, recorder._last, bool(mode))
    info = _match(membership, name, steps, table_steps, patience := _patience(timeout))
    stuck = correct_sinks(membership, steps, info)
    _keep_division_of_keys(steps, info, key)
    automatic.keep_splits(steps, info, bool(mode))
    before = info.last.place if info.last else None
    place = continuing(recorder.recording.place, before) or before
    automatic.undivided(steps if mode else (), place, info)
    division = divide(steps, place, info, key)
    running = {name: each.step for name, each in info.running.items()}
    steps = with_pure_siblings(division.steps, running, key)
    automatic.laid_out(steps)
    holds = any(at.holds for each in steps for at in each.step.since.values())
    if holds and (place is not None or any(each.step.shard for each in steps)):
        raise InvalidOption(
            "A pipeline at several places takes no backfill. Apply it without at= and with the "
            "backfill, and divide it when that has ended."
        )
    if unread := [each.step.name for each in steps if each.step.shard or each.step.gathers]:
        info = _read(membership, name, patience, [*info.running, *unread])
    comparison = Comparison(
        *(membership, name, steps, info, patience, prune, place),
        heirs=division.heirs,
        migrations=recorder.recording.migrations,
        auto=mode,
        stuck=stuck,
    )
    changes, request = comparison.result(list(tables), table_steps)
    changes = _with_places(membership, changes, request, info)
    migrations = _migrations(membership, name, recorder.recording.migrations, info, patience)
    request = migrations.checked(changes, comparison.migrated, request)
    migrations.warn_of_missed(comparison.migrated, stacklevel=5)
    if shadow is not None:
        from activebroker.fabric.pipelines.shadow import shadow as try_out

        if changes and any(each.step.shard and each.packed for each in steps):
            text = f"Pipeline {name!r} has filters in shards, which shadow= cannot copy: try it on "
            raise ApplyFailed(f"{text}a fabric where it runs undivided.", cause=Cause.REFUSED)
        found = try_out(fabric, recorder.recording, info, changes, request, shadow)
        return replace(changes, shadow=found)
    if dry_run:
        changes = _with_placement(membership, changes, info)
        there = (e for e in tables if e in info.running and not info.running[e].dormant)
        return _with_rows(changes, [e for e in there if tables[e]._has_new_rows(membership)])
    if changes and not (steps or prune):
        raise ApplyFailed(
            f"The function of pipeline {name!r} declares no step. To remove all its steps, give "
            "prune=True, or --prune.",
            cause=Cause.REFUSED,
        )
    _check_drops(changes)
    with _inputs(fabric, recorder, info):
        request = _migrated_ahead(membership, request, timeout)
        recording = recorder.recording
        request = request and _signed(request, recording.message, commit_of(recording.function))
        _submit(membership, request, [*steps, *map(Recorded, table_steps)], changes, info)
    with _in_force(changes, "a step is not on Spark"):
        for each in steps:
            if each.wanted is not None and each.on_spark:
                move_filter(membership, each.step.name, each.wanted.at, patience)
    with _in_force(changes, "a table lacks its new rows"):
        return _with_rows(changes, [name for name, table in tables.items() if table._settle()])


def _keep_division_of_keys(steps: Sequence[Recorded], info: PipelineInfo, key: bytes) -> None:
    """Let the steps that run with states for each supplier continue with those, unless their
    classes set `shared`."""
    running = {whole_name(each.step): each.step.envelope for each in info.running.values()}
    running |= {whole_name(e.step): e.step.envelope for e in info.running.values() if e.step.shard}
    for each in (each for each in steps if each.packed and len(each.inputs) == 1):
        old, new = running.get(each.step.name), each.step.envelope
        if old is None or new is None or not new.shared or each.step.partial:
            continue
        is_keyed = new.several or (new.findings and new.findings.key)
        if old.keeps_state and (
            old.has_keys_apart if is_keyed else not (old.shared or new.alignment)
        ):
            each.keep_keys_apart(key)


def _with_placement(membership: Membership, changes: Changes, info: PipelineInfo) -> Changes:
    """The changes, with where the pipeline runs now. A fabric of the last release cannot say."""
    with suppress(ActiveBrokerError):
        for report in membership.request(ReadPlacement(changes.pipeline)) if info.last else ():
            return replace(changes, placement=report)
    return changes


def _patience(timeout: float | None) -> float:
    return CHANGE_TIMEOUT if timeout is None else timeout


def _migrated_ahead(
    membership: Membership, request: ApplyPipeline | None, timeout: float | None
) -> ApplyPipeline | None:
    """The request, once the filters are ready for it. Raises ApplyFailed."""
    if request is None:
        return None
    try:
        more = migrate_ahead(membership, request.upgrades, timeout)
    except ActiveBrokerError as error:
        raise _unchanged(request.revision.pipeline, error) from error
    return structs.replace(request, patience=request.patience + more)


def _match(
    membership: Membership,
    name: str,
    steps: Sequence[Recorded],
    table_steps: Sequence[Step],
    timeout: float,
) -> PipelineInfo:
    """Name the steps, and return what the fabric has of them."""
    read, tables = partial(_read, membership, name, timeout), [each.name for each in table_steps]
    info = read([*tables, *(each.step.name for each in steps if each.step.named)])
    before = together(as_written(info.last.steps if info.last else ()))
    name_steps(name, steps, before, [each.name for each in before])
    known = {each.name for each in as_written(e.step for e in info.running.values())}
    new = (each.step for each in steps if each.step.name not in {*known, *info.running})
    if any(step.connector or not step.named for step in new):
        Adoption(membership, steps, info, lambda names: read(names).running).rename_steps()
        info = read([*tables, *(each.step.name for each in steps)])
    return info


def _with_rows(changes: Changes, changed: Sequence[str]) -> Changes:
    rows = (StepChange("changed", "table", each, "new rows") for each in changed)
    return replace(changes, steps=(*changes.steps, *rows))


def rollback(
    membership: Membership,
    name: str,
    to: int | None,
    dry_run: bool,
    prune: bool,
    timeout: float | None,
    migrate: Mapping[str, Migrate] | None = None,
    message: str = "",
) -> Changes:
    check_text(name, "name")
    message = _checked(message)
    if not (history := _read(membership, name, patience := _patience(timeout)).history):
        known = sorted({each.pipeline for each in _read(membership, "", patience).history})
        raise InvalidArgument(f"There is no pipeline {name!r}.{suggestion(name, known)}")
    numbers = [each.number for each in history]
    info = _read(membership, name, patience, revision=_previous(history) if to is None else to)
    if (earlier := info.asked) is None:
        wanted = "no earlier revision that has worked" if to is None else f"no revision {to!r}"
        raise InvalidArgument(f"Pipeline {name!r} has {wanted}; it has {numbers}.")
    steps, ids = _without_stand_ins(earlier), defaultdict[str, str](lambda: secrets.token_hex(8))
    for each in steps:
        each.step = _returning(each.step, info, ids[whole_name(each.step)], earlier.has_worked)
    place, mode = earlier.place, earlier.auto
    if info.last and (kept := in_present_layout(steps, info, membership.signing_key)):
        steps, place = kept, info.last.place
    check_migrations(migrate := {} if migrate is None else migrate, steps)
    comparison = Comparison(
        *(membership, name, steps, info, patience, prune, place),
        migrations=migrate,
        auto=mode,
        stuck=correct_sinks(membership, steps, info),
    )
    fed = {e.parents for e in earlier.table_steps if e.kind == "table" and e.name in info.running}
    table_steps = [each for each in earlier.table_steps if each.parents in fed]
    changes, request = comparison.result(
        earlier.tables, table_steps, f"{BACK_TO}{earlier.number}: "
    )
    changes = _with_places(membership, changes, request, info)
    migrations = _migrations(membership, name, migrate, info, patience)
    request = migrations.checked(changes, comparison.migrated, request)
    migrations.warn_of_missed(comparison.migrated, stacklevel=4)
    migrations.warn_of_rollback(earlier, request)
    if not dry_run:
        _check_drops(changes)
        request = _migrated_ahead(membership, request, timeout)
        request = request and _signed(request, message, earlier.commit)
        _submit(membership, request, [*steps, *map(Recorded, table_steps)], changes, info)
    return changes


def _checked(message: object) -> str:
    if not isinstance(message, str) or len(message) > LONGEST_MESSAGE:
        raise InvalidOption(f"message is a string of at most {LONGEST_MESSAGE:,} characters.")
    return encodable(message)


def _signed(request: ApplyPipeline, message: str, commit: str) -> ApplyPipeline:
    about = {"author": encodable(author()), "commit": commit, "message": message}
    return structs.replace(request, revision=structs.replace(request.revision, **about))


def _previous(history: Sequence[Revision]) -> int:
    """The last revision that has worked before the present code was first applied, and that no
    rollback has withdrawn; 0 if there is none."""
    restored = {each.number: each.restores for each in history if each.has_worked}
    first = history[-1].number
    while restored.get(first):
        first = restored[first]
    withdrawn = {each.number - 1 for each in history[:-1] if each.restores}
    return max((e for e in restored if e < first and e not in withdrawn), default=0)


def revisions(membership: Membership) -> list[dict[str, Any]]:
    """See `Fabric.pipelines`."""
    fields = "pipeline", "number", "time", "summary", "finished", "error"
    more = "author", "commit", "message"
    history = _read(membership, "", REQUEST_TIMEOUT).history
    return [
        {name: getattr(each, name) for name in (*fields, *more)} | {"changes": [*each.changes]}
        for each in history
    ]


def _read(
    membership: Membership, name: str, timeout: float, steps: Sequence[str] = (), revision: int = 0
) -> PipelineInfo:
    if not (isinstance(timeout, int | float) and 0 < timeout < math.inf):
        raise InvalidOption(f"timeout is in seconds, above 0, not {timeout!r}.")
    reading = ReadPipeline(name, tuple(steps), revision)
    with _preparing(name):
        info: PipelineInfo = membership.request(reading, PHASES * timeout + REQUEST_TIMEOUT)
    return info


@contextmanager
def _preparing(pipeline: str) -> Iterator[None]:
    """A request that is not stored says that its change is made, which the revision is not."""
    try:
        yield
    except DataUnavailable as error:
        if error.cause != Cause.NO_MAJORITY:
            raise
        why = (
            "No majority of the fabric's data directories can be written; `activebroker status` "
            "says why. Repeat the call when they work."
        )
        unstored = DataUnavailable(why, cause=error.cause)
        raise (_unchanged(pipeline, unstored) if pipeline else unstored) from None


def _unchanged(pipeline: str, error: ActiveBrokerError, hint: str = "") -> ApplyFailed:
    text = f"Pipeline {pipeline!r} stays as it was. {error}{hint}"
    return ApplyFailed(text, cause=error.cause or Cause.REFUSED, **error.details)


def _stuck_hint(membership: Membership, info: PipelineInfo) -> str:
    """Name a sink for which no longer timeout would help; empty if there is none."""
    with suppress(ActiveBrokerError):
        for name, why in (each for each in stuck_sinks(membership, info).items() if each[1]):
            return (
                f" Sink {name!r} cannot write: {why.removesuffix('.')}. First repair its "
                "destination, or apply a revision that changes only its URL or options."
            )
    return ""


@contextmanager
def _in_force(changes: Changes, trouble: str) -> Iterator[None]:
    """An error in this block comes after the revision."""
    try:
        yield
    except ActiveBrokerError as error:
        head = f"Revision {changes.revision} of pipeline {changes.pipeline!r} is in force"
        text = f"{head}, but {trouble}: {str(error).removesuffix('.')}. Apply again."
        raise ApplyFailed(text, cause=Cause.PARTLY_DONE) from error


def _with_places(
    membership: Membership, changes: Changes, request: ApplyPipeline | None, info: PipelineInfo
) -> Changes:
    """The changes, which say where a broker is away. Raises ApplyFailed for a wrong place."""
    try:
        away = {} if request is None else check_places(membership, request, info)
    except ActiveBrokerError as error:
        raise _unchanged(changes.pipeline, error) from error

    def noted(change: StepChange) -> StepChange:
        if change.name not in away or change.action == "changed":
            return change
        note = f"{away[change.name]} is away, so it runs elsewhere"
        return replace(change, detail="; ".join(filter(None, [change.detail, note])))

    return replace(changes, steps=tuple(map(noted, changes.steps)))


def _without_stand_ins(revision: Revision) -> list[Recorded]:
    """The steps of a revision, without those that stand in for removed ones."""
    skipped = {each.name: each.parents[0] for each in revision.steps if each.stands_in}
    return [
        Recorded(structs.replace(step, parents=tuple(skipped.get(e, e) for e in step.parents)))
        for step in revision.steps
        if not step.stands_in
    ]


def _returning(step: Step, info: PipelineInfo, id: str, has_worked: bool) -> Step:
    """Return a sink of an earlier revision with another id, since the mark in its output may count
    the events of filters that have begun anew. A sink that still runs keeps its id all the same.

    A file sink adds to its earlier output, unless its revision has failed, perhaps over that file.
    """
    spec, found = step.connector, info.running.get(step.name)
    present = found.step.connector if found else None
    if step.kind != "sink" or spec is None:
        return step
    if spec.settings and (url := msgspec.json.decode(spec.settings))["scheme"] == FILE:
        if not has_worked or (present and present.url == spec.url):
            return step
        url["options"] = url.get("options", {}) | {"mode": "append"}
        spec = structs.replace(spec, settings=msgspec.json.encode(url))
    spec = structs.replace(spec, id=id)
    return structs.replace(step, connector=of_shard(spec, step.shard) if step.shard else spec)


def _check_drops(changes: Changes) -> None:
    if dropping := [each for each in changes if each.needs_prune]:
        raise ApplyFailed(
            f"Pipeline {changes.pipeline!r} stays as it was, since this would drop data:\n"
            + "".join(f"{each}\n" for each in dropping)
            + "In Python, that is prune=True.",
            cause=Cause.REFUSED,
            channel=dropping[0].name,
        )


@contextmanager
def _inputs(fabric: Target, recorder: RecordingFabric, info: PipelineInfo) -> Iterator[None]:
    """Create the channels and tables that the steps read. The new tables are deleted again unless
    the block may have made a revision."""
    recording, joined, is_sent = recorder.recording, [], False
    try:
        with _preparing(recording.pipeline):
            for name, options in recording.roots.items():
                fabric.channel(name, **options)
            for name, table in recording.tables.items():
                limit = limit_of(info.running[name].step) if name in info.running else None
                broker = None if recorder.is_alone else _broker(fabric)
                if table._at in info.brokers and is_away(fabric._membership, table._at):
                    table._at = None
                joined.append(table)
                table._join_pipeline(fabric._membership, broker, limit)
        is_sent = True
        yield
    except ActiveBrokerError as error:
        is_refused = isinstance(error, ApplyFailed) and error.cause != Cause.PARTLY_DONE
        for table in joined if is_refused or not is_sent else ():
            with suppress(ActiveBrokerError):  # else it ends with its lease
                table._take_back()
        raise


def _broker(fabric: Target) -> str:
    return min(each.name for each in fabric._membership.excerpt().members if each.broker)


def _submit(
    membership: Membership,
    request: ApplyPipeline | None,
    steps: Sequence[Recorded],
    changes: Changes,
    info: PipelineInfo,
) -> None:
    revision = info.last if request is None else request.revision
    own = [each for each in steps if each.step.connector is not None]
    for each in own:
        if each.connector is not None and each.step.connector is not None:
            connectors.provide(membership, each.step.connector, each.connector)
    if request is not None:
        try:
            with_actors(
                partial(membership.request, request, PHASES * request.patience + REQUEST_TIMEOUT),
                lambda pool: membership.request(AwaitPool(pool)),
            )
        except ActiveBrokerError as error:
            if error.cause == Cause.NO_MAJORITY and isinstance(error, DataUnavailable):
                with _in_force(changes, "is not stored"):
                    raise
            is_open = isinstance(error, Unreachable | Closed) or error.cause == Cause.NO_ANSWER
            if is_open or error.cause == Cause.PARTLY_DONE:
                raise
            hint = _stuck_hint(membership, info) if error.cause == Cause.TIMEOUT else ""
            raise _unchanged(changes.pipeline, error, hint) from error
    for step in (each.step for each in own):
        if failure := connectors.adopt(membership, step):
            _report(membership, revision, why := f"{step.kind} {step.name!r} has failed: {failure}")
            back = ", or roll back" * (changes.revision > 1)
            raise ApplyFailed(
                f"Revision {changes.revision} of pipeline {changes.pipeline!r} is in force, but "
                f"its {why} Correct that and apply again{back}.",
                cause=Cause.PARTLY_DONE,
                channel=step.name,
            )
    _report(membership, revision, "")


def _report(membership: Membership, revision: Revision | None, error: str) -> None:
    """Store whether a revision's sources and sinks have started: a rollback skips it otherwise."""
    if revision is not None and revision.error != error:
        outcome = structs.replace(revision, steps=(), table_steps=(), finished=True, error=error)
        membership.request(ApplyPipeline(outcome, membership.node, REQUEST_TIMEOUT))
