"""Compares a pipeline with the fabric, and makes the request that brings the fabric to it."""

from __future__ import annotations

import json
import secrets
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from activebroker.core.errors import (
    ApplyFailed,
    Cause,
    ChannelTypeConflict,
    InvalidFilter,
    NameTaken,
)
from activebroker.core.names import fitted
from activebroker.events import EventType, TypeDescription, describe, differences
from activebroker.fabric.pipelines.changes import Action, Changes, StepChange
from activebroker.fabric.pipelines.recording import Recorded
from activebroker.fabric.requests.input_versions import reads_more
from activebroker.fabric.session.membership import Membership
from activebroker.filters import Envelope, FilterSpec, analyse, pack, unpack
from activebroker.filters.filter import Everything
from activebroker.filters.shipping.lineage import Lineage
from activebroker.filters.shipping.next_version import (
    Successor,
    branch_steps,
    has_code_of,
    pack_successor,
)
from activebroker.filters.shipping.signed_envelope import signed
from activebroker.io.url import FILE
from activebroker.protocol.pipelines import ANYWHERE, PipelineInfo, Revision, Step
from activebroker.protocol.requests import ApplyPipeline, Reconfigure
from predicate_extract import Predicate


class _Unfit(Exception):
    """A step cannot continue as the one that has its name; the message says why."""


