"""A stand-in for the fabric, which records the steps that a pipeline's function asks for."""

import hashlib
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property, partial
from itertools import count
from os import PathLike
from typing import Any, NoReturn, Protocol, cast

from msgspec.structs import replace

from activebroker.core.errors import (
    DataUnavailable,
    InvalidArgument,
    InvalidOption,
    NameTaken,
    check_text,
)
from activebroker.core.names import fitted, is_feed
from activebroker.directory.topology.parts import CONSUMER, SPARK, SUPPLIER
from activebroker.events import JSON, EventType, Json, describe, type_of
from activebroker.fabric import connectors
from activebroker.fabric.actor_place import pool_for
from activebroker.fabric.auto import Auto, AutoMode
from activebroker.fabric.channel import Channel
from activebroker.fabric.each_zone import EachZone
from activebroker.fabric.letter_sinks import feed_name, lacks_fields, source_spec
from activebroker.fabric.loaded_table import SourcedTable, load_table
from activebroker.fabric.pipelines.tables import makes_same_rows
from activebroker.fabric.requests.derivation import Packed, Wanted, pack_rules, pack_steps
from activebroker.fabric.requests.division import in_groups, is_several, places_of
from activebroker.fabric.requests.since import Since, starts
from activebroker.fabric.requests.zones import check_in_zones
from activebroker.fabric.session.membership import Described, Membership
from activebroker.fabric.stream_join import derive_from, for_parents
from activebroker.fabric.table_handle import Key, TableHandle
from activebroker.filters.tables.reference import TableSpec, name_of
from activebroker.filters.tables.table import references_in
from activebroker.io.connector import Connector
from activebroker.io.url import identity
from activebroker.protocol.pipelines import ANYWHERE, POOL, Revision, Step
from activebroker.protocol.requests import Derive, ReadPipeline
from activebroker.protocol.sources import Readers
from activebroker.protocol.specs import BY_SUPPLIER, DIRECT, Ordering
from activebroker.runtime.connectors import factory
from activebroker.shipping.system_envelopes import pack_keeper, pack_sink
from activebroker.shipping.upgrades.next_version import Migrate
from activebroker.spark_engine.jobs.place import SparkPlace

UNNAMED = "unnamed step "  # and a number, until the step is matched with the last revision
_OF_CHANNELS = {"derive", "derive_each", "map", "flat_map", "map_batches", "table", "log"}
_OF_CHANNELS |= {
    "filter",
    "union",
    "add_source",
    "add_sink",
    "errors",
    "name",
    "type",
    "extraction",
    "parent",
    "routing",
    "order",
}


class Target(Protocol):
    """The fabric to which a pipeline is applied."""

    _membership: Membership

    def channel(
        self, name: str, type: Any = ..., *, routing: Any = ..., order: Any = ...
    ) -> Channel: ...


@dataclass(slots=True)
class Recorded:
    """A step, with what only the process that has recorded it has."""

    step: Step
    packed: Packed | None = None
    inputs: tuple[EventType, ...] = ()  # the types of its parents
    connector: Connector | None = None
    wanted: Wanted | None = None
    pack: Callable[..., Packed] | None = None  # its filter, for other parents
    places: Readers | None = None  # among which a source or a sink has asked to be divided
    in_zones: bool = False  # it runs at `EachZone`, or its first half does

    @property
    def on_spark(self) -> bool:
        """Whether it moves to Spark once the revision is in force."""
        return self.wanted is not None and isinstance(self.wanted.at, SparkPlace)

    def keep_keys_apart(self, key: bytes) -> None:
        """Pack the step again, with instances for each supplier unless its class sets `shared`."""
        assert self.packed is not None and self.wanted is not None
        given, self.wanted = self.packed.filter, self.wanted._replace(keys_apart=True)
        self.pack = partial(pack_steps, wanted=self.wanted, key=key)
        if isinstance(given, Mapping):
            self.packed = pack_rules(given, self.inputs[0], self.wanted, key)
        else:
            self.packed = self.pack(given, [(self.step.parents[0], self.inputs[0])])
        self.step = replace(self.step, envelope=self.packed.envelope)

    def rename_parents(self, parents: tuple[str, ...]) -> None:
        """A join is packed again, since its code has the names of its parents."""
        before, self.step = self.step.parents, replace(self.step, parents=parents)
        if self.step.branches and parents != before:
            assert self.pack is not None and self.packed is not None
            filter = for_parents(self.packed.filter, dict(zip(parents, before, strict=True)))
            new = self.packed = self.pack(filter, list(zip(parents, self.inputs, strict=True)))
            gone = (e for e in before if e.startswith(UNNAMED) and e not in parents)
            if any(each.encode() in new.envelope.body for each in gone):
                raise InvalidArgument(
                    f"{new.envelope.name} uses the name of a parent that has none yet: give that "
                    "step name=."
                )
            self.step = replace(self.step, envelope=new.envelope, branches=new.branches)


