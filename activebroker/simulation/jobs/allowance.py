"""What a failure may cost a job. Each case is a limit that the guarantees document."""

from __future__ import annotations

from activebroker.core.errors import ActiveBrokerError, Cause, FilterStopped, LogUnavailable
from activebroker.protocol.gaps import GapRecord
from activebroker.simulation.checks.allowance import Allowance, Excuse
from activebroker.simulation.checks.gaps import is_told, reported
from activebroker.simulation.jobs.chain import Chain
from activebroker.simulation.jobs.publishers import Origin, Publisher
from activebroker.simulation.jobs.readers import Reader
from activebroker.simulation.model.job import BATCHES, LEFT, SHARED
from activebroker.simulation.world.host import Host
from activebroker.simulation.world.world import World


class Losses:
    def __init__(self, world: World, chain: Chain, allowance: Allowance) -> None:
        self.allowance = allowance
        self._world, self._chain = world, chain

    def excuse(self, own: Publisher) -> Excuse | None:
        """Why some events of a publisher may be missing."""
        if self._world.era:
            return Excuse.STATE_LOST
        return self._cause(own) or (Excuse.STOP_REPORTED if self.stop_gaps(own) else None)

    def stop_gaps(self, own: Publisher) -> list[GapRecord]:
        """The gaps of stopped filters that were reported for a publisher."""
        causes = Cause.FILTER_STOPPED, Cause.FILTER_REPAIRED
        gaps = (gap for link in self._chain.links for gap in reported(self._world, link.kind))
        return [each for each in gaps if each.cause in causes and each.supplier in ("", own.name)]

    def _cause(self, own: Publisher) -> Excuse | None:
        if own.spooled and not self.is_cut(own):
            is_unsure = own.spooled.dropped & own.spooled.fed and self.was_away(own)
            return Excuse.DROPPED if is_unsure else None
        if self.is_beside(own) and own.host in self._world.deaths:
            return Excuse.AT_SUPPLIER
        return Excuse.CUT if self.is_cut(own) else None

    def is_cut(self, own: Publisher) -> bool:
        """Whether its process has died, or has lost the fabric after the supplier was closed."""
        if (supplier := own.supplier) is None:
            return self._world.has_no_token(own.host)
        is_gone = not supplier.host.alive or supplier.host.expelled
        return is_gone or (supplier.closed and own.host in self._world.deaths)

    def is_beside(self, own: Publisher) -> bool:
        """Whether a filter may have run in its process, without checkpoints."""
        links, options = self._chain.links, self._world.options
        is_first = bool(links) and links[0].kind in self._chain.at_supplier
        if links and links[0].groups and links[0].kind not in SHARED and not options.data:
            is_first = True  # its partitioner
        return is_first and own.root == LEFT and not (options.causal or options.partitions)

    def may_lack(self, origin: Origin) -> bool:
        excuse = self.excuse(own := origin.publisher)
        is_reported = is_told(self.stop_gaps(own), own.name, origin.number)
        if is_reported or excuse is Excuse.STOP_REPORTED:
            return is_reported
        if excuse is Excuse.CUT:
            return origin.number >= own.acknowledged
        if excuse is Excuse.DROPPED and own.spooled:
            return origin.number in own.spooled.dropped or self._is_reported(origin)
        if excuse is Excuse.AT_SUPPLIER and own.name != BATCHES and not self.is_cut(own):
            return self._is_reported(origin)
        return excuse is not None and not origin.is_last

    def _is_reported(self, origin: Origin) -> bool:
        """Whether the program was told that an event was lost with its supplier's node."""
        causes = Cause.STATE_LOST, Cause.OUTPUT_LOST, Cause.INPUT_LOST
        gaps = (gap for link in self._chain.links for gap in reported(self._world, link.kind))
        own = (each for each in gaps if each.cause in causes)
        return not origin.is_last and is_told(own, origin.publisher.name, origin.number)

    def gaps(self, reader: Reader, own: Publisher) -> int:
        """How many runs of events a subscription may lack untold: it has lost its filter at their
        supplier."""
        return int(reader.consumer is not None and self.has_lost_filter(reader, own))

    def has_lost_filter(self, reader: Reader, own: Publisher) -> bool:
        """Whether a narrow subscriber's filter ran at a supplier that has lost the fabric."""
        is_beside = reader.narrow is not None and reader.narrow.by == "supplier"
        return is_beside and not reader.depth and not own.spooled and own.host in self._world.deaths

    def was_away(self, own: Publisher) -> bool:
        """Whether its node may have been lost. A source may have run anywhere."""
        return own.host in self._world.deaths if own.host else bool(self._world.deaths)

    def may_repeat(self, reader: Reader, own: Publisher) -> bool:
        """A filter at a supplier that has lost the fabric does not know the numbers of batches."""
        is_lost = self.has_lost_filter(reader, own) or self.excuse(own) is Excuse.AT_SUPPLIER
        return self.allowance.use(Excuse.AT_SUPPLIER if is_lost and own.name == BATCHES else None)

    def may_refuse_flush(self, own: Publisher, host: Host, error: ActiveBrokerError) -> bool:
        if not isinstance(error, FilterStopped | LogUnavailable):
            return self.allowance.refusal(error, host)
        if error.cause == Cause.HELD_UP and (self._world.killers or self._world.costly):
            return True  # its events are retained for a stopped filter, and none may be lost
        has_cause = self.may_restart(own) or error.details.get("channel") == "unsaved"
        return self.allowance.use(Excuse.UNLOGGED if has_cause else None)

    def may_give_up(self, channel: str, cause: str) -> bool:
        if channel == "unsaved" and self._world.options.data:
            return self.allowance.use(Excuse.UNSAVED)
        return self.allowance.given_up(cause)

    def lost_input(self, own: Publisher) -> list[GapRecord]:
        """The reports that a recovered filter lacks events of a publisher that continues."""
        if self.excuse(own) not in (Excuse.AT_SUPPLIER, Excuse.DROPPED):
            return []
        gaps = (gap for link in self._chain.links for gap in reported(self._world, link.kind))
        return [e for e in gaps if e.cause == Cause.INPUT_LOST and e.supplier == own.name]

    def may_fall_behind(self, own: Publisher) -> bool:
        """Whether the program was told that no new epoch could begin after such a loss."""
        return any(each.last is None for each in self.lost_input(own))

    def may_restart(self, own: Publisher) -> bool:
        """Whether filters may have begun anew with the events of a publisher."""
        is_kept = own.name == BATCHES and self.is_beside(own)
        return is_kept or self.excuse(own) not in (None, Excuse.CUT)
