"""Gives a derived channel another filter; see `Channel.upgrade`."""

from __future__ import annotations

import logging
import math
import time

from activebroker.core.errors import Cause, InvalidOption, UpgradeFailed
from activebroker.events import EventType
from activebroker.fabric.requests.input_versions import input_of, reads_more
from activebroker.fabric.session.membership import Membership
from activebroker.filters.shipping.lineage import Version
from activebroker.filters.shipping.next_version import (
    Migrate,
    Successor,
    branch_steps,
    has_code_of,
    pack_successor,
    version_of,
    without_migration,
)
from activebroker.protocol.requests import Reconfigure

log = logging.getLogger(__name__)


class Upgrades:
    """The upgrades by one `Channel` object. `later` are the versions that came after the one with
    which `derive` has found the channel: a program that runs again asks for them once more."""

    def __init__(
        self, membership: Membership, name: str, later: tuple[Version, ...] | None
    ) -> None:
        self.found = later is not None
        self._membership = membership
        self._name = name
        self._later = later or ()

    def upgrade(
        self, filter: object, migrate: Migrate | None, input: EventType | None, timeout: float
    ) -> tuple[Successor | None, bool]:
        """The filter, if the channel has it now; and whether it has changed. `input` is the type
        of the parent's events, if this process has derived the channel."""
        if not (isinstance(timeout, int | float) and 0 < timeout < math.inf):
            raise InvalidOption(f"timeout is in seconds, above 0, not {timeout!r}.")
        until = time.monotonic() + timeout
        while True:
            try:
                return self._membership.steadily(
                    lambda: self._attempt(filter, migrate, input, timeout)
                )
            except UpgradeFailed as error:
                if error.cause != Cause.OUTDATED or time.monotonic() > until:
                    raise

    def _attempt(
        self, filter: object, migrate: Migrate | None, input: EventType | None, timeout: float
    ) -> tuple[Successor | None, bool]:
        membership, key = self._membership, self._membership.signing_key
        info = membership.describe_filter(self._name)
        running = info.envelope
        derived_with = None if info.branches else input
        parents = [
            (each.name, input_of(membership, each, reader, filter, derived_with))
            for each, reader in zip(info.parents, info.branches or [running], strict=True)
        ]
        new = pack_successor(running, filter, migrate, parents, key=key)
        envelope = new.envelope
        membership.register(new.output)
        readers = zip(
            [each for _, each in new.branches] or [envelope],
            info.branches or [running],
            strict=True,
        )
        grows = any(reads_more(*each) for each in readers)
        if has_code_of(running, envelope, key):
            self._later = ()
            if running.python == envelope.python and not info.dormant and not grows:
                return None, False
            envelope = without_migration(envelope, key)  # its state is of this version already
        elif self._has_had(version_of(envelope)):
            log.warning(
                "channel %r has had the filter %s, and keeps its later one, %s. To go back, call "
                "upgrade on fabric.channel(%r).",
                *(self._name, envelope.name, running.name, self._name),
            )
            return None, False
        after, between = branch_steps(info.branches, new.branches, key)
        membership.change_filter(
            Reconfigure(self._name, envelope, membership.node, timeout, True, after, between)
        )
        self._later = ()
        return new, True

    def _has_had(self, version: Version) -> bool:
        for at, each in enumerate(self._later):
            if each.is_same(version):
                self._later = self._later[at + 1 :]
                return True
        return False
