"""The two ends of a flow: the outlet that sends events, and the inlet that receives them.

A *flow* is a FIFO stream of batches from the `Outlet` of a supplier or a stage to the `Inlet` of a
stage or a subscription. A *subscriber* is the party that wants the events. It outlives its flows:
when it moves or recovers, a new flow serves it. The task here is to give each subscriber the events
that it selects in order, once and in bounded memory, while flows end, are lost and are replaced.

An *offset* says how far a supplier's events have come, as (stream, count). The count is a sequence
number, or a count of a filter's output (`numbering.py`), as the `OffsetKind` of an outlet or a flow
says. An outlet's offsets include the rows that a subscriber has not selected. Four rules hold:

- Order. A flow that follows others is held at the inlet until those have ended (`inlet.py`).
- Bounds. An outlet sends as far as a flow's credit allows, and then pauses its producer
  (`back_pressure.py`). The inlet returns credit as events are consumed (`window.py`, `credit.py`).
- Retention. For a subscriber that can be recovered, the outlet keeps events until they are
  acknowledged (`retention.py`). A flow that resumes begins with these.
- Continuity. The inlet drops what comes twice (`overlaps.py`), and finds what is missing
  (`continuity.py`) from the offsets that the outlet states (`vouching.py`).

Read `outlet.py` first, then `inlet.py`. `Outlet` is built in layers: it extends `Retention`, which
extends `FlowControl`, and its records of subscribers and flows are in `subscribers.py`. `LogOutlet`
and `SpoolOutlet` add a cursor for each subscriber that reads past events from disk.

Each end has parts that own some of its state:

- Of an outlet: `numbering.py`, `continuation.py` for a supplier that rejoins, `vouched_input.py`
  for a relay or fan-out, and `watchers.py` for watermarks.
- Of an inlet: `in_flow.py` for each open flow, `ended_flows.py` for the others, `stream_bounds.py`
  for where streams begin and end, and `waiting_outlets.py` for who gets acknowledgements.

The other files each serve one feature:

- Less traffic or work: `projector.py`, `set_indexes.py`, `shared_batch.py`, `excerpt.py`,
  `bypass.py`.
- Divided input: `exchange.py` for shards, `partitions.py` for consumer groups, and `round_pace.py`
  and `parcel_bundles.py` for key groups.
- Changed routes: `reclaim.py` and `subscription_switch.py`.

All outlets and inlets of a node are kept in `node/dataplane/`, which connects them to links.
"""
