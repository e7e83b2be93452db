"""Compares a pipeline with the fabric, and makes the request that brings the fabric to it."""

import dataclasses
import json
import secrets
from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from activebroker.core.errors import (
    ApplyFailed,
    Cause,
    ChannelTypeConflict,
    InvalidFilter,
    NameTaken,
)
from activebroker.core.names import fitted, is_partial
from activebroker.directory.topology.parts import SUPPLIER
from activebroker.events import EventType, TypeDescription, describe, schema_of
from activebroker.events.versions import holds_all
from activebroker.fabric.auto import AutoMode
from activebroker.fabric.pipelines.changes import Action, Changes, StepChange
from activebroker.fabric.pipelines.corrections import StuckSinks
from activebroker.fabric.pipelines.predecessors import (
    layouts_of,
    shard_count_of,
    shards_in,
    whole_name,
)
from activebroker.fabric.pipelines.recording import Recorded
from activebroker.fabric.pipelines.replacement import (
    OTHER_URL,
    conflict_of,
    why_regrouped,
    why_unfit,
)
from activebroker.fabric.pipelines.sibling_obstacles import makes_siblings
from activebroker.fabric.pipelines.tables import compare_sourced, resizing
from activebroker.fabric.requests.input_versions import reads_more
from activebroker.fabric.session.membership import Membership
from activebroker.filters.filter import Everything
from activebroker.io.url import FILE
from activebroker.protocol.pipelines import ANYWHERE, Heir, PipelineInfo, Revision, Running, Step
from activebroker.protocol.requests import ApplyPipeline, Reconfigure
from activebroker.protocol.sources import Readers
from activebroker.protocol.versions import DEFAULTS
from activebroker.shipping.analysis.predicates import analyse
from activebroker.shipping.analysis.siblings import counting
from activebroker.shipping.envelopes.lineage import Lineage
from activebroker.shipping.envelopes.package_versions import changed
from activebroker.shipping.envelopes.signed_envelope import Envelope, signed
from activebroker.shipping.filter_spec import FilterSpec
from activebroker.shipping.packer import pack
from activebroker.shipping.payload import Payload, unpack
from activebroker.shipping.upgrades.differences import differences
from activebroker.shipping.upgrades.key_changes import warn_of_other_keys
from activebroker.shipping.upgrades.next_version import (
    Migrate,
    Successor,
    branch_steps,
    has_code_of,
    pack_successor,
    version_of,
)
from predicate_extract import Predicate

