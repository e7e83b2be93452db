"""Decides where a filter runs, moves it while events flow, and ends it when nobody uses it.

A step has the place that its user asked for (`Placement.asked`) and the place where it runs (`at`).
The two differ if the fabric had to choose, and `Placement.instead` then says why. A move that the
fabric makes by itself (`MoveCoordinator.displace`) keeps the place that was asked for, so the step
can return there. Recovery chooses its own places, in `recovery/restart.py`.

Read `moves.py` first. It refuses impossible moves, plans the others, and handles their outcome: a
move is complete, rolled back, still pending, or has failed, and then the filter is recovered. The
protocol between the nodes is in the package `derivation`. Whatever else relocates a running filter
here only asks for such moves:

- `at_supplier.py` puts a stage beside each supplier, or the filter at one place if a supplier
  cannot run it. `at_readers.py` is for stateless steps beside the readers of a divided source.
- `pools.py` and `shared_pools.py` keep the Ray actors that steps run at, and `rescaling.py` spreads
  key groups and shards over a list of places.
- `evacuation.py` empties a broker that is stopping, and `relief.py` takes work off a supplier that
  cannot keep up.
- `automatic.py` places the steps of pipelines with `Auto`, and names its own helpers.
- `followers.py` completes a move that has taken filters along.

`state_precopy.py` copies a large state before a move. `loans.py` lends filters to small devices,
`offers.py` connects suppliers whose offers had excluded a subscriber, and `leases.py` ends the
channels that have neither an owner nor a consumer.
"""
