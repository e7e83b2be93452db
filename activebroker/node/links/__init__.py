"""Reliable, ordered messages between nodes, and the detection of dead peers.

The transport may lose, repeat or reorder frames when a connection breaks. A `Link` hides that: it
delivers each message once and in order, as long as both processes live. A node has one link to each
peer, which events and control messages share. A link connects two *incarnations*, that is, two
particular processes: one that restarts under the same name gets a new link, and none of its
predecessor's messages. `Peers` holds the members and the links.

Read `link.py` first, then `peers.py`. Above the links, `calls.py` matches requests with answers and
times them out, and `detector.py` judges the silence of peers. Within a link, `pacer.py` limits the
bytes in flight across a network, and `set_deltas.py` shortens predicate sets.

Below the links, `forwarding.py` carries frames through brokers if two processes cannot reach each
other. `next_hops.py` chooses the broker, and `trunk.py` lets links take turns on a shared
connection. Links stay end to end, so a forwarding broker may drop any frame.

Slow links
----------
A flow has 4 MiB of credit, which is nine minutes at 64 kbit/s. Three mechanisms keep heartbeats and
orders from waiting behind it, and three more keep an idle link quiet. docs/guide/sites.md has the
user's view.

A link between machines keeps about a second of events in flight beyond its round trip. Each process
may have 2 KiB in flight in any case.

- `pacer.py` limits the bytes in flight to a window: between machines, for the members of a site,
  and with a long heartbeat.
- `trunk.py` lets the links that share a connection take turns.
- `dataplane/throttle.py` pauses the outlet of a spool, or of a filter beside it, while its link
  holds one and a half windows. It cuts batches to about a window.

The window starts at 4 KiB, counts bytes before compression, and has no upper bound. Each
acknowledgement moves it towards the size at which the round trip is 0.8 s longer than the shortest
one. On a fast path it grows fourfold in each round trip.

A message that is large for the window travels as `Fragment`s of half a window, each with its own
number. After a reset the link repeats only the missing fragments. The copies of a replicated
directory must cut alike, so they count and cut only buffers, such as blocks of state. A new filter
is compressed with its copies for other devices, so it costs a site about one copy.

A link stays first in, first out. A replicated directory, which is the default, has links of its
own. With `--no-replicated`, orders and their answers wait behind the unspooled events between a
process and that broker.

Idle links
----------
A link has the longer heartbeat of its two members. While a frame is unacknowledged or a heartbeat
is overdue, a link with a long heartbeat asks its peer for an answer every 2.5 s.

- `link.py` sends heartbeats at multiples of the interval, so that those of a node's links share
  packets.
- `directory/requests/rosters.py` tells a client only of the members that it needs.
- `directory/requests/polls.py` answers status requests and scrapes from the member's last report,
  until the member gets an order or sends `CountersChanged`.

A longer heartbeat
------------------
`connect`, `pub`, `sub`, `run --spool`, and a broker that has `--join` and no `--data` take a
heartbeat. Peers follow the longer one.

- An idle process is declared dead, or notices that its hub has restarted, up to 30 s after a
  heartbeat was due. With the default heartbeat that takes 10 s.
- A process that does not acknowledge events is suspected after 30 s instead of 10 s.
- A process that does not acknowledge a message of the directory is still declared dead after 10 s.
- `status` and metrics ask the process only after it has done something. Until then its ages and
  link counters are those of its last report.

Each process that a device exchanges events with adds a link, with its own heartbeats. A change that
involves a device delays other requests about related channels by a few of its round trips, or by up
to 10 s if the device has just vanished. A process with a spool, a gateway or a longer heartbeat has
30 s to receive and start a filter, which at 64 kbit/s allows about 150 KB of code and parameters;
others have 10 s.
"""