MOST_KEPT = 100  # changes that a revision lists
_STALE_ROWS = (
    ". It writes all present rows. Rows that an earlier sink has left in its target, and that the "
    "view no longer has, stay there: delete them"
)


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
        prune: bool,
        place: Readers | None = None,
        heirs: Mapping[str, Heir] | None = None,
        migrations: Mapping[str, Migrate] | None = None,
        auto: AutoMode = "",
        stuck: StuckSinks = StuckSinks(),  # noqa: B008 - a frozen value
    ) -> None:
        self._stuck = stuck
        self._place, self._heirs, self._auto = place, dict(heirs or {}), auto
        self._migrations = migrations or {}
        self.migrated: set[str] = set()  # the steps for which one of these runs
        self._layouts = layouts_of(info.running.values())
        self._regrouped: set[str] = set()  # the steps that get another number of shards
        self._successors: dict[tuple[str, bytes, bytes], Successor] = {}  # shards share theirs
        self._membership, self._key, self._patience = membership, membership.signing_key, patience
        self._last = info.last or Revision(pipeline, 0, finished=True)
        self._running, self._prune = dict(info.running), prune
        self._before = {step.name: step for step in self._last.steps}
        self._wanted = {each.step.name: each for each in recorded}
        self._steps: list[Step] = []
        self._changes: list[StepChange] = []
        self._upgrades: list[Reconfigure] = []
        self._spliced: dict[str, tuple[Envelope, Envelope]] = {}
        self._offsets: dict[str, tuple[bool, bool]] = {}  # of those: see `_insert`
        self._replaced: list[str] = []
        self._moved: list[str] = []
        self._resized: list[str] = []
        # By step, where earlier upgrades make the type another than the recorded one.
        self._types: dict[str, EventType] = {}
        for each in recorded:
            self._compare(each)
        ending = [each.step.name for name in self._regrouped for each in self._layouts[name]]
        self._replaced = list(dict.fromkeys([*self._replaced, *sorted(ending)]))
        kept = {step.name for step in self._steps}.union(ending)
        for name, step in self._before.items():
            if name not in kept and name in self._running and not step.stands_in:
                self._remove(self._running[name].step)

    def result(
        self, tables: Sequence[str], table_steps: Sequence[Step], note: str = ""
    ) -> tuple[Changes, ApplyPipeline | None]:
        """The changes, and the request; None if the last revision is in place."""
        last, changes = self._last, list(self._changes)
        resized = list(self._resized)
        for step, change in compare_sourced(self._membership, table_steps, self._running):
            changes.append(change)
            resized += [step.name] * (step.kind == "table")
        changes += [StepChange("added", "table", e) for e in tables if e not in last.tables]
        unread = (each for each in last.tables if each not in tables)
        changes += [StepChange("removed", "table", e, "kept for a rollback") for e in unread]
        is_recorded = {step.name for step in self._steps} == self._before.keys()
        serial: dict[str, str] = {}
        for each in (each for each in self._steps if each.serial):
            serial.setdefault(whole_name(each), each.serial)
        is_placed = (last.place, last.auto) == (self._place, self._auto)
        if not changes and last.finished and is_recorded and is_placed:
            return Changes(last.pipeline, last.number, serial=serial), None
        found = Changes(last.pipeline, last.number + 1, tuple(changes), serial=serial)
        steps, summary = tuple(self._steps), note + found.summary
        revision = Revision(last.pipeline, found.revision, steps, tuple(tables), summary)
        revision = replace(revision, place=self._place, auto=self._auto)
        # Not the predicates, whose constants may be secrets.
        lines = (dataclasses.replace(each, predicates=(None, None)) for each in changes[:MOST_KEPT])
        revision = replace(revision, changes=tuple(map(str, lines)))
        return found, ApplyPipeline(
            replace(revision, token=secrets.token_hex(8), table_steps=tuple(table_steps)),
            self._membership.node,
            self._patience,
            tuple(self._upgrades),
            self._spliced,
            tuple(self._replaced),
            tuple(self._moved),
            tuple(resized),
            self._heirs,
            self._prune,
        )

    def _compare(self, recorded: Recorded) -> None:
        step, found = recorded.step, self._running.get(recorded.step.name)
        olds = [] if step.gathers else self._layouts.get(whole_name(step), [])
        if obstacle := next((e.obstacle for e in (found, *olds) if e and e.obstacle), ""):
            name = step.name if found else whole_name(step)
            raise NameTaken(f"{name!r} exists already, and {obstacle}: choose another name.")
        if olds and shards_in(olds[0].step) != shards_in(step):
            step = self._regroup(recorded, olds)
        elif step.gathers and step.name in self._regrouped:
            self._replaced.append(step.name)
        elif found is None:
            shown = replace(step, parents=tuple(map(self._shown, step.parents)))
            detail = _describe(shown) + _STALE_ROWS * self._may_find_rows(step)
            self._note("added", step, detail, after=step.partial or step.envelope)
        else:
            step = recorded.step = _in_order_of(found.step, step)
            try:
                step = self._continue(recorded, found.step)
            except _Unfit as unfit:
                self._replace(step, found.step, str(unfit))
        self._steps.append(step)

    def _regroup(self, recorded: Recorded, olds: list[Running]) -> Step:
        """Plan a step that gets another number of shards. An heir is compared with its predecessor,
        as if that had the heir's name and place."""
        step, old = recorded.step, olds[0].step
        self._regrouped.add(whole_name(step))
        try:
            if (heir := self._heirs.get(step.name)) is None:
                if old.shard and old.shard.zones:
                    raise _Unfit("its states are divided by zone, and it no longer runs in those")
                raise _Unfit(why_regrouped(shard_count_of(old), shard_count_of(step), step.serial))
            assert step.shard is not None
            found = self._running[heir.predecessor]
            old = replace(found.step, name=step.name, at=step.at, pool=step.pool)
            old = replace(old, shard=step.shard if step.shard.zones else old.shard or step.shard)
            old = old if step.shard.exchanges else replace(old, parents=step.parents)
            self._running[step.name] = replace(found, step=old)
            return self._continue(recorded, old)
        except _Unfit as unfit:
            self._heirs.pop(step.name, None)
            self._replace(step, old, str(unfit))
            return step

    def _replace(self, step: Step, old: Step, why: str) -> None:
        """Plan that a step begins anew. Raises ApplyFailed for a sink that would refuse its file,
        unless the lack of `prune` stops the revision first."""
        is_other = why == OTHER_URL or old.kind != step.kind
        mode = "" if is_other or step.shard or old.shard else _file_mode(step)
        if mode == "create":
            why += ". Its file has its earlier output: give it mode='append', or another file"
        if step.kind == "sink" and self._has_view_above(old):
            why += _STALE_ROWS
        held = _held_by(old) or "the earlier contents of its file" * (mode == "overwrite")
        held = " and ".join(filter(None, [held, "its waiting events"]))
        self._replaced.append(step.name)
        shown = replace(step, gathers=step.gathers and old.gathers)
        self._note("replaced", shown, f"begins anew, since {why}", drops=held)
        if mode == "create" and self._prune:
            raise ApplyFailed(
                f"Pipeline {self._last.pipeline!r} stays as it was, since sink {step.name!r} "
                "cannot begin anew:\n"
                + "\n".join(str(each) for each in self._changes if each.action == "replaced"),
                cause=Cause.REFUSED,
                channel=step.name,
            )

    def _remove(self, old: Step) -> None:
        if whole_name(old) not in self._stuck.all:
            self._note("removed", old, drops=_held_by(old))
            return
        # Only the directory knows whether events wait, and that of protocol 31 does not look.
        lost = (
            "the events that it cannot write, if there are any. That needs --prune. To keep them, "
            "first repair its destination, or correct only its URL, one sink at a time"
        )
        self._note("removed", old, drops=lost, is_allowed=self._membership.protocol >= DEFAULTS)

    def _may_find_rows(self, step: Step) -> bool:
        """Whether a new step is a view's sink, whose target an earlier revision may have filled."""
        parent = self._wanted.get(step.parents[0]) if step.kind == "sink" else None
        envelope = parent and parent.step.envelope
        return bool(self._last.number and envelope and envelope.is_of_view)

    def _has_view_above(self, old: Step) -> bool:
        parent = self._before.get(old.parents[0])
        return bool(parent and parent.envelope and parent.envelope.is_of_view)

    def _continue(self, recorded: Recorded, old: Step) -> Step:
        """Plan the changes of a step that stays. Raises _Unfit, and then has planned nothing."""
        step = recorded.step
        output = self._output_of(recorded)
        typed = step if output is None else replace(step, type=describe(output))
        why = why_unfit(self._running[step.name], typed, self._key)
        # A webhook's path is hidden, so its URL may look the same.
        is_corrected = why in ("", OTHER_URL) and whole_name(step) in self._stuck.corrected
        if why and not is_corrected:
            raise _Unfit(why)
        if any(e in self._replaced and not self._keeps_streams(e) for e in step.parents):
            raise _Unfit("its parent is replaced")
        is_of_view = self._has_view_above(old) or (old.envelope and old.envelope.is_of_view)
        if is_of_view and step.parents != old.parents:  # whose rows nothing would take back
            raise _Unfit("it has the rows of another view")
        self._check_tables(step, old)
        upgrades = self._upgrades_of(recorded, old) if step.kind == "filter" else []
        step = self._reparented(step, old) if step.parents != old.parents else step
        if (heir := self._heirs.get(step.name)) is None:
            self._upgrades += upgrades
        elif upgrades:
            self._heirs[step.name] = replace(heir, envelope=upgrades[0].envelope)
        if step.kind == "filter" and recorded.packed is not None:
            self._note_type(step.name, upgrades[-1].envelope if upgrades else old.envelope, output)
        elif output is not None:
            self._types[step.name] = output
        if step.kind == "table" and (change := resizing(self._membership, old, step)):
            self._resized.append(step.name)
            self._changes.append(change)
        details, lost = [self._news(step, old)] if upgrades else [], ""
        if heir is not None:
            details.append(f"divided into {_shards(step)}")
            if letters := self._layouts[whole_name(step)][0].letters:
                lost = f"its {letters:,} dead letter{'s' * (letters > 1)}, unless you replay or "
                lost += "discard them first"
        if upgrades and upgrades[-1].envelope.lineage.migration:
            details.append("with its migrated state")
            self.migrated.add(whole_name(step))
        elif details and _held_by(old):
            details.append("with its state")
        if is_corrected and step.connector is not None:
            details.append(f"continues at {step.connector.url}, with its waiting events")
        elif _has_other_options(old, step):
            details.append("new options")
        if step.parents != old.parents:
            details.append(f"now below {self._shown(recorded.step.parents[0])}")
        if details:
            after = upgrades[0].envelope if upgrades else None
            was = old.partial or old.envelope
            self._note("changed", step, ", ".join(details), was, after, lost)
        before = self._before.get(step.name, old)
        # A step that an operator has moved stays there until the pipeline names another place.
        is_elsewhere = _places(step) not in (_places(old), _places(before))
        if before.automatic and not step.automatic:
            is_elsewhere = _places(step) != _places(old)
        if step.automatic and not old.automatic:
            self._note("moved", step, f"placed automatically, from {_places(old)} on")
        if (
            step.at != ANYWHERE
            and is_elsewhere
            and not (step.automatic and step.pool == before.pool)
        ):
            self._moved.append(step.name)
            shards = "its shards move, the first " * (step.shard is not None)
            self._note("moved", step, f"{shards}from {_places(old)} to {_places(step)}")
        elif step.name in self._before and (step.at == SUPPLIER) != (before.at == SUPPLIER):
            # It stays where it is, but only a revision says who gets its code.
            who = "all devices" if step.at == SUPPLIER else "only tokens with the role run"
            self._note("changed", step, f"{who} get its code")
        return step

    def _keeps_streams(self, name: str) -> bool:
        """Whether a replaced channel becomes the union of zone shards that are heirs. That
        continues its streams, under their names."""
        if name not in self._wanted or not (union := self._wanted[name].step).gathers:
            return False
        shard = self._wanted[union.parents[0]].step.shard
        return bool(shard and shard.zones) and all(each in self._heirs for each in union.parents)

    def _shown(self, name: str) -> str:
        """Users know a shard by the name of the whole step."""
        shard = self._wanted[name].step.shard if name in self._wanted else None
        return name if shard is None else shard.whole

    def _inputs_of(self, recorded: Recorded) -> tuple[EventType, ...]:
        return tuple(map(self._types.get, recorded.step.parents, recorded.inputs))

    def _output_of(self, recorded: Recorded) -> EventType | None:
        """The type of a step below one that has gained an aggregate; None for other steps."""
        step, packed = recorded.step, recorded.packed
        if self._types.keys().isdisjoint(step.parents):
            return None
        if packed is None:
            return self._types.get(step.parents[0])
        if packed.partial or packed.envelope.several:
            return packed.output
        names = list(dict(packed.branches)) or [""]
        inputs = dict(zip(names, self._inputs_of(recorded), strict=True))
        return FilterSpec.of(packed.filter).output_type(inputs)

    def _note_type(self, name: str, envelope: Envelope | None, output: EventType | None) -> None:
        """Aggregates that an upgrade has added have defaults, which the steps below must see."""
        assert envelope is not None
        if output is not None or any(number for _, number in envelope.lineage.parts):
            self._types[name] = unpack(envelope, self._key).output

    def _check_tables(self, step: Step, old: Step | None = None) -> None:
        """Raise _Unfit if a step reads a table that begins anew under its name. The versions that
        are on record for the step's events would mean nothing in that table."""
        for name in _tables_of(step):
            is_back = name in self._wanted and name not in self._running and name in _tables_of(old)
            if name in self._replaced or is_back:
                raise _Unfit(f"table {name!r} is replaced under the same name")

    def _news(self, step: Step, old: Step) -> str:
        """Why a filter is upgraded."""
        assert step.envelope is not None and old.envelope is not None
        if step.envelope.tables != old.envelope.tables:
            return "other tables or code"
        is_same = _is_same(old.envelope, step.envelope, self._key)
        if is_same and _begins_to_count(old, step):
            return "gives each event an offset"
        return "restarts" if is_same and self._running[step.name].dormant else "new code"

    def _note(
        self,
        action: Action,
        step: Step,
        detail: str = "",
        before: Envelope | None = None,
        after: Envelope | None = None,
        drops: str = "",
        is_allowed: bool = False,
    ) -> None:
        old, new = (
            str(Predicate.from_json(each.predicate)) if each and step.kind == "filter" else None
            for each in (before, after)
        )
        name = whole_name(step)
        if step.gathers or any((e.action, e.name) == (action, name) for e in self._changes):
            return
        needs_prune = bool(drops) and not (self._prune or is_allowed)
        parts = differences(before, after, self._key) if before and after else ()
        self._changes.append(
            StepChange(action, step.kind, name, detail, (old, new), drops, needs_prune, parts)
        )

    # --- code ---------------------------------------------------------------------------------

    def _upgrades_of(self, recorded: Recorded, old: Step) -> list[Reconfigure]:
        step, found, upgrades = recorded.step, self._running[recorded.step.name], []
        assert step.envelope is not None and old.envelope is not None
        halves = [(found.half, old.partial, step.partial)] if old.partial and step.partial else []
        pairs = [*halves, (step.name, old.envelope, step.envelope)]
        # A second half reads what the running first half makes, whatever type it was recorded with.
        readers = [(new, was) for _, was, new in pairs[:1] if not is_partial(step.parents[0])]
        is_same = all(_is_same(was, new, self._key) for _, was, new in pairs)
        if _begins_to_count(old, step):
            is_same, pairs = False, [(step.name, counting(old.envelope, self._key), step.envelope)]
        is_same = is_same and not any(_reads_other(*each) for each in readers)
        if is_same and not found.dormant and not self._joins_other(step, old):
            return []
        if found.closed_parents:
            raise _Unfit(f"it changes, and its parent {found.closed_parents[0]!r} is closed")
        made: EventType | None = None  # by the first half
        for name, was, new in pairs:
            migrate = self._migration_of(step, was) if name == step.name else None
            successor = self._successor(recorded, was, new, made, migrate)
            if conflict := conflict_of(was, successor, self._key):
                raise _Unfit(f"the new {new.name} {conflict}")
            if name == step.name and not (step.shard and step.shard.number):  # once for a step
                warn_of_other_keys(
                    whole_name(step), was, successor.envelope, successor.spec, self._key
                )
            made = successor.output
            self._membership.register(made)
            steps = branch_steps([e for _, e in old.branches], successor.branches, self._key)
            node = self._membership.node
            upgrades.append(
                Reconfigure(name, successor.envelope, node, self._patience, True, *steps)
            )
        return upgrades

    def _migration_of(self, step: Step, running: Envelope) -> Migrate | None:
        """Return the user's migration for a step, unless its state is of the new code already. That
        is so if the step only restarts, or reads more fields."""
        assert step.envelope is not None
        if step.gathers or whole_name(step) not in self._migrations:
            return None
        is_current = has_code_of(running, step.envelope, self._key)
        return None if is_current else self._migrations[whole_name(step)]

    def _joins_other(self, step: Step, old: Step) -> bool:
        """Whether a filter with several parents reads more of one. A branch keeps its envelope
        through an upgrade if it selects alike, so only the filter knows the present types."""
        if not any(_reads_other(new, dict(old.branches)[name]) for name, new in step.branches):
            return False
        assert old.envelope is not None
        known = _inputs_in(unpack(old.envelope, self._key), old.envelope, step)
        pairs = zip((each.input for _, each in step.branches), known, strict=True)
        return not all(
            new is not None and new.name == was.name and holds_all(was.schema, schema_of(new))
            for new, was in pairs
        )

    def _successor(
        self,
        recorded: Recorded,
        running: Envelope,
        new: Envelope,
        input: EventType | None = None,
        migrate: Migrate | None = None,
    ) -> Successor:
        """A recorded filter as the next version of a running one. Raises _Unfit."""
        step, inputs = recorded.step, self._inputs_of(recorded)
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
            filter, inputs = payload.spec, _inputs_in(payload, new, step)
        parents = list(zip(step.parents, (input,) if input else inputs, strict=True))
        versions = whole_name(step), running.signature, new.signature
        if step.shard and (known := self._successors.get(versions)):
            return known
        try:
            how = running, filter, migrate, parents
            made = pack_successor(*how, key=self._key, fields=new.fields, keys_apart=not new.shared)
        except (InvalidFilter, ChannelTypeConflict) as error:  # it could be a first version
            raise _Unfit(str(error).partition(". ")[0].removesuffix(".")) from error
        return self._successors.setdefault(versions, made) if step.shard else made

    # --- parents ------------------------------------------------------------------------------

    def _reparented(self, step: Step, old: Step) -> Step:
        """Plan the insertions and removals above a step. Raises _Unfit."""
        if step.kind not in ("filter", "sink") or step.since:
            noun = _NOUNS.get(step.kind, "a filter that replays a log")
            raise _Unfit(f"{noun} cannot get another parent")
        inserted, removed = list(self._new_above(step)), list(self._old_above(old))
        if any(each.branches for each in (*removed, *(each.step for each in inserted))):
            raise _Unfit("a union or a join above it is added or removed, or has other parents")
        anchor = (inserted[-1].step if inserted else step).parents[0]
        if anchor != (removed[-1] if removed else old).parents[0] or anchor in self._replaced:
            raise _Unfit("the steps above it are in another order")
        if not all(map(_is_plain, (*removed, *(each.step for each in inserted)))):
            raise _Unfit("a step that is no plain filter is inserted or removed above it")
        for each in inserted:
            self._check_tables(each.step)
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
        stem = (removed.shard.whole if removed.shard else removed.name).partition(".removed-")[0]
        name = fitted(f"{stem}.removed-{self._last.number + 1}")
        shard = removed.shard and replace(removed.shard, whole=name)
        above = (
            self._wanted[anchor].step.type if anchor in self._wanted else self._top_input(removed)
        )
        type = self._membership.resolve(above)
        step = Step(name, "filter", (anchor,), describe(type), named=False, stands_in=True)
        if shard is not None:
            step = replace(step, name=shard.name, shard=shard, at=removed.at, pool=removed.pool)
        self._keep_stand_in(step := replace(step, envelope=_forwarding(type, self._key)))
        return Recorded(step)

    def _top_input(self, removed: Step) -> TypeDescription:
        top = [removed, *self._old_above(removed)][-1]
        return (top.envelope and top.envelope.input) or top.type

    def _keep_stand_in(self, step: Step) -> None:
        if all(each.name != step.name for each in self._steps):
            self._steps.append(step)


