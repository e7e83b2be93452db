"""Partial matches as plain data, with each event and each link once.

Some keys are `(events, links, keys)`:

- an event is `(time, number, content, seq, (channel, supplier, type name))`;
- a link is `(step, index of its event, index of the link before or -1)`;
- a key is `(key, open, held, dropped)`: `open` has `(StateKey, index of the last link)` for each
  partial match, and `held` the index of the last link of each match that waits.

Chains are flat here, since pickle would follow a long one by recursion.

Few keys are stored together. Many are a `StateDict` of pages with a few keys each, so that a
checkpoint writes only the pages whose keys have had events.
"""

from __future__ import annotations

from typing import Any

from activebroker.filters.key_selector import normal
from activebroker.filters.state.blocks import WRITING
from activebroker.filters.statedict import StateDict
from activebroker.patterns.automaton import Automaton
from activebroker.patterns.partial_match import Link, Partials, Taken

PAGE = 8  # keys
KEY_BYTES = 128  # assumed, to decide whether pages are worthwhile


class Pages:
    """The stored form of a matcher's keys. While `changed` is a dict, the matcher notes there each
    key that may have changed."""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        self.changed: dict[Any, None] | None = None
        self._pages: StateDict[int, tuple[Any, ...]] = StateDict()
        self._homes: dict[Any, int] = {}  # the page of each key
        self._count = 0

    def limit(self) -> None:
        """Bound the notes where no checkpoint comes: the next one writes all keys."""
        if self.changed is not None and len(self.changed) > 2 * len(self._homes):
            self.clear()

    def save(self, keys: dict[Any, Partials]) -> Any:
        if (writing := WRITING.get()) is None:
            return flattened(keys)
        if len(keys) * KEY_BYTES <= writing.size:
            self.clear()
            return flattened(keys)
        changed = dict.fromkeys(keys) if self.changed is None else self.changed
        for page in sorted({self._homes[key] for key in changed if key in self._homes}):
            for written, *_ in self._pages.pop(page)[2]:
                del self._homes[key := normal(written)]
                changed[key] = None
        left, self.changed = [key for key in changed if key in keys], {}
        for at in range(0, len(left), PAGE):
            some = {key: keys[key] for key in left[at : at + PAGE]}
            self._count += 1
            self._pages[self._count] = flattened(some)
            self._homes.update(dict.fromkeys(some, self._count))
        return self._pages

    def load(self, saved: Any, automaton: Automaton) -> dict[Any, Partials]:
        self.clear()
        if not isinstance(saved, StateDict):
            return restored(saved, automaton)
        self.changed, self._pages, self._count = {}, saved, max(saved)
        keys: dict[Any, Partials] = {}
        for page, stored in saved._data.items():  # a look-up would count as a change
            keys |= (some := restored(stored, automaton))
            self._homes.update(dict.fromkeys(some, page))
        return keys


def flattened(keys: dict[Any, Partials]) -> tuple[Any, ...]:
    events: dict[int, tuple[int, Taken]] = {}  # by id, as are the places
    places: dict[int, int] = {id(None): -1}
    links: list[tuple[int, int, int]] = []

    def place(last: Link) -> int:
        new = []
        link: Any = last
        while id(link) not in places:
            new.append(link)
            link = link[2]
        for link in reversed(new):
            step, event, before, _ = link
            index, _ = events.setdefault(id(event), (len(events), event))
            places[id(link)] = len(links)
            links.append((step, index, places[id(before)]))
        return places[id(last)]

    stored = [
        (
            key,
            [(state.key, place(last)) for state, last, _ in its.open],
            [place(last) for last, _ in its.held],
            its.dropped,
        )
        for key, its in keys.items()
    ]
    return [event for _, event in events.values()], links, stored


def restored(snapshot: Any, automaton: Automaton) -> dict[Any, Partials]:
    events, links, stored = snapshot
    chains: list[Link] = []
    firsts: list[Taken] = []
    for step, index, before in links:
        last = chains[before] if before >= 0 else None
        chains.append([step, events[index], last, 1 if last is None else last[3] + 1])
        firsts.append(events[index] if last is None else firsts[before])
    keys = {}
    for written, open_, held, dropped in stored:
        key = normal(written)
        keys[key] = its = Partials([], 0)
        its.open = [(automaton.state(s), chains[n], (*firsts[n][:2], key)) for s, n in open_]
        its.held = [(chains[n], (*firsts[n][:2], key)) for n in held]
        its.dropped = dropped
        for state, _, _ in its.open:
            its.listens |= state.listens
    return keys
