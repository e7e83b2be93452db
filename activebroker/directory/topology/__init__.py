"""The topology of a fabric as data, and the queries on it. Nothing here waits for a node.

The `Graph` holds channels, relays and flows. A `Root` channel has suppliers. A `Derived` channel is
made from a parent channel by a filter, and is one *step* of a plan; `roles.py` has the special
steps, such as logs and sinks. A `Relay` forwards one supplier's events. `Made` means a `Derived` or
a `Relay`: anything that runs as stages.

    Outlet --Flow--> Inlet [PlacedStage] Outlet --Flow--> Inlet
    (supplier)             (filter)                       (subscription)

A stage has an inlet on the parent channel and an outlet on its own channel, and the three share one
id. The rule that wiring maintains is that each inlet gets each stream of its channel that concerns
it, from the supplier's outlet or through a relay. `Graph.missing` lists the flows still to be
opened. Ids only rise, and a stream's number is an id plus the *era* of this start of the fabric, so
a later stream has a higher number even across restarts.

Read `parts.py`, `channels.py` and `graph.py`, in that order. The other files are:

- Parts of a channel: `supplier_records.py`, `step_streams.py` and `step_placement.py`. The last
  also has the two kinds of failover, and `numbering.py` has the two kinds of offsets.
- Records that the graph holds: `derivation.py`, `flow.py`, `pools.py`, `routes.py`,
  `shared_objects.py`, and the state machine in `recovery.py` with `recovery_records.py`.
- A channel's dead letters: `dead_letter_ledger.py` and `dead_letter_store.py`.
- Checks of requests: `names.py`, `rights.py`, `redeployment.py` and `type_versions.py`.
- Facts computed from the graph: `stage_specs.py`, `streams.py`, `offers.py`, `spools.py`,
  `output_progress.py` and `tree_shapes.py`.
"""
