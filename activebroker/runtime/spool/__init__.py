"""A spool on a real disk, and the thread that writes and forwards it."""
