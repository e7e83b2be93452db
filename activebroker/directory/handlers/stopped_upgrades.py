"""Upgrades a filter that runs nowhere: no place can load its code, or it was stopped.

A stage without flows takes the checkpoint's state through the steps of any upgrade. The state that
comes of it is stored together with the new code, and then the filter is recovered.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import reduce

from msgspec import structs

from activebroker.core.errors import ActiveBrokerError, Cause
from activebroker.directory.engine.changes import Attempt, Change
from activebroker.directory.engine.context import Context
from activebroker.directory.engine.wiring import Wiring
from activebroker.directory.handlers.upgrades import STAYS, Failure, accept, refusal, will_count
from activebroker.directory.logs.histories import ask_again
from activebroker.directory.logs.replays import read_on
from activebroker.directory.model.channels import Derived
from activebroker.directory.model.derivation import Next, NoCheckpoint
from activebroker.directory.model.parts import CONSUMER, SPARK, Stage
from activebroker.directory.model.roles import Log, Partitioner
from activebroker.directory.model.stage_specs import stage_spec
from activebroker.directory.recovery import dead_letters
from activebroker.directory.recovery.scheduler import RecoveryScheduler
from activebroker.directory.recovery.teardown import Teardown
from activebroker.filters import Envelope
from activebroker.matching import EVERYTHING
from activebroker.protocol.orders import ChangeStage, Deploy, ReleaseInlet, SetPredicate, Undeploy
from activebroker.protocol.specs import UNPLACED, Checkpoint, Offsets, later


class StoppedUpgrades:
    """`resumes` tells whether a filter only waits for its turn after a restart."""

    def __init__(
        self,
        context: Context,
        wiring: Wiring,
        teardown: Teardown,
        scheduler: RecoveryScheduler,
        resumes: Callable[[Derived], bool],
    ) -> None:
        self._context = context
        self._graph = context.graph
        self._wiring = wiring
        self._teardown = teardown
        self._scheduler = scheduler
        self.resumes = resumes

    def is_parked(self, channel: Derived) -> bool:
        return channel.name in self._scheduler.parked and not self.resumes(channel)

    def is_dormant(self, channel: Derived) -> bool:
        """Whether a filter runs nowhere, and has a state from which it could."""
        has_state = channel.recovers and channel.recovery.start is not NoCheckpoint.MISSING
        return has_state and (channel.stopped or self.is_parked(channel))

    def revive(
        self, channel: Derived, envelope: Envelope, patience: float
    ) -> Change[Failure | None]:
        """Returns what went wrong, None if nothing did."""
        graph, pushdown = self._graph, self._wiring.pushdown
        change = graph.begin_change(channel, envelope)
        failure: Failure | None = Failure(Cause.NO_PLACE, f"{STAYS}: there is no broker for it")
        node = ""
        try:
            for each in will_count(graph, channel):
                yield from pushdown.widen(each)
            for node in self._places(channel):
                failure = yield from self._migrate(channel, change, node, patience)
                if failure is None or failure.cause not in (Cause.CANNOT_LOAD, Cause.PROCESS_LOST):
                    break
        finally:
            channel.next = None
        if failure is not None:
            return failure
        stopped = channel.stopped
        if stopped:
            yield from self._begin_anew(channel)
            logs = (each for each in graph.children(channel) if isinstance(each, Log))
            for log in [each for each in logs if each.stopped and not each.closed]:
                yield from self._reopen(log)
        # Those offsets are sequence numbers, which a subscriber must not compare with counts.
        channel.onward, channel.whole_after = EVERYTHING, None if channel.sequenced else {}
        yield from pushdown.narrow(channel)
        retaining = graph.retaining(channel.parent, channel.name)
        order = (SetPredicate(each.id, channel.name, channel.interest) for each in retaining)
        yield from self._wiring.tidy(zip((each.node for each in retaining), order, strict=True))
        self._scheduler.ask_again(channel.name)
        lost = f"The filter of channel {channel.name!r} was upgraded"
        yield from self._teardown.recover(channel, lost, prefers=node)
        if stopped:
            yield from self._wiring.connect(channel.parent, graph.feeding_inlets(channel))
        return None

    def _places(self, channel: Derived) -> list[str]:
        """Where it was asked to run, and then the places of any recovery."""
        asked = [
            channel.owner
            if channel.placement.asked in (CONSUMER, SPARK)
            else channel.placement.asked
        ]
        if channel.beside:
            asked = [each.node for each in channel.parent.outlets.values()]
        places = dict.fromkeys([*asked, *self._scheduler.candidates(channel)])
        return [each for each in places if each in self._context.members]

    def _migrate(
        self, channel: Derived, change: Next, node: str, patience: float
    ) -> Change[Failure | None]:
        """Have a node make the state for the new code. Returns as `revive` does."""
        change.apart = id = self._graph.new_id()
        change.node = node
        state = {} if channel.checkpoint is None else channel.checkpoint.state
        stage = Stage(id, node, stream=self._graph.stream(id))
        spec = stage_spec(channel, stage, True, Checkpoint(state, {}, {}))
        order = ChangeStage(id, change.id, change.envelope, {}, {})
        try:
            yield [(node, Deploy(structs.replace(spec, successor=change.envelope)))]
            preparing = structs.replace(order, prepares=True)
            (answer,) = yield from Attempt[bool | str]([(node, preparing)], patience)
            if answer is True:
                accept(self._context, channel, change.envelope)
                (answer,) = yield from Attempt[bool | str]([(node, order)], patience)
            failure = refusal(node, answer)
        except ActiveBrokerError as error:
            failure = Failure(
                Cause(error.cause or Cause.REFUSED), f"{STAYS}: {error}", (("node", node),)
            )
        change.apart = 0
        yield from self._wiring.tidy([(node, Undeploy(id, discard=True))])
        return None if channel.envelope is change.envelope else failure

    def _begin_anew(self, channel: Derived) -> Change[None]:
        """Nothing was retained for a filter that is stopped. It subscribes anew, and counts on from
        what its subscribers have."""
        places = tuple(stage for _, stage in channel.places)
        engine = next((each.engine for each in channel.stages.values()), "python")
        releases = self._wiring.to_members(
            (each.node, ReleaseInlet(each.id, places)) for each in channel.wanting
        )
        had = yield from Attempt[Offsets](releases)
        yield from self._wiring.remove_stages(channel)
        channel.parent.forget_filter(channel.name)
        dead_letters.begun_anew(self._context, channel)
        before = channel.checkpoint or Checkpoint({}, {}, {})
        outputs = reduce(later, [*filter(None, had), channel.recovery.delivered], before.outputs)
        if isinstance(channel, Partitioner):  # it catches up with each key group by its cuts
            outputs = before.outputs
        channel.recovery.start = Checkpoint(before.state, before.inputs, outputs)
        channel.recovery.stopped = False
        read_on(channel, before.inputs)
        ask_again(self._context, channel)
        self._graph.place(channel, UNPLACED, channel.engine or engine)
        self._context.recorder.checkpoint(channel)

    def _reopen(self, log: Log) -> Change[None]:
        """A log has been stopped with its filter. As a new one would, it counts on from what it has
        on disk; its groups stay."""
        yield from self._begin_anew(log)
        log.recovery.start = NoCheckpoint.FRESH
        self._context.recorder.checkpoint(log)
        yield from self._teardown.recover(log, f"{log.name!r} was stopped", prefers=log.home)
