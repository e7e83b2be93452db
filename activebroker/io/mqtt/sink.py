"""The MQTT sink: each event is a message with QoS 1."""

from __future__ import annotations

import secrets
from collections import deque
from collections.abc import Sequence
from typing import Annotated

import msgspec

from activebroker.core.errors import ConnectorFailed
from activebroker.events import Batch
from activebroker.io.connector import Context
from activebroker.io.messages import Message, messages_of
from activebroker.io.mqtt.connection import TRANSIENT, Connection, MqttOptions, address_of
from activebroker.io.sink import Refused, Sink
from activebroker.io.topics import MQTT, Template
from activebroker.io.url import Url

LARGEST = 2**28 - 1  # bytes of a packet, by the protocol
ATTEMPTS = 3  # connections that a message alone has to end before it is blamed
_FRAMING = 10  # bytes of a packet beside its topic and payload, at most


class MqttSinkOptions(MqttOptions, kw_only=True, frozen=True):
    retain: bool = False
    window: Annotated[int, msgspec.Meta(ge=1, le=10_000)] = 100
    max_bytes: Annotated[int, msgspec.Meta(ge=1, le=LARGEST)] = LARGEST


class MqttSink(Sink):
    """`write` waits for the acknowledgements, since they tell which events are refused."""

    guarantee = "at least once"

    def __init__(self, url: Url) -> None:
        super().__init__(url)
        self.options = url.settings(MqttSinkOptions)
        self.template = Template(url.path, MQTT, wildcards=False)
        address_of(url, self.options)
        self._connection: Connection | None = None

    def open(self, context: Context) -> None:
        self.template.check(context.type)
        self._connect()

    def _connect(self) -> None:
        self.close()
        client_id = self.options.client_id or f"activebroker{secrets.token_hex(5)}"
        self._connection = Connection(self.url, self.options, client_id, clean=True)
        self._connection.open()
        limits = self._connection.limits
        if getattr(limits, "MaximumQoS", 1) < 1:
            raise ConnectorFailed(
                f"{self.url.host} does not take QoS 1. Allow it at the server.", cause="unsupported"
            )
        if self.options.retain and not getattr(limits, "RetainAvailable", True):
            raise ConnectorFailed(
                f"{self.url.host} retains nothing. Remove the option `retain`.", cause="unsupported"
            )
        self._largest: int = min(
            self.options.max_bytes, getattr(limits, "MaximumPacketSize", LARGEST)
        )
        self._window: int = min(self.options.window, getattr(limits, "ReceiveMaximum", 65_535))

    def write(self, batch: Batch) -> Sequence[Refused]:
        assert self._connection is not None
        self._connection.check()
        messages, refused = messages_of(batch, self.template)
        waiting: deque[Message] = deque()
        for message in messages:
            size = len(message.topic.encode()) + len(message.payload) + _FRAMING
            if size <= self._largest:
                waiting.append(message)
            else:
                reason = (
                    f"Its packet has {size:,} bytes, and {self.url.host} takes {self._largest:,}. "
                    "Make the event smaller, or raise the server's limit."
                )
                refused.append(Refused(message.number, reason))
        while waiting:
            if not self._send(waiting, len(waiting), refused):
                self._find_cause(waiting, refused)
        return sorted(refused)

    def _send(self, waiting: deque[Message], count: int, refused: list[Refused]) -> bool:
        """Send the first messages, and remove those that are answered. False if the connection
        has ended."""
        connection = self._connection
        assert connection is not None
        sent: deque[int] = deque()
        try:
            for left in range(count, 0, -1):
                while len(sent) < min(left, self._window):
                    topic, payload, *_ = waiting[len(sent)]
                    sent.append(connection.publish(topic, payload, self.options.retain))
                reason = connection.answer(sent.popleft())
                message = waiting.popleft()
                if reason.is_failure:
                    text = f"{self.url.host} refuses a message to {message.topic!r}: {reason}."
                    if reason.value in TRANSIENT:
                        raise ConnectionError(text)
                    remedy = "Check this user's permissions and the server's limits."
                    refused.append(Refused(message.number, f"{text} {remedy}"))
        except ConnectionError:
            if not connection.has_ended:
                raise
            return False
        return True

    def _find_cause(self, waiting: deque[Message], refused: list[Refused]) -> None:
        """A server may refuse a message by disconnecting, the only way in MQTT 3.1.1. So those that
        were in flight are sent singly. A server that is away raises, as it takes no connection."""
        self._connect()
        for _ in range(min(len(waiting), self._window)):
            for _ in range(ATTEMPTS):
                if self._send(waiting, 1, refused):
                    break
                self._connect()
            else:
                message = waiting.popleft()
                reason = (
                    f"{self.url.host} disconnects whenever it gets this message of "
                    f"{len(message.payload):,} bytes to {message.topic!r}. Check this user's "
                    "permissions and the server's limits."
                )
                refused.append(Refused(message.number, reason))
                return

    def commit(self, mark: bytes) -> None:
        """The server has acknowledged all that was written."""

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()
