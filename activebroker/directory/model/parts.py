"""The smallest parts of the topology: the outlets that produce events, the inlets that want them,
the stages between an inlet and an outlet, and the flows from outlets to inlets."""

from __future__ import annotations

from dataclasses import dataclass, field

from activebroker.protocol.requests import Distribute

SUPPLIER, CONSUMER, SPARK = "supplier", "consumer", "spark"
FIXED_PLACES = (SUPPLIER, CONSUMER, SPARK)


@dataclass(slots=True)
class Outlet:
    """Where a channel's events leave a node."""

    id: int
    node: str
    supplier: str | None = None  # None at a filter
    drained: bool = False  # it has ended, and retains nothing
    tree: Distribute | None = None  # of a supplier
    source: bool = False  # its supplier is a partition of a source
    stream: int = field(default=0, compare=False)  # the number of its supplier's stream
    relay: str = field(default="", compare=False)  # the relay whose outlet it is, if any
    spooled: bool = False  # its supplier sends from a spool
    offer: str = ""  # of its supplier: see `OpenSupplier`
    # The subscribers that it serves whatever its offer is.
    admitted: dict[tuple[str, int], None] = field(default_factory=dict, compare=False)

    @property
    def rereads(self) -> bool:
        """Whether its supplier repeats, after a crash, all that was not acknowledged."""
        return self.source or self.spooled


@dataclass(slots=True)
class Stage:
    """A filter at a node; its inlet is on the parent channel, its outlet on its own channel."""

    id: int
    node: str
    engine: str = "python"
    stream: int = 0  # higher than the numbers of all streams that began before it