class Comparison:
    """The constructor does the work. It raises NameTaken, and as `pack` does."""

    def __init__(
        self,
        membership: Membership,
        pipeline: str,
        recorded: Sequence[Recorded],
        info: PipelineInfo,
        patience: float,
    ) -> None:
        self._membership, self._key, self._patience = membership, membership.signing_key, patience
        self._last = info.last or Revision(pipeline, 0, finished=True)
        self._running = info.running
        self._before = {step.name: step for step in self._last.steps}
        self._wanted = {each.step.name: each for each in recorded}
        self._steps: list[Step] = []
        self._changes: list[StepChange] = []
        self._upgrades: list[Reconfigure] = []
        self._spliced: dict[str, tuple[Envelope, Envelope]] = {}
        self._offsets: dict[str, tuple[bool, bool]] = {}  # of those: see `_insert`
        self._replaced: list[str] = []
        self._moved: list[str] = []
        for each in recorded:
            self._compare(each)
        kept = {step.name for step in self._steps}
        for name, step in self._before.items():
            if name not in kept and name in self._running and not step.stands_in:
                self._note("removed", old := self._running[name].step, drops=_held_by(old))

    def result(self, tables: Sequence[str], note: str = "") -> tuple[Changes, ApplyPipeline | None]:
        """The changes, and the request; None if the last revision is in place."""
        last, changes = self._last, list(self._changes)
        changes += [StepChange("added", "table", e) for e in tables if e not in last.tables]
        unread = (each for each in last.tables if each not in tables)
        changes += [StepChange("removed", "table", e, "kept for a rollback") for e in unread]
        is_recorded = [step.name for step in self._steps] == list(self._before)
        if not changes and last.finished and is_recorded:
            return Changes(last.pipeline, last.number), None
        found = Changes(last.pipeline, last.number + 1, tuple(changes))
        steps, summary = tuple(self._steps), note + found.summary
        revision = Revision(last.pipeline, found.revision, steps, tuple(tables), summary)
        return found, ApplyPipeline(
            replace(revision, token=secrets.token_hex(8)),
            self._membership.node,
            self._patience,
            tuple(self._upgrades),
            self._spliced,
            tuple(self._replaced),
            tuple(self._moved),
        )

    def _compare(self, recorded: Recorded) -> None:
        step, found = recorded.step, self._running.get(recorded.step.name)
        if found is None:
            self._note("added", step, _describe(step), after=step.partial or step.envelope)
        elif found.obstacle:
            raise NameTaken(
                f"{step.name!r} exists already, and {found.obstacle}: choose another name."
            )
        else:
            try:
                step = self._continue(recorded, found.step)
            except _Unfit as unfit:
                held = _held_by(found.step) or _earlier_output(step, str(unfit))
                held = " and ".join(filter(None, [held, "its waiting events"]))
                self._replaced.append(step.name)
                self._note("replaced", step, f"begins anew, since {unfit}", drops=held)
        self._steps.append(step)

    def _continue(self, recorded: Recorded, old: Step) -> Step:
        """Plan the changes of a step that stays. Raises _Unfit, and then has planned nothing."""
        step = recorded.step
        if why := _why_unfit(old, step, self._key):
            raise _Unfit(why)
        if set(step.parents) & set(self._replaced):
            raise _Unfit("its parent is replaced")
        upgrades = self._upgrades_of(recorded, old) if step.kind == "filter" else []
        step = self._reparented(step, old) if step.parents != old.parents else step
        self._upgrades += upgrades
        details = (
            [self._news(step, old) + ", with its state" * bool(_held_by(old))] if upgrades else []
        )
        details += ["new options"] * _has_other_options(old, step)
        if step.parents != old.parents:
            details.append(f"now below {recorded.step.parents[0]}")
        if details:
            after = upgrades[0].envelope if upgrades else None
            self._note("changed", step, ", ".join(details), old.partial or old.envelope, after)
        before = self._before.get(step.name, old)
        # A step that an operator has moved stays there until the pipeline names another place.
        if step.at != ANYWHERE and _places(step) not in (_places(old), _places(before)):
            self._moved.append(step.name)
            self._note("moved", step, f"from {_places(old)} to {_places(step)}")
        return step

    def _news(self, step: Step, old: Step) -> str:
        """Why a filter is upgraded."""
        assert step.envelope is not None and old.envelope is not None
        if step.envelope.tables != old.envelope.tables:
            return "other tables or code"
        is_same = _is_same(old.envelope, step.envelope, self._key)
        return "restarts" if is_same and self._running[step.name].dormant else "new code"

    def _note(
        self,
        action: Action,
        step: Step,
        detail: str = "",
        before: Envelope | None = None,
        after: Envelope | None = None,
        drops: str = "",
    ) -> None:
        old, new = (
            str(Predicate.from_json(each.predicate)) if each and step.kind == "filter" else None
            for each in (before, after)
        )
        self._changes.append(StepChange(action, step.kind, step.name, detail, (old, new), drops))

    # --- code ---------------------------------------------------------------------------------

    def _upgrades_of(self, recorded: Recorded, old: Step) -> list[Reconfigure]:
        step, found, upgrades = recorded.step, self._running[recorded.step.name], []
        assert step.envelope is not None and old.envelope is not None
        halves = [(found.half, old.partial, step.partial)] if old.partial and step.partial else []
        pairs = [*halves, (step.name, old.envelope, step.envelope)]
        readers = [(e[1], dict(old.branches)[e[0]]) for e in step.branches]
        readers += [(new, was) for _, was, new in pairs]
        is_same = all(_is_same(was, new, self._key) for _, was, new in pairs)
        if is_same and not found.dormant and not any(_reads_other(*each) for each in readers):
            return []
        made: EventType | None = None  # by the first half
        for name, was, new in pairs:
            successor = self._successor(recorded, was, new, made)
            if successor.conflict:
                raise _Unfit(f"the new {new.name} {successor.conflict}")
            made = successor.output
            self._membership.register(made)
            steps = branch_steps([e for _, e in old.branches], successor.branches, self._key)
            node = self._membership.node
            upgrades.append(
                Reconfigure(name, successor.envelope, node, self._patience, True, *steps)
            )
        return upgrades

    def _successor(
        self, recorded: Recorded, running: Envelope, new: Envelope, input: EventType | None = None
    ) -> Successor:
        """A recorded filter as the next version of a running one. Raises _Unfit."""
        step, inputs = recorded.step, recorded.inputs
        if (packed := recorded.packed) is not None:
            filter = (
                packed.partial.filter if packed.partial and new is step.partial else packed.filter
            )
        elif new.several:
            raise InvalidFilter(
                f"The rules of {step.name!r} cannot be rolled back: apply their earlier files."
            )
        else:  # of an earlier revision
            payload = unpack(new, self._key)
            filter, inputs = payload.spec, tuple(payload.parents.values()) or (payload.input,)
        parents = list(zip(step.parents, (input,) if input else inputs, strict=True))
        try:
            return pack_successor(running, filter, None, parents, key=self._key, fields=new.fields)
        except (InvalidFilter, ChannelTypeConflict) as error:  # it could be a first version
            raise _Unfit(str(error).partition(". ")[0].removesuffix(".")) from error

    # --- parents ------------------------------------------------------------------------------

    def _reparented(self, step: Step, old: Step) -> Step:
        """Plan the insertions and removals above a step. Raises _Unfit."""
        if (
            len(step.parents) > 1
            or step.kind not in ("filter", "sink")
            or step.since
            or step.partial
        ):
            raise _Unfit(
                f"it has another parent, which {_NOUNS.get(step.kind, 'this filter')} cannot"
            )
        inserted, removed = list(self._new_above(step)), list(self._old_above(old))
        anchor = (inserted[-1].step if inserted else step).parents[0]
        if anchor != (removed[-1] if removed else old).parents[0] or anchor in self._replaced:
            raise _Unfit("the steps above it are in another order")
        if not all(map(_is_plain, (*removed, *(each.step for each in inserted)))):
            raise _Unfit("a step that is no plain filter is inserted or removed above it")
        if not inserted and len(removed) == 1 and self._before[removed[0].name].stands_in:
            self._keep_stand_in(self._before[removed[0].name])
            return replace(step, parents=old.parents)
        if not inserted and not self._running[removed[0].name].sequenced:
            inserted = [self._stand_in(removed[0], anchor)]
            step = replace(step, parents=(inserted[0].step.name,))
        for depth, each in enumerate(inserted):
            self._insert(each, [] if depth else [e.envelope for e in removed if e.envelope])
        return step

    def _new_above(self, step: Step) -> Iterator[Recorded]:
        while (name := step.parents[0]) in self._wanted and name not in self._running:
            yield self._wanted[name]
            step = self._wanted[name].step

    def _old_above(self, step: Step) -> Iterator[Step]:
        while (name := step.parents[0]) in self._before and name not in self._wanted:
            yield (step := self._running[name].step)

    def _insert(self, recorded: Recorded, removed: Sequence[Envelope]) -> None:
        """A new step is the successor of one that forwards all, with the kind of offsets that the
        steps below have had from the `removed` ones."""
        step = recorded.step
        assert step.envelope is not None
        began = all(each.in_step or each.lineage.began_in_step for each in removed)
        in_step = all(each.in_step for each in removed)
        if self._offsets.setdefault(step.name, (began, in_step)) != (began, in_step):
            raise _Unfit(f"{step.name!r} takes the place of different steps")
        blank = _forwarding(self._input_of(step), self._key)
        blank = signed(blank, self._key, in_step=in_step, lineage=Lineage(began_in_step=began))
        self._spliced[step.name] = blank, self._successor(recorded, blank, step.envelope).envelope

    def _input_of(self, step: Step) -> EventType:
        assert step.envelope is not None
        return self._membership.resolve(step.envelope.input or step.type)

    def _stand_in(self, removed: Step, anchor: str) -> Recorded:
        """The steps below know events by the removed step's count, so something has to count on."""
        name = fitted(f"{removed.name.partition('.removed-')[0]}.removed-{self._last.number + 1}")
        above = (
            self._wanted[anchor].step.type if anchor in self._wanted else self._top_input(removed)
        )
        type = self._membership.resolve(above)
        step = Step(name, "filter", (anchor,), describe(type), named=False, stands_in=True)
        self._keep_stand_in(step := replace(step, envelope=_forwarding(type, self._key)))
        return Recorded(step)

    def _top_input(self, removed: Step) -> TypeDescription:
        top = [removed, *self._old_above(removed)][-1]
        return (top.envelope and top.envelope.input) or top.type

    def _keep_stand_in(self, step: Step) -> None:
        if all(each.name != step.name for each in self._steps):
            self._steps.append(step)


