"""Carries out a revision of a pipeline: all of it, or nothing.

Whatever can fail is tried before the revision is stored. The same write changes the filters and
deletes the removed ones. New steps and sources follow; after a crash, the next start adds them.
"""

import logging
import math
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING

from msgspec.structs import replace

from activebroker.core.errors import (
    ActiveBrokerError,
    ApplyFailed,
    Cause,
    DataUnavailable,
    NameTaken,
    PayloadRefused,
    UnknownPlace,
)
from activebroker.core.timeouts import BROKER_RETURN_TIMEOUT, ORDER_TIMEOUT
from activebroker.directory.changes.partial_upgrades import steps_ahead
from activebroker.directory.changes.repetition import await_repetition
from activebroker.directory.changes.stopped_upgrades import StoppedUpgrades
from activebroker.directory.channels.derivations import Derivations
from activebroker.directory.connectors.sources import Sources
from activebroker.directory.logs.replays import start_replays
from activebroker.directory.pipelines import revisions
from activebroker.directory.pipelines.hosts import Hosts
from activebroker.directory.pipelines.places import (
    Places,
    brokers_of,
    check_absent,
    is_pinned,
    used_brokers,
)
from activebroker.directory.placement import loans
from activebroker.directory.placement.at_readers import ReaderPlacement
from activebroker.directory.placement.at_supplier import SupplierPlacement
from activebroker.directory.placement.automatic import AutomaticPlacement
from activebroker.directory.placement.moves import MoveCoordinator
from activebroker.directory.placement.pools import Pools
from activebroker.directory.placement.rescaling import among
from activebroker.directory.plans import plan
from activebroker.directory.plans.deployment import add_step
from activebroker.directory.plans.planner import Input, plan_for
from activebroker.directory.recovery import dead_letters
from activebroker.directory.recovery.checkpoint_store import CheckpointStore
from activebroker.directory.recovery.teardown import Teardown
from activebroker.directory.requests.context import DirectoryContext, Done
from activebroker.directory.requests.hops import lineage
from activebroker.directory.requests.request_queue import RequestQueue
from activebroker.directory.requests.steps import Change, Together, Until
from activebroker.directory.tables.table_references import check_name, table_named
from activebroker.directory.topology.channels import Channel, Derived
from activebroker.directory.topology.derivation import Definition
from activebroker.directory.topology.names import (
    broker_named,
    brokers,
    channel_named,
    source_named,
)
from activebroker.directory.topology.parts import CONSUMER, FIXED_PLACES, SUPPLIER
from activebroker.directory.topology.roles import Keeper, Log, Sink
from activebroker.directory.topology.spools import has_small_devices
from activebroker.directory.topology.zones import brokers_by_zone, check_parent
from activebroker.directory.wiring.wiring import Wiring
from activebroker.protocol.orders import Deploy, Undeploy
from activebroker.protocol.pipelines import READERS, PipelineInfo, Revision, Step
from activebroker.protocol.pools import PoolSpec
from activebroker.protocol.requests import (
    ApplyPipeline,
    ChangeRequest,
    CloseChannel,
    Derive,
    Move,
    ReadPipeline,
    Reconfigure,
)
from activebroker.protocol.roles import FilterRole, SinkRole
from activebroker.protocol.sources import AddSource, ChangeSource
from activebroker.protocol.stage_spec import Proof, StageSpec
from activebroker.protocol.versions import DEFAULTS
from activebroker.shipping.envelopes.signed_envelope import Envelope
from activebroker.shipping.upgrades.next_version import version_of

if TYPE_CHECKING:
    from activebroker.directory.changes.cutover import Cutover
    from activebroker.directory.changes.reconfiguration import Prepared

log = logging.getLogger(__name__)
MOST_TRIALS = 16  # places of one step; a step at its suppliers may have thousands


