"""Sends events once along the part of the way that several receivers have in common.

Flows run from an outlet straight to an inlet, and links run end to end, so ten receivers in a
remote zone would cost ten copies. Here a frame keeps its number on its own link, but takes a
*detour* through brokers, and its rows cross each hop once. Moves, switches, upgrades and recovery
do not know of multicast, and nothing of it is stored.

- `carrier.py`, the file to read first, sends the frame as a `Copy` in a `Multicast` along a path.
- `paths.py` finds the brokers at which the ways to the targets part: the hub, a gateway or a zone's
  first broker, and then the routing policy's path within that zone. A node finds the way into a
  zone from the list of members. The directory sends a policy's paths in `PathsChanged`, at most
  once a tick.
- `row_cache.py` keeps the last 512 batches, or 8 MiB, at both ends of a link to a broker. A copy
  refers to the cached rows, and brings only the others. Rows are compared byte by byte, so the
  outlets of different filters share them too.

Each broker rebuilds a copy's batch before it passes the copy on. A target therefore gets exactly
the rows and fields that its predicate and its right allow.

The origin's link retains a frame until the target acknowledges it, but ignores requests to resend
it while brokers have it. The target drops duplicates, as on any link. The link sends the frame
itself, and uses no broker for 10 s, in these cases:

- A broker of the path is declared dead.
- A broker of the path is overdue, and the target is not behind a gateway.
- The target has asked for the frame for 3 s. On a link with a long round trip, the limit is 30 s
  plus the frame's time at 2 kB/s.

Invariants:

1. Both ends of a link add and drop the same batches in the same order.
2. A `Multicast` takes its place on a link before any later frame of that link takes a detour.
   Otherwise two frames could wait for each other.
3. If the first broker is the target, the `Multicast` takes the frame's place on the link.
4. Invited members neither send nor pass on a `Multicast`.

Filters in a zone share the union of their input. Behind a gateway, subscriptions to a root channel
with the policy `direct` share a copy too. Limits of the one copy for each zone:

- Each consuming process still has its own headers, acknowledgements and heartbeats. For a trickle
  of single small events, these outweigh the events.
- A process gets its own copy while it is over 8 MiB or 512 batches behind the others, or while its
  own link has a backlog.
- The process of an invited member receives shared events, but sends a copy to each process.
- A zone that is cut off holds up a sender only when its consumers' credit of 4 MiB is used up, and
  until they are declared dead.
"""
