"""One filter on several brokers: a partitioner feeds key groups, and a merger joins their output.

The key groups run at their own pace, yet an ordered filter's output must be the same as at one
broker. So the partitioner cuts its input into *rounds*, gives each event a *place* in its round,
and sends each key group a *parcel* with its share. A group answers each parcel with one parcel of
output. The merger forwards a round, sorted by place, once all its answers have come. All three are
stages with the filter's envelope.

Two invariants make this recoverable. The group of a key never changes, since stored states are
divided by it (`key_hash.py`, `column_hash.py`). And the partitioner records the *cut* of each
round, so that after a recovery it makes the same rounds again.

Read `parcels.py` first, then `partitioner.py`, `key_group.py` and `merger.py`. `runners.py` chooses
among the variants for shared, aligned and async filters, for operators, and for sparse rounds.

`shard.py` is the other way to divide a step: its parts exchange nothing, so it needs no partitioner
and no merger.

Stages and places
-----------------
`status --all` lists these stages, and each is recovered by itself: `NAME/partitioner`, which also
applies the predicate; the key groups `NAME/0`, `NAME/1` and so on; and `NAME`, the merger, which
serves consumers at the first broker. A join also has a stage `NAME/PARENT` at the partitioner's
broker, which passes on the events that the join wants of one parent.

The partitioner of a filter that reads a log runs at the log's broker. That of a window, a pattern,
a join or a shared keyed filter runs at the first broker. Any other runs at the suppliers, at a
source's broker, or beside a parent filter. The first broker replaces the suppliers' own processes
if there are data directories, and a parent that is stopped or waits for its recovery. When a parent
moves, a partitioner beside it goes to the broker of the first key group.

`move` relocates as few key groups as it needs to give the brokers equal shares, one group at a
time. If the call fails, the groups that have moved stay at their new brokers: call `move` again. A
dead broker's groups resume at the filter's other brokers, but not at one that has the directory's
only copy. `balance` and `split` move single groups. The merger counts towards its broker's load,
and stays there.

Differences from one broker
---------------------------
Consumers get the same watermark, timers and headers. Keys are strings, bytes, numbers, dates,
timestamps, durations, UUIDs, enums, None, or tuples, frozen sets and dataclasses of these. Events
with other keys become dead letters.

- The partitioner records the order in which a shared filter or a join gets its events, so the
  output of a join is not checkpointed. Declare `deterministic = False` if the filter's own code
  reads a clock or draws random numbers.
- If a keyed filter defines `on_timer` and a `Watermark` with an `idle_timeout`, the watermark
  advances once a second for as long as all suppliers are idle.
- While one group is slow or being recovered, the others' output waits in the merger's memory. The
  supplier pauses when that group has 4 MiB of input waiting, which takes long if the group gets few
  of the events.
- Timers that `on_timer` sets during the same event, for the same time, may run in another order
  across groups. That order is deterministic.
- A key that a replayed dead letter creates may have an earlier turn in `on_end`.
- `upgrade` switches all groups at one point, and none of them if a migration fails. `reconfigure`
  switches each group at a point of its own. If a broker fails during either call, the error may
  have the cause `"partly_done"`: repeat the call with the same filter. That migrates only the
  remaining groups. Until then, `reconfigure` is refused, and so is an upgrade to other code if
  either upgrade has a `migrate`.
- If a supplier dies while only some groups have its last events, their output for those events is
  dropped, as is that of the stream's end hooks. Their state includes the events. A gap with the
  cause `input_lost` reports that when the supplier's name publishes again or the channel closes.
- With `ordered=False`, output is checkpointed before it leaves, as with `deterministic = False`.
"""