@dataclass(slots=True)
class Applier:
    """Reads and applies the revisions of pipelines. `read` and `apply` are changes.

    `obstacle_of` says what an ordinary request would have to wait for.
    """

    context: DirectoryContext
    wiring: Wiring
    queue: RequestQueue
    teardown: Teardown
    checkpoints: CheckpointStore
    placement: SupplierPlacement
    moves: MoveCoordinator
    derivations: Derivations
    upgrades: StoppedUpgrades
    sources: Sources
    obstacle_of: Callable[[ChangeRequest], str | None]
    pools: Pools
    at_readers: ReaderPlacement
    automatic: AutomaticPlacement

    def names(self, body: ReadPipeline | ApplyPipeline) -> list[str]:
        """The names that a request uses or may create."""
        if isinstance(body, ReadPipeline):
            return [f"pipeline {body.pipeline}"]
        last: list[Revision] = []
        with suppress(DataUnavailable):  # the change itself raises that
            last = revisions.history(self.context, body.revision.pipeline)[-1:]
        return [name for each in (*last, body.revision) for name in _names(each)]

    def obstacle(self, body: ReadPipeline | ApplyPipeline) -> str | None:
        """Return what a request has to wait for, or None. An apply waits for whatever would hold up
        its upgrades, or the closing of its other steps."""
        requests: list[ChangeRequest] = [body]
        if isinstance(body, ApplyPipeline):
            body = self._without_portable(body)
            upgraded = {each.channel for each in body.upgrades}
            known = (name for name in self.names(body) if name in self.context.graph.channels)
            is_repair = any(
                map(self.upgrades.is_dormant, self._derived([*upgraded, *body.resized]))
            )
            requests += [*body.upgrades, *(() if is_repair else map(CloseChannel, known))]
            if held := loans.recall(self.context, self._cut_at_brokers(body)):
                return held
        return next(filter(None, map(self.obstacle_of, requests)), None)

    def _without_portable(self, body: ApplyPipeline) -> ApplyPipeline:
        """Leave out the upgrades that only bring another Python to steps that run without it, such
        as plain windows. They would wait for their neighbours, which this revision restarts."""

        def is_portable(own: Reconfigure) -> bool:
            return not own.envelope.lineage.migration and any(
                each.envelope.python != own.envelope.python
                and not each.envelope.crosses_pythons  # its `text` does not cover its helpers
                and version_of(each.envelope).is_same(version_of(own.envelope))
                and not any(step.stopped or step.recovery.is_waiting for step in each.steps)
                for each in self._derived([own.channel])
            )

        needed = tuple(each for each in body.upgrades if not is_portable(each))
        return replace(body, upgrades=needed) if needed else body

    def _cut_at_brokers(self, body: ApplyPipeline) -> list[Derived]:
        """The steps that small devices have to hand back before a revision: those that it changes,
        removes or gives another parent. A revision that only upgrades one step needs no cut."""
        new, last = body.revision, list[Revision]()
        with suppress(DataUnavailable):  # the change itself raises that
            last = revisions.history(self.context, new.pipeline)[-1:]
        staying = {step.name for step in new.steps}.difference(body.replaced)
        names = [*(step.name for each in last for step in each.steps), *body.replaced]
        gone = self._derived(name for name in names if name not in staying)
        upgraded, heads = self._derived(e.channel for e in body.upgrades), [*self._parents(new)]
        adds = any(not self._exists(step.name) for step in new.steps)
        if not (gone or heads or adds) and len({each.whole for each in upgraded}) <= 1:
            return []
        # Where several steps get another parent, the step above them pauses too.
        above = [each for head in heads for each in lineage(head)] if len(heads) > 1 else []
        found = [*gone, *upgraded, *heads, *(each for each in above if isinstance(each, Derived))]
        return [step for each in found for step in each.whole.steps]

    def read(self, body: ReadPipeline) -> Change[PipelineInfo]:
        yield from ()
        history = revisions.history(self.context, body.pipeline)
        summaries = tuple(replace(each, steps=(), table_steps=()) for each in history)
        if not body.pipeline:
            return PipelineInfo(summaries)
        last = history[-1] if history else None
        asked = next((each for each in history if each.number == body.revision), None)
        steps = (step for e in (last, asked) if e for step in (*e.steps, *e.table_steps))
        names = [*body.steps, *(step.name for step in steps)]
        found = revisions.running(self.context, self.sources, body.pipeline, names)
        for channel in self._derived(found):
            is_dormant = any(map(self.upgrades.is_dormant, channel.steps))
            is_dormant |= bool(steps_ahead(channel))  # so its code is requested again
            found[channel.name] = replace(found[channel.name], dormant=is_dormant)
        used = used_brokers(history, found.values())
        zones = brokers_by_zone(self.context.members, self.context.me)
        return PipelineInfo(summaries, last, asked, found, used, zones)

    def apply(self, body: ApplyPipeline) -> Change[None]:
        """Apply the next revision of a pipeline. A repeated request is recognised by its token.
        Raises ApplyFailed, and the errors of the requests that it stands for."""
        body, new, context = self._without_portable(body), body.revision, self.context
        history = revisions.history(context, new.pipeline)
        for applied in (each for each in history if each.token == new.token):
            if new.finished and applied.finished:
                revisions.store(context, replace(applied, error=new.error))
            return  # it only reports how its connectors have fared, or its answer was lost
        last = history[-1] if history else Revision(new.pipeline, 0)
        if new.number != last.number + 1:
            text = f"Another process has applied revision {last.number} meanwhile. Apply again."
            raise ApplyFailed(text, cause=Cause.OUTDATED)
        coming = (
            e
            for e in new.steps
            if e.name in (*body.moved, *body.replaced, *body.spliced) or not self._exists(e.name)
        )
        for step in self._cut_at_brokers(body):  # no loan begins before this change has ended
            step.placement.recalled.clear()
        with self.pools.held(_pools(new, coming)):
            yield from self._apply(body, history, last)

    def _apply(self, body: ApplyPipeline, history: list[Revision], last: Revision) -> Change[None]:
        from activebroker.directory.changes.cutover import Cutover, error_of
        from activebroker.directory.changes.reconfiguration import conclude, reconfigure
        from activebroker.directory.pipelines.removal import Removal

        new, context = body.revision, self.context
        staying = {step.name for step in new.steps}.difference(body.replaced)
        gone = [e for e in (*(s.name for s in last.steps), *body.replaced) if e not in staying]
        removed = [each for e in self._derived(dict.fromkeys(gone)) for each in e.steps]
        retired = [e for e in dict.fromkeys((*last.retired, *gone)) if e in self.sources.all]
        new = replace(new, time=context.time, owner=body.node, retired=tuple(retired))
        added = [e for e in new.steps if e.name in body.replaced or not self._exists(e.name)]
        self._check(new, added, removed, body.resized)
        self._check_places(
            history, new, [e for e in new.steps if e in added or e.name in body.moved]
        )
        places = Places(context, new)
        running = self._derived(self.names(body))
        stopped = self._stopped(body)
        hosts = Hosts(context, running, {step.name: places.of(step) for step in added})
        try:
            yield Together(
                [self._try(new, *each, body.patience) for each in self._trials(body, places, added)]
            )
            removal = Removal(context, self.wiring, self.teardown, body, removed)
            yield from removal.prepare()
        except ActiveBrokerError as error:
            yield from hosts.blame(error)
            raise
        cutover = Cutover(context, self.wiring, self.teardown, self.checkpoints, self.upgrades)
        prepared: list[Prepared] = []
        # The readers of a new table are checked against it.
        early = [e for e in added if e.kind == "table" and not self._exists(e.name)]
        early = [e for e in early if not context.graph.readers(e.name)]
        early = [e for e in early if all(e.parents[0] != other.name for other in added)]
        try:
            self._check_disks()
            yield from self.at_readers.gather(self._in_cutover(body, new, removed), body.patience)
            yield from self._add_steps(replace(new, steps=tuple(early)), places)
            for table, envelope in self._resized(body):
                if not self.upgrades.is_dormant(table):
                    continue
                # A stopped table is first, since its readers cannot restart without it.
                if failure := (yield from self.upgrades.revive(table, envelope, body.patience)):
                    raise error_of(table, failure)
            for own in body.upgrades:
                yield from self.automatic.before_change(own)
            if self._is_single(body, new, bool(added or removed)):
                for own in body.upgrades:
                    yield from reconfigure(context, self.wiring, self.placement, own, self.upgrades)
                    context.recorder.declare(own.channel)
            else:
                paused = [*self._in_cutover(body, new, removed), *removed]
                yield from self.automatic.gather(new, paused, body.patience)
                yield from self._pause(body, new, places, removed, cutover, prepared)
        except ActiveBrokerError as error:
            yield from cutover.give_up()
            for one in prepared:
                yield from conclude(context, self.wiring, one, has_changed=False)
            yield from removal.abandon(self._derived(each.name for each in early))
            yield from hosts.blame(error)
            raise
        cutover.commit()
        for table, envelope in (resized := self._resized(body)):
            table.take(envelope)
            context.recorder.declare(table.name)
        for step in (each for each in new.steps if each.shard is not None):
            for channel in (each for each in self._derived([step.name]) if each not in removed):
                channel.definition.shard = step.shard
                context.recorder.declare(channel.name)
        if stopped and last.has_worked:  # so that a rollback passes it over
            revisions.store(context, replace(last, error=f"step {stopped!r} had stopped"))
        self._commit(new, removed)
        self._gather(new, places, cutover, removed)
        removal.commit()
        yield Until(self._when_stored)
        yield from removal.end_complete(cutover.inheritance.heirs)
        try:
            for table, _ in resized:
                why = f"Table {table.name!r} has another max_bytes"
                yield from self.teardown.recover(table, why, prefers=table.node)
            yield from removal.make_way(self._in_the_way(removed, added))
            yield from self._add_steps(new, places)
        except ActiveBrokerError as error:
            new = replace(new, error=str(error))
        yield from removal.end_rest()
        yield from cutover.resume()
        for one in prepared:
            yield from conclude(context, self.wiring, one, has_changed=True)
        yield from removal.await_sinks()
        yield from self._finish(new, places, body.moved, body.patience)
        removal.check_ended()

    def restore(self) -> None:
        """Complete the revisions that a crash has interrupted, once the fabric has resumed."""
        try:
            latest = revisions.latest(self.context).values()
        except ActiveBrokerError as error:
            log.error("%s", error)
            return
        for revision in (each for each in latest if each.finished):
            self.automatic.take(revision, is_new=False)
        for revision in (each for each in latest if not each.finished):
            away, names = partial(self._away, revision), list(_names(revision))
            done = self.sources.after_demand(names, lambda *_: None)
            self.queue.submit(self._complete(revision), done, away, math.inf, about=names)

    # --- before the revision is stored --------------------------------------------------------

    def _derived(self, names: Iterable[str]) -> list[Derived]:
        found = map(self.context.graph.channels.get, names)
        return [each for each in found if isinstance(each, Derived) and not each.closed]

    def _exists(self, name: str) -> bool:
        return name in self.sources.all or bool(self._derived([name]))

    def _resized(self, body: ApplyPipeline) -> list[tuple[Derived, Envelope]]:
        """The tables that have yet to get another limit or Python, each with its new envelope."""
        return [
            (table, step.envelope)
            for step in (*body.revision.steps, *body.revision.table_steps)
            if step.name in body.resized and step.envelope is not None
            for table in self._derived([step.name])
            if table.envelope.table != step.envelope.table
            or table.envelope.python != step.envelope.python
        ]

    def _in_cutover(
        self, body: ApplyPipeline, new: Revision, removed: list[Derived]
    ) -> list[Derived]:
        """The steps that may have to pause."""
        found = self._derived(each.channel for each in body.upgrades)
        for head in (each for each in self._parents(new) if each not in removed):
            above = lineage(head) if body.spliced else removed
            found += [head, *(each for each in above if isinstance(each, Derived))]
        return found

    def _in_the_way(self, removed: list[Derived], added: list[Step]) -> list[Derived]:
        """The removed steps that have the name of a new one, are shards of that name, or refer to
        it as their table."""
        graph, names = self.context.graph, {step.name for step in added}
        readers = [each for name in names for each in graph.readers(name) if each in removed]
        readers += [each for each in removed if each.whole.name in names]
        undivided = {step.name for step in added if not step.gathers}
        readers += [each for each in removed if each.shard and each.shard.whole in undivided]
        names.update(each.whole.name for each in (*readers, *graph.below(*readers)))
        return [each for each in removed if each.whole.name in names]

    def _stopped(self, body: ApplyPipeline) -> str:
        """Name a step that has stopped at an error, and now gets other code; empty if none."""
        for own in body.upgrades:
            for each in self._derived([own.channel]):
                is_same = version_of(each.envelope).is_same(version_of(own.envelope))
                if not is_same and any(e.stopped or e.recovery.is_halted for e in each.steps):
                    return each.name
        return ""

    def _check_disks(self) -> None:
        if self.context.records.failing:
            raise ApplyFailed("The data directories cannot be written.", cause=Cause.HELD_UP)

    def _check(
        self, new: Revision, added: list[Step], removed: list[Derived], resized: Collection[str]
    ) -> None:
        """Raise if a step's name is taken, a parent or table is missing, or a channel outside the
        pipeline reads a removed step."""
        context, graph, own = self.context, self.context.graph, {e.name for e in new.steps}
        for name, running in revisions.running(context, self.sources, new.pipeline, own).items():
            if running.obstacle:
                raise NameTaken(
                    f"{name!r} exists already, and {running.obstacle}: choose another name."
                )
        coming = {step.name for step in added}
        for step in added:
            for parent in set(step.parents) - coming:
                check_parent(step.shard, channel_named(graph, parent))
            readers = (e for e in graph.readers(step.name) if e not in removed)
            if not self._derived([step.name]) and any(e.whole.name not in own for e in readers):
                check_name(graph, step.name)
        for step in new.steps:
            for table in step.envelope.tables if step.envelope else ():
                if table.name not in (*coming, *resized):
                    table_named(context, table.name)
        for channel in removed:
            others = (*graph.children(channel), *graph.readers(channel.name))
            for other in others:
                if not (other.closed or other in removed or other.whole.name in own):
                    raise ApplyFailed(
                        f"{channel.whole.name!r} cannot be removed: {other.whole.name!r} reads it, "
                        "and is no part of the pipeline. Close that first.",
                        cause=Cause.REFUSED,
                        channel=other.whole.name,
                    )

    def _check_places(self, history: list[Revision], new: Revision, steps: list[Step]) -> None:
        """Raise UnknownPlace unless these steps can start, or move."""
        members, names = self.context.members, [step.name for step in new.steps]
        running = revisions.running(self.context, self.sources, new.pipeline, names)
        used = used_brokers(history, running.values())
        earlier = {name for each in history if each.place for name in each.place.brokers}
        among = new.place.brokers if new.auto == "among" and new.place else ()
        for name in (each for each in among if each not in earlier):
            broker_named(members, name)
        for step in steps:
            for at in brokers_of(step):
                if at in members:
                    broker_named(members, at)
                else:
                    check_absent(step, at, brokers(members), used)

    def _trials(
        self, body: ApplyPipeline, places: Places, added: list[Step]
    ) -> Iterator[tuple[Step, str]]:
        """Yield each step that is to be tried, with a place of it. A step that joins or changes the
        running ones is loaded beside them in any case, so it is tried only if it loads more."""
        for step in (each for each in added if not each.gathers):
            has_url = step.kind == "sink" and step.connector and step.connector.settings
            loads_more = step.envelope is not None and step.envelope.loads_more
            is_loaded = step.name in body.spliced and not loads_more
            at = places.host() if step.at == READERS else places.of(step)
            if (step.kind == "filter" or has_url) and at != SUPPLIER and not is_loaded:
                others = places.present(step) if loads_more and step.kind == "filter" else ()
                yield from ((step, each) for each in dict.fromkeys((at, *others)))
        for own in (each for each in body.upgrades if each.envelope.loads_more):
            for channel in self._derived([own.channel]):
                if not version_of(channel.envelope).is_same(version_of(own.envelope)):
                    stages = (stage for each in channel.steps for stage in each.stages.values())
                    nodes = {e.node: None for e in stages if e.engine == "python"}
                    step = Step(own.channel, "filter", (), channel.type, envelope=own.envelope)
                    known = (each for each in nodes if each in self.context.members)
                    yield from ((step, each) for each in islice(known, MOST_TRIALS))

    def _try(self, new: Revision, step: Step, at: str, patience: float) -> Change[None]:
        """Load a filter, or the sink of a URL, at a place, without events."""
        sink = step.connector if step.kind == "sink" else None
        node, id = new.owner if at in FIXED_PLACES else at, self.context.graph.new_id()
        proof: Proof = "start" if self.context.protocol >= DEFAULTS else "instance"
        spec = StageSpec(id, step.name, "python", step.envelope, new.owner, proof=proof)
        spec = replace(spec, input=replace(spec.input, shard=step.shard))
        if sink is not None:  # with another id, or its status would pass for the real one's
            role = SinkRole(replace(sink, id=f"trial{id}"), is_trial=True)
            spec = replace(spec, engine=Sink.engine, role=role)
        try:
            is_long = step.envelope is not None and step.envelope.loads_more
            time = max(ORDER_TIMEOUT, 3 * patience * is_long)  # a model may take long
            yield Until(partial(self.context.call, node, Deploy(spec, unconnected=True), time))
        except ActiveBrokerError as error:
            self.context.ask(node, Undeploy(id, discard=True))
            if sink is not None and isinstance(error, PayloadRefused):
                why = error.details.get("error", error)
                text = f"Sink {step.name!r} cannot start at {node!r}: {why}"
                raise ApplyFailed(text, cause=Cause.REFUSED, channel=step.name) from error
            if isinstance(error, PayloadRefused):
                text = f"Step {step.name!r}: {error}"
                raise PayloadRefused(text, cause=error.cause, **error.details) from error
            raise
        yield from self.wiring.tidy([(node, Undeploy(id, discard=True))])

    def _is_single(self, body: ApplyPipeline, new: Revision, has_more: bool) -> bool:
        """Whether a revision only upgrades one filter, which cannot take part in a cutover, or only
        restarts stopped ones, such as the readers of a table."""
        channels = self._derived(each.channel for each in body.upgrades)
        restarts = all(
            version_of(each.envelope).is_same(version_of(own.envelope))
            or each.envelope.python != own.envelope.python  # then no step can be repaired alone
            for own in body.upgrades
            for each in self._derived([own.channel])
        ) and all(any(map(self.upgrades.is_dormant, each.steps)) for each in channels)
        if (
            has_more
            or self._parents(new)
            or not (restarts or len({e.whole for e in channels}) == 1)
        ):
            return False
        from activebroker.directory.changes.cutover import why_no_pause

        return any(why_no_pause(self.context, step) for e in channels for step in e.steps)

    def _parents(self, new: Revision) -> dict[Derived, str]:
        """Return the first step of each existing filter that gets another parent, with the new
        parent's name."""
        return {
            channel.heads[0]: step.parents[0]
            for step in new.steps
            for channel in self._derived([step.name])
            if tuple(each.parent_name for each in channel.heads) != step.parents
        }

    def _pause(
        self,
        body: ApplyPipeline,
        new: Revision,
        places: Places,
        removed: list[Derived],
        cutover: Cutover,
        prepared: list[Prepared],
    ) -> Change[None]:
        from activebroker.directory.changes.cutover import error_of
        from activebroker.directory.changes.reconfiguration import prepare

        context, graph = self.context, self.context.graph
        envelopes: dict[Derived, Envelope] = {}
        for upgrade in body.upgrades:
            one = yield from prepare(context, self.wiring, self.placement, upgrade, self.upgrades)
            prepared.append(one)
            if one.failure is not None:
                raise error_of(one.channel, one.failure)
            parts = one.channel.steps[one.channel.steps.index(one.channel.entry) :]
            envelopes |= dict.fromkeys(parts, one.body.envelope)
        names = {head: name for head, name in self._parents(new).items() if head not in removed}
        by_name = {step.name: step for step in new.steps}
        for head in names:
            if isinstance(head, Sink) and (envelope := by_name[head.name].envelope):
                envelopes[head] = envelope  # with the type of its new parent
            top = head
            while top.parent in removed and isinstance(top.parent, Derived):
                top = top.parent
            counting = replace(top.envelope, in_step=False)  # as an inserted step may be
            wait = await_repetition(context, self.wiring.pushdown, top, counting, body.patience)
            if (failure := (yield from wait)) is not None:
                raise error_of(top, failure)
        for step in (each for each in new.steps if each.name in body.spliced):
            (blank, envelope), parent = (
                body.spliced[step.name],
                source_named(graph, step.parents[0]),
            )
            at = places.host() if step.at == READERS else places.of(step)
            definition = Definition(blank, new.owner, shard=step.shard)
            is_lent = at == SUPPLIER and has_small_devices(parent.root)
            if is_lent:  # its stage is at a broker, as that of each step that devices may run
                at = places.host()
            elif at == SUPPLIER:
                text = (
                    f"{step.name!r} cannot be inserted at its suppliers. Insert it, then move it."
                )
                raise ApplyFailed(text, cause=Cause.REFUSED, channel=step.name)
            planned = plan.Step(step.name, FilterRole(), (parent.name,), at, step.type, definition)
            cutover.insert(inserted := add_step(context, planned), envelope)
            places.note(step, inserted)
            inserted.placement.asked = SUPPLIER if is_lent else inserted.placement.asked
        for step in (each for each in new.steps if each.name in body.heirs):
            heir, at = body.heirs[step.name], places.of(step)
            add = cutover.inheritance.add(step, heir, at, new.owner, body.patience)
            shard, envelope = yield from add
            cutover.insert(shard, envelope)
            places.note(step, shard)
        parents: dict[Derived, Channel] = {e: source_named(graph, names[e]) for e in names}
        yield from cutover.pause(envelopes, parents, removed, body.patience)
        self._check_disks()

    def _commit(self, new: Revision, removed: list[Derived]) -> None:
        context = self.context
        revisions.store(context, new)
        for channel in removed:
            dead_letters.closed(context, channel)
            context.recorder.forget(channel)
        for table in self._derived(new.tables):
            table.definition.lease, table.orphaned = None, None
            context.recorder.update(table)

    def _gather(
        self, new: Revision, places: Places, cutover: Cutover, removed: list[Derived]
    ) -> None:
        """Add the unions of heirs that have subscribers to serve. Others can be added later."""
        from activebroker.directory.changes.inheritance import subscriptions

        context, graph = self.context, self.context.graph
        heirs = {each.name for own in cutover.inheritance.heirs.values() for each in own}
        for step in (each for each in new.steps if each.gathers and each.parents[0] in heirs):
            for old in (each for each in self._derived([step.name]) if each in removed):
                children = [e for e in graph.children(old) if not (e.closed or e in removed)]
                if not (children or subscriptions(old)):
                    continue
                body = _derivation(new, places, step, places.of(step))
                inputs = {name: Input(graph.channels[name]) for name in step.parents}
                planned = plan_for(graph, body, step.name, inputs, "", context.records.durable)
                union = [add_step(context, each) for each in planned][-1]
                places.note(step, union)
                cutover.gather(union, old, children)

    def _when_stored(self, done: Done) -> None:
        self.context.records.after_storing(partial(done, None, None))

    # --- afterwards ---------------------------------------------------------------------------

    def _add_steps(self, new: Revision, places: Places) -> Change[None]:
        """Derive the missing steps, and give logs and sinks their options."""
        for step in new.steps:
            known = next(iter(self._derived([step.name])), None)
            if step.envelope is None or not (known is None or isinstance(known, Log | Sink)):
                continue
            at = places.of(step) if known is None else known.placement.asked
            body = _derivation(new, places, step, at)
            how = {"starts": False, "at_brokers": new.place is not None}
            with _redirected(known, step):
                yield from self.derivations.derive(body, self.upgrades.is_parked, **how)
            for channel in self._derived([step.name]) if known is None else ():
                places.note(step, channel)
            self.context.recorder.declare(step.name)
        if any(each.holds for step in new.steps for each in step.since.values()):
            return  # a backfill starts its replays when the steps are on Spark
        # Last, so that each step has all the output of a replay.
        for consumer in self._derived([step.name for step in new.steps if step.kind != "filter"]):
            yield from start_replays(self.context, self.wiring, consumer.parent)

    def _away(self, revision: Revision) -> str | None:
        """Return why the rest of a revision has to wait after a restart, or None: a broker or pool
        is missing, or one of its channels has an obstacle."""
        missing = [each for each in revision.steps if not self._exists(each.name)]
        is_early = self.context.uptime < BROKER_RETURN_TIMEOUT
        for at in (at for e in missing if is_early or is_pinned(e) for at in brokers_of(e)):
            if at not in self.context.members:
                return f"Broker {at!r} is away"
        try:
            with self.pools.held(_pools(revision, missing)):
                pass
        except UnknownPlace as error:
            return str(error)
        known = (name for name in _names(revision) if name in self.context.graph.channels)
        return next(filter(None, map(self.obstacle_of, map(CloseChannel, known))), None)

    def _complete(self, revision: Revision) -> Change[None]:
        if revisions.history(self.context, revision.pipeline)[-1].number == revision.number:
            places = Places(self.context, revision)
            try:
                yield from self._add_steps(revision := replace(revision, error=""), places)
            except ActiveBrokerError as error:
                revision = replace(revision, error=str(error))
            yield from self._finish(revision, places, (), 0.0)

    def _finish(
        self, new: Revision, places: Places, moved: Collection[str], patience: float
    ) -> Change[None]:
        """Start the sources, move the steps, and store the revision as finished. Raises ApplyFailed
        if it stays incomplete.

        Sources start only if no step is missing, since that step would lose their events.
        """
        if not new.error:
            try:
                yield from self._connect(new, places)
                for step in (each for each in new.steps if each.name in moved):
                    yield from self._move(new, places, step, patience)
                for table in self._derived(revisions.expire(self.context, new.pipeline)):
                    if isinstance(table, Keeper) and not self.context.graph.readers(table.name):
                        yield from self.teardown.close(table.parent)
                new = replace(new, finished=True, retired=())
            except ActiveBrokerError as error:
                new = replace(new, error=str(error))
        revisions.store(self.context, new)
        self.automatic.take(new)
        if new.error:
            log.warning("pipeline %r is incomplete: %s", new.pipeline, new.error)
            text = f"Revision {new.number} is in force, but incomplete: {new.error}"
            raise ApplyFailed(f"{text} Apply again, or roll back.", cause=Cause.PARTLY_DONE)

    def _connect(self, new: Revision, places: Places) -> Change[None]:
        for name in new.retired:
            if (source := self.sources.all.get(name)) is not None and not source.removed:
                yield from self.sources.change(
                    ChangeSource(source.channel.name, name, removed=True)
                )
        for name in (step.name for step in new.steps if step.name in new.retired):
            if name in self.sources.all:  # its successor needs the name
                yield Until(partial(self.sources.stop, name))
                self.sources.review()
        for step in (*new.table_steps, *new.steps):
            if step.kind == "source" and step.connector is not None:
                known = self.sources.all.get(step.name)
                at = places.of(step) if known is None else known.stored.at
                is_local = at == CONSUMER if known is None else known.stored.local
                adding = AddSource(step.parents[0], step.connector, step.type, new.owner)
                place = None if is_local else at
                adding = replace(adding, readers=step.readers if known is None else None)
                yield from self.sources.add(
                    replace(adding, at=place, paused=step.paused, keep=step.keep)
                )
                if known is None and places.is_away(step.at) and step.readers is None:
                    self.sources.assign(step.name, step.at)

    def _move(self, new: Revision, places: Places, step: Step, patience: float) -> Change[None]:
        """Move a step or source to its place in the new revision. It stays where it is if all its
        brokers are away."""
        if step.kind == "source" and places.is_away(step.at) and step.readers is None:
            self.sources.assign(step.name, step.at)
            return
        if step.kind == "source":
            change = ChangeSource(step.parents[0], step.name, readers=step.readers)
            yield from self.sources.change(replace(change, place=places.of(step)))
            return
        to, *others = places.present(step) or [places.of(step) if step.pool else step.at]
        move = Move(step.name, to, new.owner, patience, tuple(others), step.pool)
        if step.gathers and not places.is_away(to):
            yield from self.moves.relocate(among(self._derived([step.name]), [to]), move)
        elif not (places.is_away(to) or to == READERS):
            yield from self.moves.move(move)
        for channel in self._derived([step.name]):
            places.note(step, channel)
        self.context.recorder.declare(step.name)


