"""A table in a fabric, as its user holds it, and the method of a channel that creates one."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Generic, TypedDict

from msgspec.structs import astuple

from activebroker.core.errors import Closed, InvalidArgument
from activebroker.core.generics import T, T_co
from activebroker.core.limits import MAX_TABLE_BYTES
from activebroker.core.names import fitted
from activebroker.core.timeouts import REQUEST_TIMEOUT
from activebroker.directory.topology.parts import SUPPLIER
from activebroker.events import EventType
from activebroker.fabric.dead_letters import DeadLetters
from activebroker.fabric.requests.since import Since, starts
from activebroker.fabric.session.membership import Membership
from activebroker.filters.event_time.settings import TimeUnit
from activebroker.filters.tables.reference import TableSpec
from activebroker.filters.tables.store import Pin
from activebroker.filters.tables.table import Table, checked_unit
from activebroker.pickling.identity import text_digest
from activebroker.protocol.requests import CloseChannel, Derive
from activebroker.protocol.tables import ReadTable, SyncTable
from activebroker.shipping.envelopes.signed_envelope import signer
from activebroker.shipping.system_envelopes import pack_keeper

Key = str | Sequence[str]


class TableHandle(Table[T_co]):
    """A `Table` in the program that has created it.

    A lookup in the program first waits as `sync` does, so it is much slower than one in a filter.
    With `time=`, it finds the latest row.
    """

    def __init__(self, name: str, spec: TableSpec, type: EventType, deleted: object) -> None:
        super().__init__(name, spec, type)
        self._deleted = deleted
        self._joined: Membership | None = None

    def _derive(
        self,
        membership: Membership,
        parent: str,
        at: str | None,
        keep: bool,
        since: Since | None = None,
    ) -> None:
        if not isinstance(at, str | None):
            raise InvalidArgument(f"A table is kept at one broker: at is its name; got {at!r}.")
        envelope = pack_keeper(self.type, self.spec, self._deleted, key=membership.signing_key)
        lease = None if keep else membership.lease
        deriving = Derive(
            parent,
            self.name,
            envelope,
            at or SUPPLIER,
            membership.node,
            lease,
            since=starts({parent: since}),
        )
        self._is_new = membership.derive_channel(deriving).later is None
        self._joined = membership

    @property
    def _membership(self) -> Membership:
        if (membership := self._original._joined) is None:
            raise Closed(f"Table {self.name!r} is in no fabric: derive a filter that reads it.")
        return membership

    @property
    def errors(self) -> DeadLetters:
        """The rows that the table has refused, such as those without a key."""
        return self._membership.failures(self.name)

    def sync(self, timeout: float = REQUEST_TIMEOUT) -> None:
        """Wait until the rows published so far are in effect for all events published afterwards.

        That excludes suppliers that the fabric has declared dead.

        Raises DeadlineExceeded and Closed.
        """
        self._membership.request(SyncTable(self.name, timeout), timeout + REQUEST_TIMEOUT)

    def move(self, to: str, *, timeout: float = 30.0) -> None:
        """Take in the table's changes at another broker. Raises UnknownPlace, MoveFailed."""
        self._membership.move(self.name, to, timeout)

    def close(self) -> None:
        """Delete the table. The filters that read it end with an error."""
        self._membership.close_channel(CloseChannel(self.name))

    def _pin(self) -> Pin:
        reading = ReadTable(self.name, REQUEST_TIMEOUT)
        pin: Pin = self._membership.request(reading, 2 * REQUEST_TIMEOUT)
        return pin


class TableOptions(TypedDict, total=False):
    """The keyword arguments of `Channel.table` whose types do not depend on the rows'."""

    time: str | None
    time_unit: TimeUnit
    max_bytes: int
    at: str | None
    name: str | None
    keep: bool
    since: Since | None


class TableMaker(Generic[T]):
    """A base class of `Channel`."""

    name: str
    type: EventType
    _membership: Membership

    def table(
        self,
        key: Key,
        *,
        time: str | None = None,
        time_unit: TimeUnit = "s",
        deleted: str | Callable[[T], object] | None = None,
        max_bytes: int = MAX_TABLE_BYTES,
        at: str | None = None,
        name: str | None = None,
        keep: bool = False,
        since: Since | None = None,
    ) -> TableHandle[T]:
        """Create a table of the last event for each key, in which filters can look keys up.

        `key` is a field, or several. A tombstone removes its key, and so does an event for which
        `deleted`, a field or a function, is true. If the channel has a log, the table begins at its
        start, or at `since`.

        With `time`, a field, the table keeps all rows, and a filter finds the one that was valid at
        the time in the same field of its current event; see `Table.as_of`. Numbers count in
        `time_unit`.

        The broker `at` takes in the changes. The table lives as long as this process or a filter
        that reads it; with `keep`, until it is closed. The same call finds it again. It stops with
        LimitExceeded if it outgrows `max_bytes`.

        In the table of an invited member with a `where`, a forbidden row or deletion removes the
        row with the same key. If rows of different regions share ids, use `key=("region", "id")`.
        Forbidden rows remove nothing if the table has `time` or an enum in its key, or if the
        member may publish to the channel's root; the call then issues a FilterWarning.

        For Kafka's tombstones, give the source `key=` too, and give the other fields of a class
        defaults. On a `Json` channel, a row without the field of `deleted=` stays. If no row has
        had that field and one has a similar name, the process that keeps the table logs a warning.
        A map's result for a tombstone is a tombstone too; keep the key and the field of `deleted`
        in it.

        `max_bytes` counts the rows as stored, including replaced rows that a reader's checkpoint
        may need. A pipeline can raise it and keep the rows. A reader that recovers also waits for
        the directory's disk with each batch. If a fabric without data directories is lost, the
        table begins again with its log, or empty with a warning.

        An invited member may read another's table only if it may subscribe to all its rows. A
        member's own table is kept at a broker with the fabric's key.

        Raises InvalidArgument, UnknownField, UnknownPlace, NameTaken and Closed.
        """
        spec = spec_of(key, time, time_unit, max_bytes)
        membership = self._membership
        # A member's table has only the rows that its rights allow.
        same = astuple(spec), deleted, repr(since), signer(membership.signing_key)
        name = name or self._earlier_table(spec, deleted, since)
        name = name or name_of(f"{self.name}.table", self.type.fingerprint, *same)
        table: TableHandle[T] = TableHandle(name, spec, self.type, deleted)
        table._derive(membership, self.name, at, keep, since)
        return table

    def _earlier_table(self, spec: TableSpec, deleted: object, since: Since | None) -> str:
        """In a pipeline, the name that a table without one has had with another `max_bytes`."""
        return ""


def spec_of(
    key: Key, time: str | None = None, time_unit: str = "s", max_bytes: int = MAX_TABLE_BYTES
) -> TableSpec:
    fields: Any = tuple(key) if isinstance(key, list | tuple) else (key,)
    return TableSpec(fields, time, checked_unit(time or "", time_unit), max_bytes)


def name_of(stem: str, *definition: object) -> str:
    """The same in each run of a program, since the pickles of filters have it."""
    return fitted(f"{stem}-{text_digest(object, *definition)[:10]}")
