"""The texts of which one is in every text that a regular expression matches."""

from __future__ import annotations

import re
from collections.abc import Iterable
from re import _parser  # type: ignore[attr-defined]
from typing import Any

SHORTEST = 3  # letters; shorter texts are in too many others


def literals(pattern: str, flags: int) -> tuple[tuple[str, ...], bool]:
    """Such texts, if there are any, and whether case is ignored. They are ASCII, and in lower case
    if it is. The pattern is a valid one.

    >>> literals(r"(curl|wget)\\s+-\\w", 0)
    (('curl', 'wget'), False)
    """
    parsed = _parser.parse(pattern, flags)
    ignores_case = bool(parsed.state.flags & re.IGNORECASE)
    found = _needed(parsed)
    texts = dict.fromkeys(each.lower() if ignores_case else each for each in found)
    return tuple(texts) if _worth(found) >= SHORTEST else (), ignores_case


def _needed(items: Iterable[tuple[Any, Any]]) -> list[str]:
    """The best choice that any of a sequence of items offers."""
    choices, run = [], ""
    for kind, of in items:
        if kind is _parser.LITERAL and of < 128:
            run += chr(of)
            continue
        choices.append([run])
        run = ""
        if kind is _parser.SUBPATTERN and not of[1] and not of[2]:  # with the same flags
            choices.append(_needed(of[3]))
        elif kind in (_parser.MAX_REPEAT, _parser.MIN_REPEAT) and of[0] > 0:
            choices.append(_needed(of[2]))
        elif kind is _parser.BRANCH:
            choices.append([text for each in of[1] for text in _needed(each)])
    return max([*choices, [run]], key=_worth)


def _worth(texts: list[str]) -> int:
    return min(map(len, texts))