def _derivation(revision: Revision, places: Places, step: Step, at: str) -> Derive:
    assert step.envelope is not None
    return Derive(
        step.parents[0],
        step.name,
        step.envelope,
        at,
        revision.owner,
        log=step.log,
        branches=step.branches,
        since=step.since,
        sink=step.connector,
        partitioning=places.partitioning(step),
        partial=step.partial,
        shard=step.shard,
        gathers=step.gathers,
        automatic=step.automatic,
    )


def _pools(revision: Revision, steps: Iterable[Step]) -> Iterator[PoolSpec]:
    """The pools that these steps of a revision need."""
    common = revision.place.pool if revision.place else None
    return filter(None, (common if each.at == READERS else each.pool for each in steps))


@contextmanager
def _redirected(known: Derived | None, step: Step) -> Iterator[None]:
    """Give a corrected sink its new URL. If it restarts in this block, it opens at once like a new
    sink, so that the apply learns whether that URL works."""
    if not (isinstance(known, Sink) and step.connector and step.connector.url != known.spec.url):
        yield
        return
    known.spec, known.is_new = replace(known.spec, url=step.connector.url), True
    try:
        yield
    finally:
        known.is_new = False


def _names(revision: Revision) -> Iterator[str]:
    yield f"pipeline {revision.pipeline}"
    yield from revision.tables
    for step in (*revision.steps, *revision.table_steps):
        yield from (step.name, *step.parents)
