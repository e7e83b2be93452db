"""Store and forward: suppliers append to a local log, and send from there when they can."""
