"""Records as other systems have them, and their parsers, into which predicates are pushed."""

from activebroker.records.block import BadRecord, Block, Decoded

__all__ = ["BadRecord", "Block", "Decoded"]
