"""Which frames may be compressed together.

Whoever can put text beside a secret, and sees the compressed size, can guess the secret piece by
piece. So events share a context only within one stream of a supplier and one flow, which has one
right. Heartbeats, credit, acknowledgements and members, all names and counters, share another.
No other frame is compressed: it may hold passwords, code, state, or requests of several members.
"""

from __future__ import annotations

from collections.abc import Hashable

from activebroker.core.errors import ProtocolError
from activebroker.core.names import member_of
from activebroker.node.registrar.messages import MARK, FromRegistrar, ToRegistrar, unseal
from activebroker.protocol import parcel
from activebroker.protocol.flows import Acknowledged, CreditReturned, StreamAcknowledged
from activebroker.protocol.frame import decode
from activebroker.protocol.messages import Bundle, Heard, MembersChanged, compression_context
from activebroker.transport.pieces import WHOLE

_ROUTINE = Heard, Acknowledged, CreditReturned, StreamAcknowledged, Bundle, MembersChanged
_CONTROL = "control"


def context_of(head: bytes, sender: str) -> Hashable:
    """What names the context of a frame; None if it is not to be compressed."""
    if head[:1] != parcel.MARK:
        return _of_frame(head, sender)
    if not isinstance(wrapped := parcel.unwrap(head), parcel.Parcel):
        return None
    ends = wrapped.origin, wrapped.target
    if (context := _of_frame(wrapped.head, wrapped.origin)) is None:
        return None
    # The origin chooses the head, so that alone must not lead into the context of another.
    return tuple(map(member_of, ends)) if context == _CONTROL else ends, context


def _of_frame(head: bytes, sender: str) -> Hashable:
    if len(head) > WHOLE:
        return None
    try:
        if head[:1] == MARK:
            letter = unseal(head, sender).body
            is_routine = isinstance(letter, ToRegistrar | FromRegistrar) and all(
                isinstance(decode(parts[0]).body, _ROUTINE) for parts in letter.frames if parts
            )
            return _CONTROL if is_routine else None
        body = decode(head).body
    except ProtocolError:  # the receiver reports it
        return None
    if context := compression_context(body):
        return (context,)
    return _CONTROL if isinstance(body, _ROUTINE) else None
