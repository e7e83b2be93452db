"""The routing policies by name, and the one that `auto` takes."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from activebroker.core.errors import InvalidOption, suggestion
from activebroker.protocol.specs import DIRECT
from activebroker.routing.direct.router import DirectRouter
from activebroker.routing.hierarchical.router import HierarchicalRouter
from activebroker.routing.rendezvous.router import RendezvousRouter, Replication
from activebroker.routing.ring_tree.router import RingTreeRouter
from activebroker.routing.router import Router
from activebroker.routing.zones.router import ZonesRouter

POLICIES: dict[str, type[Router]] = {
    DIRECT: DirectRouter,
    "hierarchical": HierarchicalRouter,
    "rendezvous": RendezvousRouter,
    "ring_tree": RingTreeRouter,
    "zones": ZonesRouter,
}
REPLICAS = 3  # of a rendezvous
# The papers' options that change the paths of a real channel, as "policy/option". Rendezvous that
# exchange advertisements make the same paths as those that exchange subscriptions.
VARIANTS: dict[str, partial[Router]] = {
    f"rendezvous/{option}": partial(RendezvousRouter, replicas=REPLICAS, replication=replication)
    for option, replication in (
        ("subscribe_to_all", Replication.SUBSCRIBE_TO_ALL),
        ("advertise_to_all", Replication.ADVERTISE_TO_ALL),
        ("exchange", Replication.EXCHANGE_SUBSCRIPTIONS),
    )
}
ROUTERS: dict[str, type[Router] | partial[Router]] = {**POLICIES, **VARIANTS}
AUTO = "auto"
MANY = 8  # brokers


def check_policy(name: object) -> None:
    """Raise InvalidOption unless users can ask for a policy by this name."""
    names = [*ROUTERS, AUTO]
    if name not in names:
        raise InvalidOption(
            f"Expected the name of a routing policy, got {name!r}.{suggestion(str(name), names)}"
        )


def choose(zones: Sequence[str]) -> tuple[str, str]:
    """The policy for a fabric whose brokers are in these zones, and why; see docs/routing.md.

    >>> choose(["east", "east", "west"])
    ('zones', 'its brokers are in 2 zones, and an event crosses once from one to another')
    """
    if (count := len(set(zones))) > 1:
        return "zones", (
            f"its brokers are in {count} zones, and an event crosses once from one to another"
        )
    if len(zones) >= MANY:
        return "rendezvous", f"its {len(zones)} brokers can share the work of sending"
    return DIRECT, f"it has fewer than {MANY} brokers, and one hop is the fastest way"