_OTHER_URL = "it has another URL"
_NOUNS = {"log": "a log", "table": "a table", "source": "a source"}


def _forwarding(type: EventType, key: bytes) -> Envelope:
    spec = FilterSpec.of(Everything)
    return pack(spec, type, analyse(spec, type), key=key, named=True)


def _is_same(running: Envelope, new: Envelope, key: bytes) -> bool:
    is_here = (running.python, running.lineage.modules) == (new.python, new.lineage.modules)
    return is_here and has_code_of(running, new, key)


def _reads_other(new: Envelope, running: Envelope) -> bool:
    if new.input is None or running.input is None or new.input.name != running.input.name:
        return new.input is not running.input
    return reads_more(new, running)


def _is_plain(step: Step) -> bool:
    """Whether a step can be inserted or removed between two others."""
    if step.kind != "filter" or step.envelope is None or step.envelope.alignment:
        return False
    is_composite = step.branches or step.partial or step.partitioning
    return not (is_composite or step.since or step.envelope.several)


def _why_unfit(old: Step, new: Step, key: bytes) -> str:
    """Why a step cannot keep what the one of its name has; empty if it can."""

    def groups(step: Step) -> object:
        return step.partitioning and (step.partitioning.groups, step.partitioning.ordered)

    if old.kind != new.kind:
        return f"it was a {old.kind}"
    if old.connector and new.connector:
        return _OTHER_URL * (old.connector.url != new.connector.url)
    if old.log and new.log:
        is_pinned = not new.log.in_store and old.at != new.at
        return "it is in another place" * (old.log.path != new.log.path or is_pinned)
    if old.envelope and new.envelope and new.kind == "table":
        return "its definition is another" * (not has_code_of(old.envelope, new.envelope, key))
    if groups(old) != groups(new) or bool(old.partial) != bool(new.partial):
        return "it has other key groups, or differs in partial="
    if bool(old.since) != bool(new.since) or len(old.parents) != len(new.parents):
        return "it has other parents, or differs in since="
    if new.branches and old.parents != new.parents:
        return "it joins other channels"
    is_window = new.envelope is not None and new.envelope.alignment is not None
    is_alike = is_window or old.type.fingerprint == new.type.fingerprint
    if old.type.name != new.type.name or (not is_alike and differences(new.type, old.type)):
        return f"its events are of another type, {new.type.name}"
    return ""


