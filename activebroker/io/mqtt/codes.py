"""What the reason codes of MQTT 5 mean for a connector. The client translates those of 3.1.1.

- If the server is busy, unavailable, shutting down, over a quota or rate, says to use another
  server, or gives an unspecified error, the connector retries. A sink slows down and continues at
  the refused message; messages that overtook it are sent again.
- A message that is not authorized, too large, or has an invalid topic or payload becomes a dead
  letter.
- If the server disconnects without a reason, the sink sends an accepted message twice more, as a
  test. If the server takes that message and disconnects three times for the suspect one, the
  suspect becomes a dead letter. If the server has never accepted a message, 20 s of disconnections
  suffice.
- A wrong login, a ban, a denied subscription, a missing feature or "server moved" fails the
  connector.
"""

UNSPECIFIED, IMPLEMENTATION_SPECIFIC = 0x80, 0x83
UNSUPPORTED_VERSION, QUOTA_EXCEEDED, SERVER_MOVED = 0x84, 0x97, 0x9D

# About the state of the server or the connection, so the same request may succeed later.
SERVER_STATE = frozenset(
    {
        0x88,  # server unavailable
        0x89,  # server busy
        0x8B,  # server shutting down
        0x8D,  # keep alive timeout
        0x8E,  # session taken over
        0x91,  # packet identifier in use
        0x93,  # receive maximum exceeded
        0x96,  # message rate too high
        QUOTA_EXCEEDED,
        0x98,  # administrative action
        0x9C,  # use another server
        0x9F,  # connection rate exceeded
        0xA0,  # maximum connect time
    }
)
# A server that does not say why may have any reason. Waiting loses nothing.
TRANSIENT = SERVER_STATE | {UNSPECIFIED, IMPLEMENTATION_SPECIFIC}
# In a DISCONNECT: about the packet that the server has just read.
BAD_PACKET = frozenset(
    {
        0x81,  # malformed packet
        0x82,  # protocol error
        0x87,  # not authorized
        0x90,  # topic name invalid
        0x95,  # packet too large
        0x99,  # payload format invalid
    }
)
# The server lacks what the connector's URL needs.
UNSUPPORTED = frozenset(
    {
        0x8F,  # topic filter invalid
        0x9A,  # retain not supported
        0x9B,  # QoS not supported
        0x9E,  # shared subscriptions not supported
        0xA1,  # subscription identifiers not supported
        0xA2,  # wildcard subscriptions not supported
    }
)
# In a CONNACK: the client's identifier, password, rights or authentication method, or a ban.
LOGIN = frozenset({0x85, 0x86, 0x87, 0x8A, 0x8C})