_NOUNS = {"log": "a log", "table": "a table", "source": "a source"}


def _forwarding(type: EventType, key: bytes) -> Envelope:
    spec = FilterSpec.of(Everything)
    return pack(spec, type, analyse(spec, type), key=key, named=True)


def _tables_of(step: Step | None) -> list[str]:
    envelopes = filter(None, (step.envelope, step.partial)) if step else ()
    return [table.name for each in envelopes for table in each.tables]


def _is_same(running: Envelope, new: Envelope, key: bytes) -> bool:
    is_here = running.python == new.python or new.unites  # a union runs under any Python
    is_here &= running.lineage.modules == new.lineage.modules
    is_here &= not version_of(new).succeeds_by_name(version_of(running))
    if running.findings and new.findings:
        is_here &= not changed(running.findings.versions, new.findings.versions)
    return is_here and has_code_of(running, new, key)


def _begins_to_count(old: Step, new: Step) -> bool:
    return makes_siblings(old) and not (new.envelope and new.envelope.in_step)


def _reads_other(new: Envelope, running: Envelope) -> bool:
    if new.input is None or running.input is None or new.input.name != running.input.name:
        return new.input is not running.input
    return reads_more(new, running)


def _inputs_in(payload: Payload, envelope: Envelope, step: Step) -> tuple[EventType, ...]:
    """The type that a packed filter reads of each parent."""
    inputs = tuple(payload.parents.values()) or (payload.input,)
    return inputs * (len(step.parents) if envelope.unites else 1)


