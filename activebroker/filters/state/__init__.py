"""A filter's state as bytes.

Every large state is stored and moved as blocks (`blocks`). Two structures track their own changes,
so that they need not be pickled whole. A `StateDict` writes its blocks directly (`journal`). A
keyed filter appends to its last snapshot (`runners/keyed_snapshot`), which stays self-contained
because Spark stores it without a block store.

The state of a window, join or pattern has named `parts`. Large ones are StateDicts, or tables in
`windows/segments`.
"""
