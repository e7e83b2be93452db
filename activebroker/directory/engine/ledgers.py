"""Where the dead letters of a channel are."""

from __future__ import annotations

from activebroker.directory.engine.context import Context
from activebroker.directory.model.channels import Channel, Derived
from activebroker.directory.model.dead_letter_ledger import Ledger


def ledger_of(context: Context, channel: Channel) -> Ledger:
    """The last step of a plan keeps the letters of all its steps."""
    if not isinstance(channel, Derived) or (whole := channel.outer) is None:
        return Ledger(channel.remains or context.records, channel.name)
    return Ledger(whole.remains or context.records, whole.name, channel.name)
