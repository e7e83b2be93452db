"""`Directory`, which builds the parts of the directory and dispatches each input to one of them.

The package's docstring describes the way of a request, and how to add one.
"""

import math
from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import partial
from itertools import chain

from msgspec.structs import replace as replace_field

from activebroker.core.errors import ActiveBrokerError
from activebroker.core.names import member_of
from activebroker.core.timeouts import CLOSING_GRACE, ORDER_TIMEOUT, REQUEST_TIMEOUT
from activebroker.directory.access import reports
from activebroker.directory.access.audit import Audit
from activebroker.directory.access.dispatch import Dispatch
from activebroker.directory.access.invitations import Invitations
from activebroker.directory.access.permissions import Permissions
from activebroker.directory.changes.migrations import migrate_ahead
from activebroker.directory.changes.stopped_upgrades import StoppedUpgrades
from activebroker.directory.channels.channels import Channels
from activebroker.directory.channels.closings import Closings
from activebroker.directory.channels.derivations import Derivations
from activebroker.directory.channels.fan_outs import FanOuts
from activebroker.directory.channels.obstacles import WHOLE, Obstacles, lane_of
from activebroker.directory.channels.shared_objects import SharedObjects
from activebroker.directory.channels.watermarks import Watermarks
from activebroker.directory.channels.wildcards import Wildcards
from activebroker.directory.connectors.expected_sinks import ExpectedSinks
from activebroker.directory.connectors.late_consumers import derive_in_time
from activebroker.directory.connectors.loops import check_loops
from activebroker.directory.connectors.passwords import check_passwords
from activebroker.directory.connectors.sources import Sources
from activebroker.directory.devices import devices
from activebroker.directory.devices.histories import answered
from activebroker.directory.durability import stored_requests
from activebroker.directory.durability.copies import RecordReplicator
from activebroker.directory.durability.resumption import Resumption
from activebroker.directory.event_time.admission import read_admission, read_aligned
from activebroker.directory.logs.consumer_groups import ConsumerGroups
from activebroker.directory.logs.numbered_batches import begin_batch, end_batch
from activebroker.directory.logs.replays import await_passed, locate_time, remind, start_replay
from activebroker.directory.members.membership import Membership
from activebroker.directory.members.package_versions import note_versions
from activebroker.directory.members.protocol_versions import finalize
from activebroker.directory.pipelines import revisions
from activebroker.directory.pipelines.applier import Applier
from activebroker.directory.pipelines.files import Files
from activebroker.directory.placement import loans
from activebroker.directory.placement.at_readers import ReaderPlacement
from activebroker.directory.placement.at_supplier import SupplierPlacement
from activebroker.directory.placement.automatic import AutomaticPlacement
from activebroker.directory.placement.evacuation import Evacuation
from activebroker.directory.placement.followers import Followers
from activebroker.directory.placement.leases import Leases
from activebroker.directory.placement.moves import MoveCoordinator
from activebroker.directory.placement.pools import Pools
from activebroker.directory.placement.shared_pools import spread
from activebroker.directory.recovery import (
    catch_up,
    closed_parents,
    dead_letters,
    epochs,
    missed_ends,
    stopped_filters,
)
from activebroker.directory.recovery.checkpoint_store import CheckpointStore
from activebroker.directory.recovery.letter_feeds import LetterFeeds
from activebroker.directory.recovery.quarantine import Budget
from activebroker.directory.recovery.scheduler import RecoveryScheduler
from activebroker.directory.recovery.teardown import Teardown
from activebroker.directory.relays.routed_channels import Routing
from activebroker.directory.relays.router_change import RouterChange
from activebroker.directory.relays.trees import Trees
from activebroker.directory.requests.context import DirectoryContext, Done, Outside
from activebroker.directory.requests.request_queue import (
    ChangeEnded,
    MoveEnded,
    Names,
    Obstacle,
    RequestQueue,
)
from activebroker.directory.requests.scopes import names_in
from activebroker.directory.requests.steps import Change
from activebroker.directory.status.connectors import ConnectorReports
from activebroker.directory.status.move_stories import Stories
from activebroker.directory.status.report import channel_rows, excerpt, listing, report, view_of
from activebroker.directory.status.states import read_checkpoint, read_state
from activebroker.directory.status.totals import Gatherer, Summary
from activebroker.directory.streams import ended_streams, gaps, stream_records
from activebroker.directory.tables.tables import Tables
from activebroker.directory.topology.channels import Derived, Root
from activebroker.directory.topology.graph import origins
from activebroker.directory.wiring.wiring import Wiring
from activebroker.protocol.copies import CopyFailed, CopyOpened, CopyWritten, Stored
from activebroker.protocol.devices import ForgetDevice, ReportSpool
from activebroker.protocol.ended_streams import StreamSettled
from activebroker.protocol.files import KeepBlocks
from activebroker.protocol.flows import FlowDropped
from activebroker.protocol.gaps import GapFound, ReadGaps, ReportLosses
from activebroker.protocol.groups import AwaitGroup, OpenGroup, ResetGroup, SyncGroup
from activebroker.protocol.history import ReportAnswer
from activebroker.protocol.letters import (
    DiscardLetters,
    FlushLetters,
    LettersPosted,
    ReadLetters,
    ReplayLetters,
    ReportUnloaded,
    TakeLetters,
)
from activebroker.protocol.loans import BorrowFilter, OffloadFilters, ReviewLoans, TryState
from activebroker.protocol.members import AccessRequest, BreachSeen
from activebroker.protocol.messages import (
    CheckpointTaken,
    CopyDiffered,
    CountersChanged,
    CutsMade,
    FlowRefused,
    OutletDrained,
    PeerSuspected,
    StateRefused,
    ToDirectory,
)
from activebroker.protocol.migrations import MigrateAhead
from activebroker.protocol.placement import ReadPlacement
from activebroker.protocol.pools import AwaitPool, SyncPools
from activebroker.protocol.requests import (
    ApplyPipeline,
    Attach,
    AwaitPassed,
    AwaitResumed,
    BeginBatch,
    ChangeRequest,
    ClaimName,
    CloseChannel,
    CloseSupplier,
    Derive,
    DescribeFilter,
    Dismiss,
    Distribute,
    EndBatch,
    Evacuate,
    FinalizeUpgrade,
    FindLog,
    Join,
    Leave,
    ListChannels,
    LocateTime,
    Move,
    Offload,
    OpenChannel,
    OpenSupplier,
    Question,
    ReadPipeline,
    ReadShared,
    Reconfigure,
    Relieve,
    ReportStatus,
    Spread,
    StartReplay,
    Subscribe,
    SubscribeAcross,
    SwitchChannel,
    TellStory,
    Unsubscribe,
    VersionsDiffer,
    channel_of,
)
from activebroker.protocol.routing import RoutesChanged
from activebroker.protocol.sharing import JoinHome, ToHome
from activebroker.protocol.sources import (
    AddSource,
    ChangeSource,
    CommitSource,
    DescribeConnector,
    ExpectSinks,
    ListPartitions,
    ReadContinues,
    ReadRowKeys,
)
from activebroker.protocol.specs import Member
from activebroker.protocol.states import ReadCheckpoint, ReadState
from activebroker.protocol.stops import FlushWaits, OutletFull, ReplayEnded, StageHalted
from activebroker.protocol.tables import PinTables, SyncTable
from activebroker.protocol.timers import DirectoryTimer
from activebroker.protocol.totals import GatherTotals
from activebroker.protocol.watermarks import (
    HoldWanted,
    IdlenessAsked,
    ReadAdmission,
    ReadAligned,
    ReviewWanted,
    StallSeen,
)
from derivation.initiator import DeadlinePassed
from derivation.protocol import Prepared, Refused, Started


