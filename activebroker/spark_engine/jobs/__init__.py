"""Spark as a place for filters on channels: one job for each micro-batch."""
