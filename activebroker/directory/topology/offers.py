"""Decides which subscribers a supplier needs flows to, given its offer and its zone.

Only a subscriber's own predicate counts, not the predicates downstream of it. The answer therefore
changes only with a filter's envelope, and `placement/offers.py` connects suppliers before such a
change.
"""

from __future__ import annotations

from activebroker.directory.topology.channels import Channel, Derived, PlacedInlet
from activebroker.directory.topology.parts import PlacedOutlet
from activebroker.matching.interest import interest_in
from activebroker.matching.offers import overlaps
from activebroker.shipping.envelopes.signed_envelope import Envelope


def reaches(channel: Channel, outlet: PlacedOutlet, subscriber: PlacedInlet | Derived) -> bool:
    """Whether an outlet of a channel has, or is to have, a flow to a subscriber."""
    made = subscriber if isinstance(subscriber, Derived) else subscriber.makes
    if isinstance(made, Derived) and outlet.supplier and not made.serves(outlet.supplier):
        return False
    if not outlet.offer or key_of(subscriber) in outlet.admitted:
        return True
    if isinstance(made, Derived):
        return concerns(outlet.offer, made)
    assert isinstance(subscriber, PlacedInlet)
    return subscriber.relays or overlaps(outlet.offer, subscriber.interest, channel.types)


def concerns(offer: str, made: Derived, envelope: Envelope | None = None) -> bool:
    """Whether a filter may want events of an offer, with this envelope or its own."""
    code = envelope or made.envelope
    return not offer or overlaps(offer, interest_in(code.predicate, code.input), made.parent.types)


def key_of(subscriber: PlacedInlet | Derived) -> tuple[str, int]:
    """Return a subscriber's key in `PlacedOutlet.admitted`. It includes a number, because a later
    filter may have the same name."""
    if isinstance(subscriber, Derived):
        return subscriber.name, subscriber.recovery.fence.born
    made = subscriber.makes
    return key_of(made) if isinstance(made, Derived) else ("", subscriber.id)
