"""A log that several processes keep alike, without I/O: Raft."""