@dataclass(slots=True)
class Recording:
    """All that a pipeline's function has asked for."""

    pipeline: str
    steps: list[Recorded] = field(default_factory=list)  # parents first
    roots: dict[str, dict[str, Any]] = field(default_factory=dict)  # the arguments to open each
    tables: dict[str, SourcedTable] = field(default_factory=dict)
    backfill: object = None  # that a step has asked for
    place: Readers | None = None  # for the steps without one; None: that of the last revision
    auto: Auto | None = None  # if it was given; it then chooses among `place`
    migrations: Mapping[str, Migrate] = field(default_factory=dict)  # by the names of steps
    function: object = None
    message: str = ""

    def leave_out_feeds(self) -> list[str]:
        """Remove the sinks of dead letters, with their sources. Returns the names of the sinks."""
        own = [each.step for each in self.steps if is_feed(each.step.parents[0])]
        self.steps[:] = [each for each in self.steps if not is_feed(each.step.parents[0])]
        self.roots = {name: each for name, each in self.roots.items() if not is_feed(name)}
        return [step.name for step in own if step.kind == "sink"]

    def leave_out_logs(self) -> None:
        """The steps below a log read its parent instead, from the first event on."""
        above: dict[str, str] = {}
        for each in self.steps:
            step = each.step
            if step.branches and above.keys() & {*step.parents}:
                raise InvalidArgument(f"Join {step.name!r} reads a log: name the log's parent.")
            each.step = replace(
                step, parents=tuple(above.get(e, e) for e in step.parents), since={}
            )
            if step.kind == "log":
                above[step.name] = each.step.parents[0]
        self.steps[:] = [each for each in self.steps if each.step.name not in above]


def _refuse(call: str) -> NoReturn:
    raise InvalidArgument(
        f"A pipeline cannot use {call}. Its function only declares channels, filters, tables, "
        "logs, sources and sinks, which are created after it has returned. Call that after "
        "`apply`, on the real fabric."
    )


