"""Matching: which events of a batch a predicate wants, and which of many predicates want any."""

from activebroker.matching.chunk import Chunk, doubted, received, renumbered, split
from activebroker.matching.index import Index, Selected
from activebroker.matching.interest import EVERYTHING, Interest, union
from activebroker.matching.selection import Audience, Selection, select

__all__ = [
    "EVERYTHING",
    "Audience",
    "Chunk",
    "Index",
    "Interest",
    "Selected",
    "Selection",
    "doubted",
    "received",
    "renumbered",
    "select",
    "split",
    "union",
]