def _has_other_options(old: Step, new: Step) -> bool:
    if old.connector and new.connector:
        is_retyped = new.kind == "source" and old.type != new.type
        return is_retyped or (old.connector.settings, old.keep) != (
            new.connector.settings,
            new.keep,
        )
    return old.log != new.log


def _held_by(step: Step) -> str:
    """What is lost with a step; empty if nothing is."""
    if step.kind != "filter" or (envelope := step.envelope) is None:
        held = {"log": "the log's consumer groups", "table": "its rows", "source": "its positions"}
        return held.get(step.kind, "")
    if envelope.alignment:
        return "its state, with the open windows"
    has_state = envelope.lineage.attributes.varying or (envelope.several and envelope.stateful)
    return "its state" if has_state or envelope.shares or envelope.keys_apart else ""


def _earlier_output(step: Step, why: str) -> str:
    """What a replaced sink does to its file. Raises ApplyFailed if it would refuse the file."""
    if step.connector is None or not step.connector.settings or why == _OTHER_URL:
        return ""
    url = json.loads(step.connector.settings)
    mode = url.get("options", {}).get("mode", "create") if url["scheme"] == FILE else ""
    if mode == "create":
        raise ApplyFailed(
            f"Sink {step.name!r} would begin anew, since {why}, and {step.connector.url} has its "
            "earlier output. Give it mode='append', or another file.",
            cause=Cause.REFUSED,
            channel=step.name,
        )
    return "the earlier contents of its file" * (mode == "overwrite")


def _places(step: Step) -> str:
    return ", ".join(sorted(step.partitioning.brokers)) if step.partitioning else step.at


def _describe(step: Step) -> str:
    what = step.connector.url if step.connector else step.log.path if step.log else ""
    what = what or (step.envelope.name if step.envelope else "")
    at = "" if step.at == ANYWHERE else f", at {_places(step)}"
    return f"{what} {'into' if step.kind == 'source' else 'below'} {', '.join(step.parents)}{at}"