def _is_plain(step: Step) -> bool:
    """Whether a step can be inserted or removed between two others."""
    if step.kind != "filter" or step.envelope is None or step.envelope.alignment:
        return False
    is_composite = step.branches or step.partial or step.partitioning
    return not (is_composite or step.since or step.envelope.several)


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
    return "its state" * envelope.shows_state


def _file_mode(step: Step) -> str:
    """The mode of a sink of a local file; empty for other steps."""
    if step.kind != "sink" or step.connector is None or not step.connector.settings:
        return ""
    url = json.loads(step.connector.settings)
    return url.get("options", {}).get("mode", "create") if url["scheme"] == FILE else ""


def _in_order_of(old: Step, step: Step) -> Step:
    """A union keeps the order of its parents, which has no meaning."""
    if not (step.is_union and old.is_union and {*step.parents} == {*old.parents}):
        return step
    branches = dict(step.branches)
    return replace(step, parents=old.parents, branches=tuple((e, branches[e]) for e in old.parents))


def _places(step: Step) -> str:
    if (pool := step.pool) is not None:
        actors = " to ".join(map(str, sorted({pool.least, pool.most})))
        return f"{actors} actor{'s' * (pool.most > 1)} of {pool.name}"
    spread = step.partitioning or step.readers
    return ", ".join(sorted(spread.brokers)) if spread else step.at


def _shards(step: Step) -> str:
    assert step.shard is not None
    if zones := step.shard.zones:
        return f"the zones {', '.join(repr(each) if each else 'without a name' for each in zones)}"
    keys = (", ".join(each.key) or "supplier" for each in step.shard.exchanges)
    return f"{step.shard.count} shards " + next((f"by {e}" for e in keys), "like its parent")


def _describe(step: Step) -> str:
    what = step.connector.url if step.connector else step.log.path if step.log else ""
    what = what or (step.envelope.name if step.envelope else "")
    at = "" if step.at == ANYWHERE else f", at {_places(step)}"
    if step.automatic:
        at = f", placed automatically{at.replace(', at', ', at first at')}"
        at += "; split so that its suppliers can aggregate" * (step.split == "made")
    at = at if step.shard is None else f", in {_shards(step)}"
    at += ", each placed automatically" * (step.automatic and step.shard is not None)
    return f"{what} {'into' if step.kind == 'source' else 'below'} {', '.join(step.parents)}{at}"
