"""The threads that run users' code."""
