"""Derives a channel from several parents: the filter is analysed once for each of them."""

from __future__ import annotations

from collections.abc import Sequence

from activebroker.core.errors import InvalidFilter
from activebroker.fabric.channel import Channel
from activebroker.fabric.membership import Membership
from activebroker.filters import FilterSpec
from activebroker.filters.branches import pack_join
from activebroker.protocol.requests import Derive
from activebroker.spark import SparkPlace


def derive_from(
    membership: Membership,
    parents: Sequence[Channel],
    filter: object,
    at: str | SparkPlace,
    name: str | None,
    lease: float | None,
) -> Channel:
    """See `Fabric.derive`."""
    listed = isinstance(parents, list | tuple) and all(isinstance(p, Channel) for p in parents)
    if not listed or len(parents) < 2:
        raise InvalidFilter(
            "Expected a list of two or more channels, as in fabric.derive([orders, quotes], Join); "
            f"got {parents!r}. For one parent, use channel.derive(filter)."
        )
    if strange := [each for each in parents if each._membership is not membership]:
        raise InvalidFilter(
            f"Channel {strange[0].name!r} was opened with another fabric: open it with this one."
        )
    spec = FilterSpec.of(filter)
    types = [(each.name, spec.input_type(each.type)) for each in parents]
    envelope, output, branches = pack_join(
        spec, types, key=membership.signing_key, named=bool(name) or lease is None
    )
    membership.register(output)
    first = parents[0].name
    known = membership.at_place(
        at,
        lambda place: membership.derive_channel(
            Derive(first, name, envelope, place, membership.node, lease, branches=branches)
        ),
    )
    channel = Channel._of(membership, known)
    channel._derived = spec.continuing(envelope), types[0][1]
    return channel
