"""Sends the files of filters to the fabric, and fetches them from there, a few blocks at a time."""

import logging
import time
from collections.abc import Iterable, Iterator, Sequence
from itertools import batched
from typing import NoReturn

from activebroker.core.errors import AccessDenied, Cause, PayloadRefused, Unreachable
from activebroker.core.names import member_of
from activebroker.core.timeouts import REQUEST_TIMEOUT
from activebroker.node.blocks.block_compression import pack
from activebroker.pickling.file_cache import PORTION, Content, Copy
from activebroker.protocol.files import KeepBlocks, block_name
from activebroker.protocol.migrations import MigrateAhead
from activebroker.protocol.requests import ApplyPipeline, Derive, Reconfigure
from activebroker.runtime.requests import Requests
from activebroker.shipping.envelopes.signed_envelope import Envelope

log = logging.getLogger(__name__)
ATTEMPTS = 3  # for a portion
PROGRESS = 5.0  # seconds between two lines about a long transfer


def files_in(request: object) -> list[Content]:
    """The files of the filters that a request brings."""
    envelopes: Iterable[Envelope | None] = ()
    match request:
        case Derive():
            envelopes = request.envelope, request.partial
        case Reconfigure() | MigrateAhead():
            envelopes = [request.envelope]
        case ApplyPipeline():
            envelopes = *request.revision.envelopes, *(each.envelope for each in request.upgrades)
    return sorted({file for each in envelopes if each is not None for file in each.files})


def send(requests: Requests, content: Content) -> None:
    """Store a file in the fabric, as far as that lacks it. Raises the errors of requests, and
    PayloadRefused if this machine has no copy either."""
    if member_of(requests.name):
        raise AccessDenied(
            f"The filter has the file {content.name}, and the filters of an invited member get no "
            "files. Read it in this process, and give the filter its values.",
            cause=Cause.NOT_GRANTED,
        )
    if not requests.call(KeepBlocks(content.id, 0, (content.id,)), REQUEST_TIMEOUT):
        return
    copy = Copy(content, lambda _: _gone(content))
    portions = batched(_with_progress(content, copy.blocks()), PORTION, strict=False)
    for number, portion in enumerate(portions, 1):
        _send(requests, content, number, dict(portion))
    _send(requests, content, 0, {content.id: copy.manifest})


def fetched(requests: Requests, files: Iterable[Content]) -> list[Copy]:
    """Return this machine's copies of files, and fetch those that it lacks. Raises as `Copy`
    does."""

    def copy(content: Content) -> Copy:
        def fetch(digests: Sequence[str]) -> Iterable[bytes]:
            names = list(map(block_name, digests))
            blocks = requests.read_blocks(names, REQUEST_TIMEOUT) or _gone(content)
            return [blocks[name] for name in names]

        return Copy(content, fetch)

    return list(map(copy, files))


def _send(requests: Requests, content: Content, number: int, blocks: dict[str, bytes]) -> None:
    keep = KeepBlocks(content.id, number, tuple(blocks))
    for _ in range(1 + ATTEMPTS):
        if not (lacking := requests.call(keep, REQUEST_TIMEOUT)):
            return
        requests.offer_blocks({block_name(each): pack(blocks[each]) for each in lacking})
    raise Unreachable(f"The fabric does not take {content.name}; see the logs of its brokers.")


def _with_progress(
    content: Content, blocks: Iterable[tuple[str, bytes]]
) -> Iterator[tuple[str, bytes]]:
    done, due = 0, time.monotonic() + PROGRESS
    for block in blocks:
        yield block
        done += len(block[1])
        if time.monotonic() > due:
            due = time.monotonic() + PROGRESS
            log.info("sent %d of %d MB of %s", done / 1e6, content.size / 1e6, content.name)


def _gone(content: Content) -> NoReturn:
    raise PayloadRefused(
        f"The fabric lacks the file {content.name}, or cannot read it. Deploy the filter again "
        "from a machine that has it."
    )
