"""Whole jobs, in which independently drawn features meet on one stream of events."""
