"""The other systems that connectors read and write, as the contract suite sees them.

That of a connector is the class in `SYSTEMS`. It runs the real server, on a free loopback port.
"""

import os
from abc import ABC, abstractmethod
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import NoReturn

import pytest

SYSTEMS = {
    "file": ("files_for_tests", "Files"),
    "kafka": ("kafka_for_tests", "Kafka"),
    "mqtt": ("mqtt_for_tests", "Mqtt"),
    "nats": ("nats_for_tests", "Nats"),
    "postgresql": ("postgresql_for_tests", "Postgresql"),
    "s3": ("s3_for_tests", "S3"),
    "webhook": ("webhook_for_tests", "Webhook"),
    "delta": ("delta_for_tests", "Delta"),
    "lakehouse": ("delta_for_tests", "DeltaOnS3"),
    "syslog": ("syslog_for_tests", "Syslog"),
}
# These take so long to start that even their quickest test is slow.
SLOW = {"postgresql", "s3", "delta", "lakehouse"}


class System(ABC):
    """A server with one input, which a source reads, and one output, which a sink writes.

    The calls are `start`, then for each test `fresh` and the others, and last `stop`. The
    guarantees are not stated here: they are those that the connectors of the two URLs declare.
    """

    has_server = True
    burst = 20  # records that flow in 20 ms; its sink must keep up with them
    has_source = has_sink = True  # else a file stands in: see `SinkOnly` and `SourceOnly`
    holds_json = True  # else `put` gets only well-formed orders, and gives them its own form
    keeps_only_for_sessions = False  # a source gets only what comes after its first start

    def __init__(self, folder: Path) -> None:
        self.folder = folder  # empty, for the server's data and log

    @abstractmethod
    def start(self) -> None:
        """Return when the server answers; at once if it runs. After `stop` it has the same port
        and data. Call `missing` if it is not installed."""

    @abstractmethod
    def stop(self) -> None:
        """SIGKILL the server, if it runs."""

    def restart(self) -> None:
        """End the server and start it again. Override it if only an orderly end keeps its data."""
        self.stop()
        self.start()

    @abstractmethod
    def fresh(self) -> None:
        """From now on, input and output are new and empty: other topics, say."""

    @abstractmethod
    def source_url(self) -> str:
        """Of the input, with options in its query: one partition, that never ends, with the best
        guarantee that the connector has. The suite calls `put` only once the source is running."""

    @abstractmethod
    def sink_url(self) -> str:
        """Of the output, with the best guarantee that the connector has, and in one order."""

    @abstractmethod
    def round_trip_urls(self) -> tuple[str, str] | None:
        """Of a sink, and of a source that reads what it writes; None if there is no such pair.
        The rows have an increasing `id`."""

    @abstractmethod
    def put(self, records: list[bytes]) -> None:
        """Add JSON texts without line breaks to the input, some of them malformed, and up to
        20,000 of 1 kB. Return when the server has them. It may be called by another thread."""

    @abstractmethod
    def written(self) -> list[dict]:
        """All that a careful reader of the output has seen since `fresh`, in order, repetitions
        included. It is polled, and should be quick."""

    @abstractmethod
    def unread(self) -> int | None:
        """Records of the input that still wait, unsent or unacknowledged, by the server's own
        counters; None if it has none."""


def available() -> list[str]:
    return [name for name, (module, _) in SYSTEMS.items() if find_spec(module)]


def system_class(name: str) -> type[System]:
    module, cls = SYSTEMS[name]
    return getattr(import_module(module), cls)


def missing(what: str) -> NoReturn:
    """Skip a test whose server is not installed; in continuous integration, fail it."""
    if os.environ.get("CI") == "true":
        pytest.fail(f"needs {what}")
    pytest.skip(f"needs {what}")
