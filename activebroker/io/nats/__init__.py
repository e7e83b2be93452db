"""The source and the sink of `nats://`."""

from activebroker.io.nats.sink import NatsSink
from activebroker.io.nats.source import NatsSource

__all__ = ["NatsSink", "NatsSource"]
