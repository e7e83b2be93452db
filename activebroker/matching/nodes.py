"""The nodes of the tree of probes, and the way from one to the next."""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable
from functools import lru_cache
from typing import Any, Generic, TypeVar

from activebroker.matching.lookups import LOOKUPS, Doubt, Guard, Lookup
from activebroker.matching.witnesses import How, Path, Probe
from predicate_extract import Predicate, Term
from predicate_extract.backends.compiled import Source, compiled

K = TypeVar("K", bound=Hashable)

FEW = 2  # predicates that a node has without branching
HOT = 200  # visits, after which the probes of a node are compiled into one function


class Node(Generic[K]):
    """The predicates that are `true` for an event that comes here, those that may be, and the
    probes that lead on."""

    __slots__ = ("_forks", "_waiting", "maybe", "probes", "true")

    def __init__(self) -> None:
        self.true: list[K] = []
        self.maybe: list[K] = []
        self.probes: Probes[K] | None = None
        self._forks: dict[Probe, Fork[K]] | None = None
        self._waiting: tuple[tuple[K, Path], ...] = ()  # of `maybe`: those whose paths go on

    def add(self, key: K, path: Path) -> None:
        if not path.steps:
            (self.true if path.decides else self.maybe).append(key)
        elif self._forks is None and len(self._waiting) < FEW:
            self._waiting += ((key, path),)
            self.maybe.append(key)
        else:
            for each in self._waiting:
                self.maybe.remove(each[0])
                self._pass_down(*each)
            self._waiting = ()
            self._pass_down(key, path)

    def _pass_down(self, key: K, path: Path) -> None:
        probe, answers = path.steps[0]
        forks = self._forks = self._forks or {}
        if probe not in forks:
            forks[probe] = probe, LOOKUPS[probe.how]()
            self.probes = Probes(forks.values())
        lookup, rest = forks[probe][1], Path(path.steps[1:], path.decides)
        for answer in lookup.places(answers):
            if answer not in lookup.filed:
                lookup.put(answer, Node())
            lookup.filed[answer].add(key, rest)

    def remove(self, key: K, path: Path) -> None:
        if not path.steps:
            (self.true if path.decides else self.maybe).remove(key)
        elif self._forks is None:
            at = self._waiting.index((key, path))
            self._waiting = self._waiting[:at] + self._waiting[at + 1 :]
            self.maybe.remove(key)
        else:
            self._remove_below(self._forks, key, path)

    def _remove_below(self, forks: dict[Probe, Fork[K]], key: K, path: Path) -> None:
        probe, answers = path.steps[0]
        lookup, rest = forks[probe][1], Path(path.steps[1:], path.decides)
        for answer in lookup.places(answers):
            node = lookup.filed[answer]
            node.remove(key, rest)
            if not (node.true or node.maybe or node.probes):
                lookup.drop(answer)
        if not lookup.filed:
            del forks[probe]
            self._forks, self.probes = (forks, Probes(forks.values())) if forks else (None, None)


Fork = tuple[Probe, Lookup[Node[K]]]
# Of a content and its header: adds the nodes to go on with to the first list, and to the second all
# that is filed below the probes that have no answer.
Visit = Callable[[object, object, list[Node[K]], list[K]], None]


class Probes(Generic[K]):
    """Asks the probes of a node. What is filed under them may change, they themselves do not."""

    __slots__ = ("_visits", "forks", "visit")

    def __init__(self, forks: Collection[Fork[K]]) -> None:
        self.forks = forks
        self.visit: Visit[K] = self._one_by_one
        self._visits = 0

    def _one_by_one(
        self, content: object, header: object, nodes: list[Node[K]], maybe: list[K]
    ) -> None:
        self._visits += 1
        if self._visits == HOT:
            self.visit = self._compiled()
        for probe, lookup in self.forks:
            try:
                nodes += lookup.find(_function(probe.term)(content, header))
            except Exception:  # noqa: BLE001 - whatever the filters would raise, or a doubt
                maybe += below(lookup)

    def _compiled(self) -> Visit[K]:
        """`_one_by_one` as one function, which computes each subterm once. If that has raised, its
        variable is unbound, and raises again."""
        source = Source(probe.term for probe, _ in self.forks)
        doubt, all_below = source.bind(Doubt), source.bind(below)
        lines = []
        for (how, term), lookup in self.forks:
            filed = source.bind(lookup.filed)
            if how is How.TEST:
                assert isinstance(term, Predicate)
                body = [f"if {source.truth(term)}: nodes.append({filed}[True])"]
            elif isinstance(lookup, Guard):
                types = source.bind(lookup.types)
                body = [f"if type({source.value(term)}) not in {types}: raise {doubt}"]
                body.append(f"nodes.append({filed}[True])")
            elif how is How.EQUAL:
                body = [f"if type(v := {source.value(term)}) not in KEYS: raise {doubt}"]
                body.append(f"if v in {filed}: nodes.append({filed}[v])")
            else:
                body = [f"nodes += {source.bind(lookup.find)}({source.value(term)})"]
            lines += ["try:", *(f" {line}" for line in body)]
            lines.append(f"except Exception: maybe += {all_below}({source.bind(lookup)})")
        return source.function(lines, "c, h, nodes, maybe")


def below(lookup: Lookup[Node[K]]) -> list[K]:
    """All that is filed below a probe."""
    keys: list[K] = []
    nodes = list(lookup.filed.values())
    for node in nodes:
        keys += node.true
        keys += node.maybe
        for _, each in node.probes.forks if node.probes else ():
            nodes += each.filed.values()
    return keys


_function: Callable[[Term], Callable[..., Any]] = lru_cache(maxsize=1 << 14)(compiled)
