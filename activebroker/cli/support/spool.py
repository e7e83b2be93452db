"""What `pub` and `run` share about `--spool`."""

from __future__ import annotations

from typing import Annotated, Any, cast

import msgspec
import typer

from activebroker.core.timeouts import JOIN_TIMEOUT, PUBLISH_TIMEOUT
from activebroker.fabric import Fabric
from activebroker.fabric.session.spooled_membership import SpooledMembership
from activebroker.io import Url
from activebroker.spool.options import Spool

SpoolOption = Annotated[
    str | None,
    typer.Option(
        "--spool",
        metavar="DIR",
        help="Store events here until their fabric has them. Options follow a question mark: "
        "DIR?max_bytes=1000000&when_full=drop_oldest&keep_seconds=86400.",
    ),
]


class _Options(msgspec.Struct):
    keep_seconds: float | None = None
    max_bytes: int = Spool.max_bytes
    when_full: Any = Spool.when_full


def spool_of(text: str | None) -> Spool | None:
    if text is None:
        return None
    options = Url.parse(f"file://{text}").settings(_Options)
    return Spool(text.partition("?")[0], **msgspec.structs.asdict(options))


def deliver(fabric: Fabric) -> None:
    """Send the backlog, if the fabric is in reach and takes it."""
    membership = cast(SpooledMembership, fabric._membership)
    membership._reconnector.await_attempt(JOIN_TIMEOUT)
    lanes, before = list(membership.spool.lanes.values()), None
    while (left := sum(lane.backlog for lane in lanes)) != before:
        before = left
        membership.await_lanes(lanes, lambda lane: not lane.backlog, PUBLISH_TIMEOUT)
