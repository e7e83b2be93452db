"""POST: publishes events."""

from __future__ import annotations

import gzip
import io
import zlib
from functools import partial
from typing import Annotated

from fastapi import APIRouter, Query, Request

from activebroker.http.errors import Refusal
from activebroker.http.guard import too_large
from activebroker.http.publisher import Publication, Published, publish
from activebroker.http.routes.channels import Name
from activebroker.http.sessions import Client
from activebroker.protocol.numbered import LAST_BATCH

router = APIRouter(tags=["events"])
SupplierName = Annotated[
    str | None,
    Query(
        min_length=1,
        max_length=200,
        description="Filters keep their state by this name. By default the port's own.",
    ),
]
_BODY = {
    "required": True,
    "description": "Contents of the channel's type. It may have Content-Encoding: gzip.",
    "content": {
        "application/json": {
            "schema": {
                "anyOf": [{"type": "object"}, {"type": "array", "items": {"type": "object"}}]
            }
        },
        "application/x-ndjson": {"schema": {"type": "string"}},
    },
}


@router.post(
    "/channels/{name}/events", summary="Publish events", openapi_extra={"requestBody": _BODY}
)
async def publish_events(
    request: Request,
    name: Name,
    session: Client,
    supplier: SupplierName = None,
    ack: Annotated[bool, Query(description="Wait until no crash can lose them.")] = False,
    batch: Annotated[
        int | None,
        Query(
            ge=0,
            le=LAST_BATCH,
            description="A number that grows with each batch of `supplier`, and so makes a retry "
            "harmless. It implies `ack`, and needs a log or a kept filter at a broker.",
        ),
    ] = None,
) -> Published:
    """All records are published, or none."""
    headers, body = request.headers, await request.body()
    if (encoding := headers.get("content-encoding", "").lower()) not in ("", "identity"):
        most = request.app.state.options.max_body
        body = await session.run(partial(_inflated, body, encoding, most))
    lines = any(each in headers.get("content-type", "") for each in ("ndjson", "jsonl", "lines"))
    return await publish(session, Publication(name, body, lines, supplier, ack, batch))


def _inflated(body: bytes, encoding: str, most: int) -> bytes:
    if encoding != "gzip":
        raise Refusal(415, "InvalidOption", f"Content-Encoding is gzip or none; got {encoding!r}.")
    try:
        whole = gzip.GzipFile(fileobj=io.BytesIO(body)).read(most + 1)
    except (OSError, EOFError, zlib.error) as error:
        raise Refusal(400, "InvalidOption", f"The body is not gzip: {error}.") from None
    if len(whole) > most:
        raise too_large(most)
    return whole