def _anywhere(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options of a step with a place, if they name none."""
    return {**options, "at": ANYWHERE if options.get("at") is None else options["at"]}


class RecordingFabric:
    """What a pipeline's function gets. It is also the membership of the recorded channels.

    A `placeless` recording ignores every `at=`, for a run in one process or on Spark.
    """

    lease = None  # all is kept
    may_outlive_program = True

    def __init__(self, fabric: Target, pipeline: str, placeless: bool = False) -> None:
        self.recording, self.placeless = Recording(pipeline), placeless
        self._fabric, self._real = fabric, fabric._membership
        self._channels: dict[str, Channel] = {}
        self.signing_key, self.register = self._real.signing_key, self._real.register
        self.node = self._real.node
        # Without a broker, sources and sinks run in this process.
        self.is_alone = placeless or not (
            self._real.address or any(each.broker for each in self._real.excerpt().members)
        )

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("_"):
            raise AttributeError(name)
        _refuse(f"fabric.{name}")

    @cached_property
    def _last(self) -> Revision:
        """Tables are matched with it at once, since the code of their readers has their names."""
        name, last = self.recording.pipeline, None
        with suppress(DataUnavailable):  # the apply reports that
            last = self._real.request(ReadPipeline(name)).last
        return last or Revision(name, 0)

    def channel(
        self,
        name: str,
        type: object = None,
        *,
        routing: str | None = None,
        order: Ordering | None = None,
    ) -> Channel:
        """See `Fabric.channel`."""
        check_text(name, "name")
        if name not in self._channels:
            self.recording.roots[name] = {"type": type, "routing": routing, "order": order}
            events = self._fabric.channel(name).type if type is None else type_of(type)
            self._channels[name] = self._channel(name, events, None)
        return self._channels[name]

    def derive(self, parents: Sequence[Channel], filter: object, **options: Any) -> Channel:
        """See `Fabric.derive`."""
        options.pop("keep", None)
        given = {"at": ANYWHERE, "name": None, "since": None, "groups": None, "ordered": True}
        options = {**given, **options}
        return derive_from(cast("Membership", self), parents, filter, lease=None, **options)

    def table(self, source: object, /, key: Key, **options: Any) -> TableHandle:
        """See `Fabric.table`."""
        self.take_tables(table := load_table(source, key, **options))
        table._home = self
        return table

    def _table_channel(self, table: TableHandle) -> Channel:
        """Return the output of a table's keeper, from which a view derives its first step."""
        self.take_tables(table)
        if table.name not in self._channels:
            self._channels[table.name] = self._channel(table.name, table.type, table.name)
        return self._channels[table.name]

    def _step_name(self, kind: str, *definition: object) -> str:
        """Return the name of a view without one. It stays when the view's functions change."""
        names = (name_of(f"{self.recording.pipeline}.{kind}", *definition, n) for n in count())
        return next(name for name in names if name not in self._channels)

    def _set_place(self, at: object, groups: int | None) -> None:
        """Note the arguments of `apply`. Raises InvalidOption."""
        if isinstance(at, Auto):
            self.recording.auto = at
            at = (self.central_brokers() or None) if at.among is None else at.among
            groups = groups if at else None
        if at is not None:
            places = places_of([at] if isinstance(at, str) else at, self.recording.pipeline)
            self.recording.place = in_groups(places, groups)
        elif groups is not None:
            raise InvalidOption("groups is for a pipeline at several places: give at= too.")

    def auto_mode(self) -> AutoMode:
        """Whether the revision has `Auto`. Without an `at=`, it continues as the last one."""
        auto, last = self.recording.auto, self._last
        if auto is not None:
            return "all" if auto.among is None else "among"
        if self.recording.place is not None or self.placeless:
            return ""
        if last.auto == "all" and last.place is not None:
            self.recording.place = replace(last.place, brokers=tuple(self.central_brokers()))
        return last.auto

    def central_brokers(self) -> list[str]:
        """The brokers for `Auto()`: those that it had, which may only be away, and those of the
        central zone."""
        last = self._last
        earlier = last.place.brokers if last.auto == "all" and last.place else ()
        zones = self._real.request(ReadPipeline(self.recording.pipeline)).zones
        return [*dict.fromkeys([*earlier, *next(iter(zones.values()), ())])]

    def take_tables(self, filter: object) -> None:
        """Note the tables of files and URLs that a filter reads, before it is packed."""
        for reference in references_in(filter):
            if isinstance(table := reference._original, SourcedTable):
                table._enter_pipeline(self._last.tables)
                table._at = None if self.placeless else table._at
                reference.name, reference.ref = table.name, replace(reference.ref, name=table.name)
                if (twin := self.recording.tables.get(table.name)) is not None:
                    table._check_twin(twin._reading)
                self.recording.tables[table.name] = table

    def add(self, recorded: Recorded) -> None:
        step = recorded.step
        check_text(step.name, "name")
        if step.at == SPARK or (step.at == CONSUMER and self._real.address):
            raise InvalidArgument(
                f"A step of a pipeline outlives this process, so it cannot run at {step.at!r}: "
                "name a broker, or leave out at=."
            )
        if step.name in self._channels or any(
            e.step.name == step.name for e in self.recording.steps
        ):
            raise NameTaken(f"The pipeline has the name {step.name!r} twice: change one.")
        self.recording.steps.append(recorded)

    def add_channel(self, recorded: Recorded, type: EventType) -> Channel:
        self.add(recorded)
        name, parents = recorded.step.name, recorded.step.parents
        self.register(type)
        self._channels[name] = self._channel(name, type, parents[0])
        return self._channels[name]

    def derive_channel(self, body: Derive) -> Described:
        """Record a log or a table."""
        if body.channel.startswith(UNNAMED) and UNNAMED in (name := body.name or ""):
            raise InvalidArgument("A log or a table of a step without a name needs name=.")
        name, type = body.name or "", self._channels[body.channel].type
        at = ANYWHERE if body.at in ("", SUPPLIER) or self.placeless else body.at
        step = Step(name, "log" if body.log else "table", (body.channel,), describe(type), at)
        step = replace(step, envelope=body.envelope, since=body.since, log=body.log)
        self.add_channel(Recorded(step), type)
        return Described(name, type, body.channel, DIRECT, BY_SUPPLIER, None, False, None)

    def _channel(self, name: str, type: EventType, parent: str | None) -> Channel:
        return RecordedChannel(cast("Membership", self), name, type, parent, DIRECT, BY_SUPPLIER)


class RecordedChannel(Channel):
    """A channel of a pipeline that is being recorded."""

    def __getattribute__(self, name: str) -> Any:
        if name not in _OF_CHANNELS and not name.startswith("_") and hasattr(Channel, name):
            _refuse(f"channel.{name}")
        return super().__getattribute__(name)

    @property
    def _recorder(self) -> RecordingFabric:
        return cast("RecordingFabric", self._membership)

    @property
    def errors(self) -> Any:
        return _RecordedErrors(self._recorder, self.name)

    def derive(self, filter: object, **options: Any) -> Channel:
        return cast("Channel", super().derive(filter, **_anywhere(options)))  # type: ignore[call-overload]

    def union(self, *others: Channel, **options: Any) -> Channel:
        options.setdefault("at", ANYWHERE)
        return super().union(*others, **options)

    def _take_back(self) -> None:
        pass  # nothing is derived yet

    def derive_each(self, filters: Mapping[str, object], **options: Any) -> Channel:
        self._recorder.take_tables(filters)
        return super().derive_each(filters, **_anywhere(options | {"keep": True}))

    def log(self, path: str | PathLike[str], **options: Any) -> Channel:
        if self._recorder.placeless:
            options["at"] = self._recorder.node
        return self._recorder.channel(super().log(path, **options).name)

    def _earlier_table(self, spec: TableSpec, deleted: object, since: Since | None) -> str:
        recorder, key = self._recorder, self._recorder.signing_key
        new = pack_keeper(self.type, spec, deleted, key=key)
        own = (self.name,), self.type.fingerprint, starts({self.name: since})
        for old in recorder._last.steps:
            is_free = (
                re.search(r"\.table-[0-9a-f]{10}$", old.name) and old.name not in recorder._channels
            )
            is_alike = (old.parents, old.type.fingerprint, old.since) == own
            if is_free and is_alike and makes_same_rows(old.envelope, new, key):
                return old.name
        return ""

    def _end_of_replay(self, since: object, until: object) -> None:
        if until is not None:
            raise InvalidArgument(
                "The steps of a pipeline do not end, so they take no until=. To run a past range "
                "again, call derive on the real fabric."
            )

    def _derive(self, filter: object, wanted: Wanted, others: Sequence[Channel] = ()) -> Channel:
        self._recorder.take_tables(filter)
        # Its name is no part of a partial aggregation's identity, as that of a kept channel is not.
        name = wanted.name or f"{UNNAMED}{len(self._recorder.recording.steps)}"
        if self._recorder.placeless:
            wanted = wanted._replace(at=ANYWHERE, partitioning=None)
        return super()._derive(filter, wanted._replace(name=name, lease=None), others)

    def _deploy(self, packed: Packed, wanted: Wanted) -> Channel:
        recorder = self._recorder
        wanted = wanted._replace(at=ANYWHERE) if recorder.placeless else wanted
        at, pool = wanted.at, pool_for(wanted.at, packed.envelope.name)
        at = at if isinstance(at, str) else ANYWHERE if pool is None else POOL
        name = wanted.name or f"{UNNAMED}{len(recorder.recording.steps)}"
        parents = tuple(dict(packed.branches)) or (self.name,)
        step = Step(
            name,
            "filter",
            parents,
            packed.envelope.output,
            at,
            not name.startswith(UNNAMED),
            packed.envelope,
            packed.branches,
            packed.partial and packed.partial.envelope,
            wanted.partitioning,
            starts(wanted.since),
            pool=pool,
        )
        if in_zones := isinstance(wanted.at, EachZone):
            check_in_zones(packed, wanted)
        recorder.recording.backfill = wanted.backfill or recorder.recording.backfill
        inputs = tuple(recorder.channel(each).type for each in parents)
        pack = partial(pack_steps, wanted=wanted, key=recorder.signing_key)
        channel = recorder.add_channel(
            Recorded(step, packed, inputs, wanted=wanted, pack=pack, in_zones=in_zones),
            packed.output,
        )
        channel.extraction = packed.extraction
        return channel

    def add_source(
        self, source: Any, /, *, paused: bool = False, keep: bool = False, **options: Any
    ) -> Any:
        if self.parent is not None:
            raise InvalidArgument("A derived channel has no sources: add it to a channel above.")
        recorded = self._connector("source", f"{self.name}.from", source, **options)
        recorded.step = replace(recorded.step, paused=paused, keep=keep)
        self._recorder.add(recorded)
        return _RecordedConnector(recorded.step.name)

    def add_sink(self, sink: Any, /, **options: Any) -> Any:
        recorder = self._recorder
        recorded = self._connector("sink", f"{recorder.recording.pipeline}.to", sink, **options)
        assert recorded.connector is not None
        paced = connectors.is_paced(recorded.connector)
        envelope = pack_sink(self.type, key=recorder.signing_key, paced=paced)
        recorded.step = replace(recorded.step, envelope=envelope)
        recorder.add(recorded)
        return _RecordedSink(recorded.step.name, _RecordedErrors(recorder, recorded.step.name))

    def _connector(
        self,
        kind: Any,
        stem: str,
        given: Any,
        /,
        at: Any = None,
        name: str | None = None,
        **options: Any,
    ) -> Recorded:
        """Without a name, it is known by its URL, wherever it runs and whatever is above it."""
        recorder = self._recorder
        at = None if recorder.placeless else at
        places = places_of(at, name or kind) if is_several(at) else None
        at = None if places else at
        place = at or (None if recorder.is_alone else ANYWHERE)
        connector, url = connectors.connector_of(given, options, place, kind)
        if not name:
            digest = hashlib.sha256(ascii(identity(url or connector.url)).encode()).hexdigest()
            name = fitted(f"{stem}-{connector.url.scheme}-{digest[:8]}")
            if any(each.step.name == name for each in recorder.recording.steps):
                raise NameTaken(
                    f"The pipeline has two {kind}s of {connector.url}: give each a name."
                )
        type = self.type if kind == "source" else None
        spec = factory.describe(name, connector, url, place is None, type)
        step = Step(spec.name, kind, (self.name,), describe(self.type), at or ANYWHERE)
        return Recorded(replace(step, connector=spec), None, (self.type,), connector, places=places)


@dataclass(frozen=True, slots=True)
class _RecordedConnector:
    name: str

    def __getattr__(self, call: str) -> NoReturn:
        if call.startswith("_"):
            raise AttributeError(call)
        _refuse(f"{call} of a source or a sink")


@dataclass(frozen=True, slots=True)
class _RecordedSink(_RecordedConnector):
    errors: _RecordedErrors


@dataclass(frozen=True, slots=True)
class _RecordedErrors:
    _recorder: RecordingFabric
    _channel: str

    def add_sink(self, sink: Any, /, **options: Any) -> Any:
        recorder, steps = self._recorder, self._recorder.recording.steps
        handle = recorder._channel("", JSON, None).add_sink(sink, **options)
        added, feed = steps[-1], feed_name(recorder.recording.pipeline, handle.name)
        recorder.channel(feed, Json)
        added.step = replace(added.step, parents=(feed,))
        spec = source_spec(feed, self._channel, not recorder.is_alone)
        recorder.add(Recorded(Step(spec.name, "source", (feed,), describe(JSON), connector=spec)))
        for each in (each for each in steps if each.step.name == self._channel):
            self._send_all_fields(each)
        return handle

    def _send_all_fields(self, recorded: Recorded) -> None:
        packed, wanted = recorded.packed, recorded.wanted
        if packed is None or wanted is None or packed.branches:
            return
        if lacks_fields((packed.partial or packed).envelope):
            filter = getattr(packed.filter, "whole") if packed.partial else packed.filter  # noqa: B009
            parents = [(recorded.step.parents[0], recorded.inputs[0])]
            key = self._recorder.signing_key
            new = recorded.packed = pack_steps(filter, parents, wanted._replace(fields="all"), key)
            half = new.partial and new.partial.envelope
            recorded.step = replace(recorded.step, envelope=new.envelope, partial=half)

    def __getattr__(self, call: str) -> NoReturn:
        if call.startswith("_"):
            raise AttributeError(call)
        _refuse(f"channel.errors.{call}")

    def __iter__(self) -> NoReturn:
        _refuse("the letters in channel.errors")

    __len__ = __iter__
