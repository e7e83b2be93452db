"""Which events a subscriber wants: a predicate on its way to their source."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from functools import cached_property, lru_cache

import msgspec

from predicate_extract import FALSE, TRUE, Predicate, PredicateFormatError

log = logging.getLogger(__name__)


class Interest(msgspec.Struct, frozen=True, cache_hash=True, omit_defaults=True, dict=True):
    """The same value in messages, in the directory's picture and at outlets."""

    # The predicate. It stays a text, so that a node can pass on what its release cannot read.
    json: str = TRUE.to_json()
    certain: bool = True  # False: it is wider than the filter's, which has to see all that it gets

    @cached_property
    def predicate(self) -> Predicate | None:
        """None if this release cannot read it, so that anything may be wanted."""
        return _parse(self.json)


EVERYTHING = Interest()


def union(interests: Iterable[Interest], certain: bool = True) -> Interest:
    """What any of these wants."""
    wanted: Predicate = FALSE
    for each in interests:
        if each.predicate is None or each.predicate == TRUE:
            return Interest(certain=certain)
        wanted |= each.predicate
    return Interest(wanted.to_json(), certain)


@lru_cache(maxsize=4096)
def _parse(json: str) -> Predicate | None:
    try:
        return Predicate.from_json(json)
    except PredicateFormatError as error:
        log.warning("all events go to a filter whose predicate cannot be read here: %s", error)
        return None
