"""A broker's copy of the registrar, with its part in the log, and the choice of the other
copies."""

from __future__ import annotations

import logging
from collections.abc import Sequence

import msgspec

from activebroker.directory.context import REPLICAS
from activebroker.node.registrar.machine import Output, Registrar
from activebroker.node.registrar.messages import Command, Kind, Parts
from activebroker.protocol.specs import Member
from activebroker.replication import raft
from activebroker.replication.journal import NOTHING
from activebroker.replication.messages import Snapshot, Voters
from activebroker.replication.raft import Raft, Send

log = logging.getLogger(__name__)
LONGEST_STEP = 1.0  # seconds of the registrar's time: if its leader stands still, so does the time
COMPACT = 1 << 20  # bytes of entries, at least, before they give way to a snapshot


class Replica:
    """It has no copy until it founds the registrar, or a leader sends it one."""

    def __init__(self, me: Member, founds: Registrar | None = None) -> None:
        self.registrar = founds
        state = None if founds is None else founds.snapshot()
        self.raft = Raft(me, NOTHING if state is None else Snapshot(1, 0, (me,), state))
        self.compacts_from = COMPACT
        self._tried_with = 0  # bytes of entries, when there could be no snapshot
        self._proposed_at = 0.0

    @property
    def led(self) -> Registrar | None:
        """The registrar, if this replica leads it."""
        return self.registrar if self.raft.leads else None

    def handle(self, input: raft.Input, now: float) -> list[Send | Output]:
        """Give the log an input, and the registrar what that commits."""
        effects: list[Send | Output] = []
        before = self.raft.leads
        for effect in self.raft.handle(input, now):
            match effect:
                case Send():
                    effects.append(effect)
                case raft.Restore(snapshot):
                    self.registrar = Registrar.restore(snapshot.state)
                case raft.Apply(entry):
                    assert self.registrar is not None  # every log begins with a snapshot
                    outputs = self.registrar.apply(entry)
                    effects += outputs if self.raft.leads else ()
        if self.raft.leads and not before:
            self._proposed_at = now
            log.info("broker %r leads the registrar", self.raft.me.name)
        return effects

    def propose(
        self, now: float, kind: Kind, peer: str = "", frames: tuple[Parts, ...] = ()
    ) -> list[Send | Output]:
        """Tell the registrar what has happened, if this is the leader."""
        if (registrar := self.led) is None:
            return []
        seconds, self._proposed_at = min(now - self._proposed_at, LONGEST_STEP), now
        command = Command(seconds, kind, peer, frames, registrar.digest)
        return self.handle(raft.Proposed(msgspec.msgpack.encode(command)), now)

    def beat(self, now: float) -> list[Send | Output]:
        """Called every `raft.BEAT` seconds."""
        effects = [*self.handle(raft.Ticked(), now), *self.propose(now, "tick")]
        if self.registrar is None:
            return effects
        journal = self.raft.journal
        if self.raft.may_change:
            brokers = [each for each in self.registrar.directory.members.values() if each.replica]
            voters = next_voters(journal.voters(), brokers, self.raft.me)
            if voters != journal.voters():
                log.info("the registrar is at %s", ", ".join(repr(each.name) for each in voters))
                effects += self.handle(raft.Reconfigured(voters), now)
        enough = max(self.compacts_from, len(journal.snapshot.state))
        if journal.nbytes > max(enough, self._tried_with + enough // 8):
            state = self.registrar.snapshot()
            self._tried_with = 0 if state else journal.nbytes
            if state:
                self.handle(raft.Compacted(state), now)
        return effects


def next_voters(voters: Voters, brokers: Sequence[Member], leader: Member) -> Voters:
    """The next step towards three voters that live, in different zones if there is a choice.

    Two voters are worse than one, since the death of either stops the log. So one voter waits for
    two more brokers, and a lost voter is removed only when another broker can follow it at once.
    """
    spare = [each for each in brokers if each not in voters]
    if len(voters) == REPLICAS:
        lost = [each for each in voters if each not in brokers and each != leader]
        return tuple(each for each in voters if each not in lost[:1]) if spare else voters
    chosen = list(voters)
    while len(chosen) < REPLICAS and spare:
        spare.sort(key=lambda each: each.zone in {one.zone for one in chosen})
        chosen.append(spare.pop(0))
    return tuple(chosen) if len(chosen) == REPLICAS else voters
