"""Keeps a record of each supplier with a spool, so that the fabric knows it while it is away."""

from __future__ import annotations

from msgspec.structs import replace

from activebroker.directory.engine.context import Context, Done
from activebroker.directory.model.channels import Root
from activebroker.protocol.devices import ReportSpool


def reported(context: Context, body: ReportSpool, done: Done) -> None:
    root = context.graph.channels.get(body.channel)
    if isinstance(root, Root) and (device := root.devices.get(body.supplier)) is not None:
        root.devices[body.supplier] = replace(device, backlog=body.backlog, dropped=body.dropped)
    done(None, None)
