"""Matching: which events of a batch a predicate wants, on whole columns."""

from activebroker.matching.chunk import Chunk, Selection, doubted, renumbered, select, split
from activebroker.matching.interest import EVERYTHING, Interest, union

__all__ = [
    "EVERYTHING",
    "Chunk",
    "Interest",
    "Selection",
    "doubted",
    "renumbered",
    "select",
    "split",
    "union",
]
