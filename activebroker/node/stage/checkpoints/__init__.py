"""How a stage survives the loss of its node: checkpoints, and output that waits for them.

A recovered stage restarts from its last checkpoint, and its sources resend the events after it.
That is exact if two rules hold.

First, input is acknowledged only when it is no longer needed: a stored checkpoint covers it, and
its output is acknowledged or saved in that checkpoint. `Checkpointer` keeps this rule; read
`checkpointer.py` first. Its parts each answer one question:

- `recovery.py`: whether the stage survives its node, and where its checkpoints are stored.
- `schedule.py`: when the next checkpoint is due.
- `contents.py`: which offsets and blocks that checkpoint needs.
- `checkpoint_queue.py`: which checkpoints wait for the subscribers.
- `haste.py`: when subscribers are asked for their acknowledgements, because a user waits.
- `acknowledger.py`: when the input of a stored checkpoint is acknowledged.

Second, no subscriber gets output that a recovery would make differently. The stage's output policy
keeps this rule:

- `OutputPolicy` emits at once, for a filter whose output follows from its input.
- `OutputCommit` saves the output in a checkpoint before it is emitted. `commit_pace.py` groups such
  commits, and `shared_replica.py` exchanges updates of shared objects with their home.
- `CutCommit` has the directory store only where a partitioner has cut its input into rounds.

Where the same output cannot be made again, as after lost input, `epochs.py` moves the output's
counts to a new range, so that subscribers do not drop new results as repeats. `spooled_output.py`
delays acknowledgements at a device whose checkpoints are in its spool.
"""
