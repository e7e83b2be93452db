"""What a failure may cost where brokers have data directories: less than elsewhere."""

from __future__ import annotations

from collections.abc import Iterable

from activebroker.core.errors import ActiveBrokerError, Cause
from activebroker.simulation.allowance import Allowance, Excuse
from activebroker.simulation.durable.world import DurableWorld
from activebroker.simulation.host import Host
from activebroker.simulation.records import Channel, Consumer, Supplier
from activebroker.simulation.scenario import Scenario


class DurableAllowance(Allowance):
    """No channel is lost or restored late, no log has holes, and no filter is given up."""

    def __init__(self, world: DurableWorld, scenario: Scenario) -> None:
        super().__init__(world, scenario)
        self._durable = world

    def _refusal(self, error: ActiveBrokerError, host: Host) -> Excuse | None:
        if error.cause == Cause.NO_MAJORITY:
            return Excuse.NOT_STORED if self._lacked_copies or self._slow else None
        return super()._refusal(error, host)

    @property
    def _lacked_copies(self) -> bool:
        world = self._durable
        spoiled = any(each.failures for each in world.data)
        return spoiled or any(name in world.deaths for name in world.brokers)

    def _nowhere(self, ended: float) -> bool:
        return False

    def unlogged(self, supplier: Supplier, logs: Iterable[Channel]) -> bool:
        return False

    def gaps(self, consumer: Consumer, supplier: str) -> int:
        """A filter waits for the subscriptions that it had, unless their process was declared dead,
        or is back too late; or the subscription could not be stored."""
        channel, world = consumer.channel, self._durable
        if consumer.since is not None:
            return 0
        if channel.parent is None and not self._options.causal:
            return super().gaps(consumer, supplier)
        if any(each.failures for each in world.data):
            return consumer.gaps
        return min(consumer.gaps, world.absences[consumer.host.name])

    def cut(self, supplier: Supplier, channel: Channel) -> bool:
        """A supplier that was closed does not publish again what was not acknowledged."""
        supply = supplier.supply
        dropped = supply is not None and supply.again > 0 and supplier.channel is channel.root
        return dropped or super().cut(supplier, channel)
