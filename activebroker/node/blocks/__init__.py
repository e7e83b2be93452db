"""The blocks that a node keeps or fetches: immutable parts of large states and of lookup tables.

A large state is too big for one message, and little of it changes between two checkpoints. So a
checkpoint or a hand-over only names its blocks, and the receiver fetches those that it lacks.

Read `block_cache.py` first. Its `Blocks` knows which blocks are at this node; the driver has the
bytes. Whoever needs blocks takes a *hold* on their names, and a periodic sweep drops the blocks
that nobody holds. `block_compression.py` has the form in which blocks are sent and stored.
`table_replicas.py` builds the node's copies of lookup tables from blocks at the directory's node.

A block of a state store has about 256 KiB. The output in a checkpoint is one block too, if it has
32 KiB or more. A stage numbers its blocks, and checkpoints refer to them by these names. The
directory's brokers store them by *digest*, so equal blocks are stored once.
docs/internals/stored-formats.md has the bytes.

From a stage to the disks
-------------------------
1. The stage asks the directory to hold the blocks of its next checkpoint, and the directory fetches
   those that it lacks (`dataplane/state_transfer.py`). New blocks of up to 64 KiB together are sent
   unasked, and a block of output travels with its checkpoint. Both save those round trips.
2. The broker that leads the directory takes each block out of its frame, and puts the digest into
   the Raft entry (`registrar/replica.py`). The bytes go to the followers beside that entry. A
   committed entry's bytes are thus at a majority, and at every later leader.
3. When the checkpoint is accepted, each data directory gets its records. The broker writes and
   syncs a file for each new block, and then commits the records (`storage/block_files.py`). It has
   the bytes already if it has a copy of the directory; otherwise it fetches them.
4. The copy of the directory then uses the file, and frees its own bytes
   (`node/data_directory/blobs.py`). Without a data directory, it keeps them in memory, and beyond
   32 MiB in a temporary file.
5. When a majority of the data directories has the records, the stage hears that its checkpoint is
   stored.

A block under 16 KiB is a record in SQLite. Over a slow link, blocks arrive in fragments, which pass
the log. An invited member sends its output inside the checkpoint.

Failures and removal
--------------------
- A broker gets a copy of the directory. It fetches the snapshot's blocks that it lacks, eight at a
  time, and only then takes the snapshot (`registrar/blob_transfer.py`). After a restart, it has
  most of them as files.
- A block is damaged while its broker runs. The checksum in the digest shows that at the next read.
  The leader asks all brokers, and writes the file again. If none has sent it after 5 s, the filter
  that needs it stops.
- A file is damaged when its broker starts. The data directory counts as damaged, and is rebuilt
  from the others.
- A stage is removed, or its node stops, while its restore is queued. The restore holds its blocks,
  and the node frees them after its last stage has closed.
- A disk is full. The write fails and its files are deleted. Without a majority, no checkpoint is
  confirmed, so suppliers keep their events and then block.
- No record and no entry of the log refers to a file. It is deleted. A backup holds a lock that
  postpones this.
"""