class Directory:
    """The control plane of a fabric: it holds the topology, and carries out the requests that
    change it.

    `budget` limits what recovery may cost. With `stored`, the fabric has data directories and
    resumes from those records. Call `settle` after each input.
    """

    def __init__(
        self, me: Member, outside: Outside, budget: Budget, stored: Stored | None = None
    ) -> None:
        self.context = context = DirectoryContext(me, outside, stored)
        self.graph = context.graph
        self.members = context.members
        self._queue = queue = RequestQueue(context)
        self.planned = queue.planned
        dispatch = Dispatch(context, self.planned)
        context.outside = replace(outside, call=dispatch.call, tell=dispatch.tell)
        self._stories = Stories(context, queue)
        self._wiring = wiring = Wiring(context)
        self._leases = Leases(context)
        self._shared_objects = SharedObjects(context)
        self._groups = ConsumerGroups(context)
        self._pools = Pools(context)
        self._sources = Sources(context, self._pools)
        self._pools.sources = self._sources.all
        self._feeds = LetterFeeds(context, wiring, queue, self._sources)
        self._expected_sinks = ExpectedSinks(context, self._sources)
        self._connectors = ConnectorReports(context, self._sources)
        self._checkpoints = CheckpointStore(context, wiring, queue)
        self._scheduler = RecoveryScheduler(context, wiring, queue, self._checkpoints, budget)
        self._teardown = teardown = Teardown(
            context, wiring, queue, self._checkpoints, self._scheduler
        )
        self._closings = Closings(context, wiring, queue, teardown, self._sources, self._submit)
        self._moves = MoveCoordinator(context, wiring, queue, self._checkpoints, teardown)
        self.routing = routing = Routing(context)
        self._trees = Trees(context, queue, self._moves, routing)
        self._router_change = RouterChange(context, queue, teardown, routing, self._trees)
        self._placement = placement = SupplierPlacement(
            context, wiring, queue, self._moves, teardown, self._scheduler
        )
        self._at_readers = ReaderPlacement(context, queue, self._moves, self._sources, self._whole)
        self._followers = Followers(context, queue, self._moves, self._whole)
        self._automatic = AutomaticPlacement(context, queue, self._moves, self._submit)
        self._evacuation = Evacuation(context, queue, self._moves, self._scheduler, self._whole)
        self._derivations = Derivations(
            context, wiring, teardown, placement, self._leases, self._sources, self._pools
        )
        fan_outs = FanOuts(context, wiring, placement, self._leases)
        self._channels = Channels(
            context, wiring, teardown, placement, self._derivations, routing, fan_outs
        )
        self._wildcards = Wildcards(context, self._channels, self._submit)
        self.copies = (
            None if stored is None else RecordReplicator(context, stored.head, self._tell_members)
        )
        self._membership = Membership(context, queue, teardown, self._leases, routing, self.copies)
        self._resumption = Resumption(
            context, wiring, queue, teardown, self._scheduler, self._leases, routing
        )
        self._upgrades = StoppedUpgrades(
            context, wiring, teardown, self._scheduler, self._resumption.holds
        )
        self._obstacles = Obstacles(
            context,
            queue,
            self._membership,
            routing,
            self._scheduler,
            self._resumption,
            self._upgrades,
        )
        self._pipelines = Applier(
            *(context, wiring, queue, teardown, self._checkpoints, placement, self._moves),
            *(self._derivations, self._upgrades, self._sources, self._obstacle_of),
            *(self._pools, self._at_readers, self._automatic),
        )
        self._files = Files(context)
        self._watermarks = Watermarks(context, wiring, self._sources, self._resumption)
        self._gatherer = Gatherer(context)
        parts = self._connectors, self._scheduler, self._stories, self._membership, self._groups
        self._summary = Summary(context, *parts, self.copies, self._pools)
        self.tables = Tables(context, queue, self._sources, self._resumption)
        self._audit = Audit(context)
        self._permissions = Permissions(context, self._audit)
        self._invitations = Invitations(context, queue, teardown, self._audit, self._obstacle)

    @property
    def is_busy(self) -> bool:
        """Whether a request has yet to be carried out or stored."""
        return not self._queue.is_empty or self.context.records.is_awaited

    @property
    def needs_ticks(self) -> bool:
        """Whether something waits for `tick`, which a lone and idle node otherwise stops."""
        waits = self.context.expected_sinks or self._automatic.is_glancing
        return bool(waits) or self.tables.views.is_pending

    def _tell_members(self) -> None:
        self._membership.tell_members()

    def request(self, body: Question | ChangeRequest, done: Done, caller: str = "") -> None:
        """Answer a question from the node `caller`, or queue a change. `done` gets the result or
        the error.

        Questions bypass the queue, because users often ask about a change that is still running.
        """
        try:
            body = self._permissions.checked(caller, body)
            check_passwords(self.context.records, body)
            check_loops(self.context.graph, self._sources.all, body)
            if isinstance(body, ClaimName):
                self._invitations.check_claim(body)
            elif isinstance(body, Join):
                body = self._invitations.admitted(body)
            elif isinstance(body, Move | Offload) and body.pool is not None:
                body, pool = self._pools.resolved(body)
                done = self._pools.releasing(pool, done)
        except ActiveBrokerError as error:
            done(None, error)
            return
        done = self._audit.noting(caller, body, done)
        if isinstance(body, ReadLetters | ReplayLetters | DiscardLetters):
            body = replace_field(body, channel=self.graph.reporter(body.channel))
        match body:
            case _ if isinstance(body, AccessRequest):
                self._invitations.request(caller, body, done)
            case ReportStatus() if (member := self._permissions.limited(caller)) is not None:
                done(view_of(self.context, member, caller), None)
            case ReportStatus(like) if like is not None:
                found = excerpt(self.context, like)
                done(replace_field(found, connectors=self._connectors.at_urls(like)), None)
            case ReportStatus():
                status = self._status(caller, done)
                self._queue.run_beside(status, lambda _, e: done(None, e) if e else None)
            case GatherTotals():
                summary = self._summary
                self._gatherer.gather(body, caller, summary.writing_nodes, summary.totals, done)
            case ListChannels():
                done(listing(self.context, body, self._permissions.limited(caller)), None)
            case Attach():
                self._router_change.attach(body, self._whole, done)
            case SubscribeAcross():
                self._wildcards.subscribe(body, done)
            case Unsubscribe(_, inlet) if self._wildcards.has(caller, inlet):
                self._wildcards.unsubscribe(caller, inlet, done)
            case TellStory(channel):
                self._stories.tell(channel, done)
            case ReadShared(channel):
                self._shared_objects.read(channel, done)
            case ReadState():
                self._queue.run_beside(read_state(self.context, self._queue, body), done)
            case ReviewLoans():
                self._queue.run_beside(loans.review(self.context, body), done)
            case TryState():
                self._queue.run_beside(loans.try_state(self.context, body), done)
            case ReadCheckpoint():
                self._queue.run_beside(read_checkpoint(self.context, body), done)
            case MigrateAhead():
                self._queue.run_beside(migrate_ahead(self.context, body), done)
            case ReadAligned():
                self._queue.run_beside(read_aligned(self.context, body), done)
            case ReadPlacement(name):
                self._queue.run_beside(self._placements(name), done)
            case ReadRowKeys():
                self._queue.run_beside(self._sources.row_keys(body), done)
            case ReadContinues():
                self._queue.run_beside(self._sources.continues(body), done)
            case ReadAdmission():
                self._queue.run_beside(read_admission(self.context, body), done)
            case AwaitPassed():
                self._queue.run_beside(await_passed(self.context, self._queue, body), done)
            case LocateTime():
                self._queue.run_beside(locate_time(self.context, self._queue, body), done)
            case OpenGroup() | ResetGroup() | SyncGroup() | AwaitGroup():
                self._groups.request(body, done)
            case DescribeFilter():
                from activebroker.directory.changes.reconfiguration import describe_filter

                describe_filter(self.context, self._upgrades, body, done)
            case SyncTable():
                self.tables.sync(caller, body, done)
            case ReadLetters():
                dead_letters.read(self.context, body, done)
            case TakeLetters() | FlushLetters():
                self._feeds.request(body, done)
            case ReadGaps(channel):
                update = closed_parents.update_gaps(self.context, channel)
                self._queue.run_beside(
                    update, lambda *_: gaps.read(self.context, channel, caller, done)
                )
            case CommitSource():
                self._sources.commit(body, done)
            case ListPartitions():
                done(self._sources.listed(body), None)
            case ReportAnswer():
                answered(self.context, body, done)
            case ReportSpool():
                devices.reported(self.context, body, done)
            case DescribeConnector(name):
                self._connectors.describe(name, done)
            case ExpectSinks():
                self._expected_sinks.expect(caller, body, done)
            case Derive() | OpenChannel() if self._expected_sinks.concern(body, caller):
                self._expected_sinks.create(body, partial(self._submit, body, caller=caller), done)
            case CloseChannel():
                self._closings.request(body, done, caller)
            case ClaimName():
                self._membership.claim(body, done)
            case Dismiss(name):
                self._membership.dismiss(name, done)
            case FinalizeUpgrade():
                finalize(self.context, self.copies, self._tell_members, done)
            case Evacuate():
                self._evacuation.request(body, done)
            case AwaitPool(name):
                done(self._pools.awaited(name), None)
            case SyncPools():
                self._pools.sync(caller, body, done)
            case KeepBlocks():
                self._files.keep(body, done)
            case VersionsDiffer():
                note_versions(self.context, caller, body)
                done(None, None)
            case _:
                if isinstance(body, Join | Leave):
                    self._membership.announced(body)
                if isinstance(body, Leave) and body.totals is not None:
                    self._gatherer.heard(self.members.get(body.name), body.totals)
                if (bearer := self._membership.bearer(body)) is None:
                    self._submit(body, done, caller)
                else:
                    self._membership.prove(bearer, lambda: self._submit(body, done, caller))

    def _placements(self, pipeline: str) -> Change[object]:
        latest = {each.pipeline: each for each in revisions.history(self.context, pipeline)}
        return (yield from self._automatic.report([*latest.values()]))

    def _status(self, caller: str, done: Done) -> Change[None]:
        waits, keys = self._scheduler.parked, self.tables.keys.describe()
        rows = yield from channel_rows(
            self.context, caller, waits, keys, self._automatic.explained()
        )
        lacks, clients = self._trees.lack_broker(), self.routing.clients()
        data = None if self.copies is None else self.copies.status()
        done = self._groups.reporting(self._connectors.reporting(done))
        report(self.context, rows, self._stories, done, lacks, clients, data, self._pools.rows())

    def _submit(
        self, body: ChangeRequest, done: Done, caller: str, change: Change[object] | None = None
    ) -> None:
        """Queue the change for a request, with its permission check, scope, obstacle and timeout.
        With data directories, the answer also waits for storage."""
        change = self._permissions.guarded(caller, body, change or self._change(body))
        if isinstance(body, Subscribe | Derive | Reconfigure | SwitchChannel):
            done = self._sources.after_demand([body.channel], done)
        elif isinstance(body, ApplyPipeline):
            done = self._sources.after_demand([step.name for step in body.revision.steps], done)
        if self.copies is not None:
            change = stored_requests.recorded(self.context, self._resumption, body, change)
            done = partial(stored_requests.answer, self.context, body, done)
        if self._upgrades.waiting and (named := self.graph.channels.get(channel_of(body) or "")):
            if isinstance(body, WHOLE):
                catch_up.hurry(self.context, named)
            elif isinstance(body, Subscribe | OpenSupplier | CloseSupplier):
                catch_up.hurry(self.context, named, catch_up.SHORTLY)
        node = getattr(body, "node", None)
        if node is not None:
            change = self._membership.on_behalf_of(node, change)
        # A request to give something up is carried out, however late.
        gives_up = isinstance(body, Unsubscribe | CloseSupplier | CloseChannel)
        has_resumed = self.copies is None or self._resumption.began is not None
        patience = (
            math.inf if gives_up or (isinstance(body, Join) and has_resumed) else ORDER_TIMEOUT
        )
        if isinstance(body, OpenSupplier) and self.copies is not None and not lane_of(body):
            # The last events of its name may wait for a broker that restarts.
            patience = REQUEST_TIMEOUT - ORDER_TIMEOUT
        if isinstance(body, ApplyPipeline | SwitchChannel):
            # These may wait for a device's heartbeat, so only the user knows how long is too long.
            patience = max(patience, body.patience)
        if isinstance(body, Subscribe):
            done = self.routing.expect(body, done)
        how = self._obstacle(body), patience, channel_of(body), lane_of(body)
        about: Names = partial(names_in, self.graph, body)
        if isinstance(body, Leave):
            about = partial(self._membership.losses.roots_with, body.name)
        elif isinstance(body, ReadPipeline | ApplyPipeline):
            about = partial(self._pipelines.names, body)
        elif isinstance(body, Spread):
            about = partial(self._pools.names, body.pool)
        submit = partial(self._queue.submit, change, done, *how, about, not isinstance(body, Leave))
        if isinstance(body, Move):
            self._moves.before_its_turn(body, submit, done)
        elif isinstance(body, CloseChannel):
            self.tables.before_closing(body.name, submit)
        else:
            submit()

    def _change(self, body: ChangeRequest) -> Change[object]:
        """Return the generator that carries out a request. The queue starts it later."""
        match body:
            case Join():
                return self._membership.join(body)
            case Leave():
                return self._leave(body.name, self._membership.leave(body))
            case AwaitResumed():
                return self._wiring.tidy(())
            case OpenChannel():
                return self._wildcards.open(body)
            case CloseChannel():
                return self._closings.close(body, partial(self._channels.close, body))
            case OpenSupplier():
                return self._channels.open_supplier(body)
            case CloseSupplier():
                return self._channels.close_supplier(body)
            case ReportLosses():
                return epochs.supplier_closed(self.context, body)
            case BorrowFilter():
                return loans.borrow(self.context, body)
            case OffloadFilters():
                return loans.offload(self.context, self._moves, body)
            case ForgetDevice():
                return self._channels.forget_device(body)
            case Subscribe():
                return self._channels.subscribe(body)
            case FindLog():
                return self._channels.find_log(body)
            case BeginBatch():
                return begin_batch(self.context, body)
            case EndBatch():
                return missed_ends.after_batch(self.context, body, end_batch(self.context, body))
            case Unsubscribe():
                return self._channels.unsubscribe(body)
            case SwitchChannel():
                from activebroker.directory.changes.switches import switch

                return switch(self.context, self._wiring, self._placement, body)
            case Derive():
                derive = self._derivations.derive(body, self._upgrades.is_parked)
                return derive_in_time(self.context, self._sources, body, derive)
            case AddSource():
                return self._sources.add(body)
            case ChangeSource():
                return self._sources.change(body)
            case StartReplay():
                return start_replay(self.context, self._wiring, body)
            case Move():
                return self._automatic.pinning(body)
            case Spread():
                return spread(self.context, self._moves, body)
            case Offload():
                return self._moves.offload(body)
            case Relieve():
                from activebroker.directory.placement.relief import Reliever

                return Reliever(self.context, self._queue, self._moves).relieve(body)
            case Distribute():
                return self._trees.distribute(body)
            case ReplayLetters():
                return dead_letters.replay(self.context, self._wiring, body)
            case ReportUnloaded():
                return dead_letters.unloaded(self.context, body)
            case DiscardLetters():
                return dead_letters.discard(self.context, body)
            case ReadPipeline():
                return self._pipelines.read(body)
            case ApplyPipeline():
                return self._pipelines.apply(body)
            case Reconfigure():
                from activebroker.directory.changes.reconfiguration import reconfigure

                parts = self.context, self._wiring, self._placement
                change = reconfigure(*parts, body, self._upgrades)
                change = self._automatic.changing(body, change)
                return self._at_readers.changing(body.channel, change, body.patience)

    def tick(self, silent: Iterable[str] = ()) -> None:
        """Do the periodic work, several times a second. `silent` names the peers that are about to
        be declared dead."""
        self.context.start_clock()
        self._membership.suspects.review(silent)
        if self._queue.expire():
            self._queue.go_on()
        self._scheduler.review()
        self._closings.review()
        self._expected_sinks.review()
        self.tables.keys.review()
        self.tables.views.review()
        self._shared_objects.review()
        self._pools.review()
        self._at_readers.review()
        self._followers.review()
        self._automatic.review()
        for channel in self._wiring.pushdown.bursts.ended():
            narrow, obstacle = (
                self._wiring.pushdown.update(channel),
                self._whole(root := channel.root),
            )
            self._queue.submit(
                narrow, lambda *_: None, obstacle, math.inf, root.name, about=origins(root)
            )
        if self._trees.tick():
            self._grow_trees()
        if self.routing.coming or self.context.excused or self._resumption.is_early:
            self._queue.go_on()

    def _leave(self, name: str, leaving: Change[None]) -> Change[None]:
        if name == self.context.me:
            yield from self._resumption.end_superseded()
        yield from leaving

    def timer_fired(self, key: DirectoryTimer) -> None:
        match key:
            case "move", int(number):
                self._queue.move_on(number, DeadlinePassed())
            case "lease", "":
                self._leases.review_all()
            case "lease", str(name):
                end = self._derivations.end_unheld(name)
                obstacle = self._obstacle(CloseChannel(name))
                self._queue.submit(
                    end, lambda result, error: None, obstacle, math.inf, about=[name]
                )
            case "returned", str(name):
                self._queue.submit_for(name, self._wiring.await_no_more(name))
            case "copies", _ if self.copies is not None:
                self.copies.review()
            case "resume", str(name):
                self._resumption.review(name)
            case "tables", _:
                self.tables.review()
            case "sources", _:
                self._sources.review()
            case "files", _:
                self._files.review()
            case "replay", str(name):
                remind(self.context, name)
            case "paths", int(number):
                self._router_change.wait_no_more(number)
            case "stopped", str(name):
                ending = stopped_filters.end_subscriptions(self.context, self._wiring, name)
                self._queue.submit_for(name, ending)
            case "repaired", str(name):
                self._queue.submit_for(name, self._upgrades.end_wait(name))
            case "reopened", int(number):
                for source in self.graph.with_outlet(number):
                    release = stopped_filters.name_wanted(self.context, self._wiring, number)
                    self._queue.submit_for(source.name, release)
            case "streams", str(name):
                obstacle = self._obstacle(CloseChannel(name))
                self._queue.submit_for(name, ended_streams.forget(self.context, name, obstacle))
            case "recover", str(name):
                self._queue.submit_for(name, self._teardown.go_on(name))

    def settle(self) -> bool:
        """Handle the changes and moves that an input has ended, or else store the changed records.
        Returns whether there was any work; the node repeats the call until there is none."""
        facts = self._queue.facts
        if not facts:
            return self.copies is not None and self._store(self.copies)
        while facts:
            match facts.popleft():
                case ChangeEnded(channel):
                    self._leases.review(channel)
                    self._groups.review(channel)
                    self._sources.review(channel)
                    self._feeds.review()
                    self.routing.changed(channel)
                    self._grow_trees()
                case MoveEnded(planned, finish, late):
                    self._stories.ended(planned, finish)
                    if late:
                        self._moves.ended_late(planned, finish)
        self._queue.go_on()
        return True

    def _store(self, copies: RecordReplicator) -> bool:
        """Resume the fabric once a majority has confirmed the records; otherwise send changed
        records to the copies. Returns whether there was any work."""
        if copies.resumed and self._resumption.began is None:
            self._invitations.load()
            self._pools.restore()
            self._resumption.begin()
            self._expected_sinks.restore()
            self._sources.restore()
            self._pipelines.restore()
            self._files.restore()
            self._followers.restore()
            self._invitations.restore()
            self._queue.go_on()
            return True
        self.context.recorder.reserve_streams()
        return copies.go_on()

    def _grow_trees(self) -> None:
        for root, change in list(self._trees.review()):
            obstacle = self._whole(root)
            self._queue.submit(change, lambda result, error: None, obstacle, math.inf, root.name)

    def _whole(self, root: Root) -> Obstacle:
        """Return the obstacle for a change that needs a whole channel, such as a change of its
        relays. It is the same as for closing the channel."""
        return self._obstacle(CloseChannel(root.name))

    def _obstacle(self, body: ChangeRequest) -> Obstacle:
        """Return a function that says why a request cannot start yet, or returns None if it can."""
        if isinstance(body, ReadPipeline | ApplyPipeline):
            return partial(self._pipelines.obstacle, body)
        if isinstance(body, Spread):
            closings = map(CloseChannel, self._pools.names(body.pool))
            obstacles = [self._obstacle(each) for each in closings]
            return lambda: next(filter(None, (each() for each in obstacles)), None)
        return partial(self._obstacle_of, body)

    def _obstacle_of(self, body: ChangeRequest) -> str | None:
        if isinstance(body, SwitchChannel) and (held := loans.recall_above(self.context, body.to)):
            return held
        changed = [body.channel] if isinstance(body, Reconfigure) else []
        return self._obstacles.of(body) or self._at_readers.obstacle(changed)

    def told(self, source: str, body: ToDirectory) -> None:
        """Handle a report from a node.

        Reports from a node that has left are ignored, except as `_precedes_commit` allows: the node
        runs on for a while, but its filters are elsewhere by then.
        """
        is_heard = source in self.members or self._precedes_commit(source, body)
        if not is_heard or not self._counts(source, body):
            return
        match body:
            case BreachSeen():
                self._invitations.breached(body)
            case PinTables():
                self.tables.pin(source, body)
            case CutsMade():
                self._checkpoints.cuts_made(source, body)
            case CheckpointTaken():
                self._checkpoints.taken(body)
            case LettersPosted():
                dead_letters.posted(self.context, body, has_left=source not in self.members)
                dead_letters.confirm(self.context, source, body.receipt)
            case GapFound(gap):
                gaps.found(self.context, gap)
            case OutletDrained(outlet, stopped, seq, has_end):
                stream_records.announce(self.context, body)
                self._teardown.drained(outlet, stopped, seq, has_end)
            case StreamSettled():
                ended_streams.settled(self.context, body)
            case FlowRefused(node, flow, outlet):
                if node in self.members:
                    self.context.tell(node, FlowDropped(flow, outlet))
            case StageHalted():
                parts = self.context, self._wiring, self._queue
                self._queue.submit_for(body.channel, stopped_filters.halted(*parts, source, body))
            case OutletFull(_, name):
                release = stopped_filters.outlet_full(self.context, self._wiring, body)
                self._queue.submit_for(name, release)
            case ReplayEnded(name):
                if isinstance(head := self.graph.channels.get(name), Derived) and not head.closed:
                    closing = CloseChannel(head.whole.name, grace=CLOSING_GRACE)
                    self._closings.request(closing, lambda *_: None, "")
            case FlushWaits(outlet):
                for channel in self.graph.with_outlet(outlet):
                    catch_up.hurry(self.context, channel.root)
            case StateRefused():
                self._queue.submit_for(body.channel, self._teardown.refused(body))
            case ReviewWanted() | HoldWanted() | IdlenessAsked() | StallSeen():
                self._watermarks.told(body, self._queue, self._obstacle(CloseChannel(body.channel)))
            case JoinHome() | ToHome():
                self._shared_objects.told(source, body)
            case PeerSuspected():
                self._membership.judge(source, body)
            case CopyOpened() | CopyWritten() | CopyFailed() if self.copies is not None:
                self.copies.told(source, body)
            case CountersChanged():
                self.context.reports.pop(source, None)
            case CopyDiffered():
                self.context.excused[source] = None
            case RoutesChanged():
                self.routing.reported(source, body)
                self._grow_trees()
                self._queue.go_on()

    def answered(self, body: Prepared | Refused | Started, source: str = "") -> None:
        """Pass the answer of a party to its move."""
        if self._counts(source, body):
            self._moves.answered(body)

    def _precedes_commit(self, node: str, body: ToDirectory) -> bool:
        """Whether a report of dead letters or a gap counts although its node has left.

        Nothing would repeat these failures: the node's source readers still commit the events, and
        a filter beside them has no checkpoint.
        """
        if not (isinstance(body, LettersPosted | GapFound) and self._sources.reads_at(node)):
            return False
        name = body.channel if isinstance(body, LettersPosted) else body.gap.channel
        channel = self.graph.channels.get(name)
        return isinstance(channel, Derived) and not channel.recovers

    def _counts(self, source: str, report: object) -> bool:
        """Whether to accept a report. Only those of invited members are checked."""
        return not member_of(source) or reports.counts(self.context, self.planned, source, report)

    def blocks(self) -> Iterator[str]:
        """Return the names of the blocks that the directory's node must keep."""
        stored = self.copies.blocks() if self.copies else ()
        return chain(self._checkpoints.blocks(), self._files.blocks, stored)

    def lost(self, node: str) -> None:
        """Remove a member that was declared dead, and queue the recovery of what it ran."""
        self._wiring.pushdown.lost(node, self._moves.coming_relays())
        epochs.process_lost(self.context, node)
        self._membership.lost(node)
        self._shared_objects.review()

    def gave_up(self, node: str) -> None:
        """Note that a member reports having lost contact with the directory."""
        self._membership.gave_up(node)

    def ended(self, node: str) -> None:
        """Handle the news that a member's process has exited."""
        self._membership.ended(node)
