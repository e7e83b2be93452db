"""The index for single objects: a tree of probes, with the predicates at the ends of their paths.

That is the matching tree of Aguilera et al., "Matching events in a content-based subscription
system" (1999), section 2, with look-ups other than equality, and with conditions that may raise. A
node branches only when it has more than a few predicates: to evaluate those is as quick.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Any, Generic, TypeVar

from activebroker.matching.lookups import LOOKUPS, Doubt, Guard, Lookup
from activebroker.matching.witnesses import GUARDS, How, Path, Probe, Step, paths
from predicate_extract import Predicate
from predicate_extract.backends.compiled import Source, compiled

K = TypeVar("K", bound=Hashable)

FEW = 2  # predicates that a node has without branching
HOT = 200  # visits after a change, before a node's probes are compiled into one function


class Tree(Generic[K]):
    """Finds the predicates that match an object. `evaluated` counts those that it had to ask."""

    def __init__(self) -> None:
        self.evaluated = 0
        self._root: Node[K] = Node()
        self._predicates: dict[K, Predicate] = {}
        self._functions: dict[K, Callable[..., bool]] = {}  # made when they are first needed

    def add(self, key: K, predicate: Predicate) -> None:
        self._predicates[key] = predicate
        for path in paths(predicate):
            self._root.add(key, _ranges_last(path))

    def remove(self, key: K) -> None:
        self._functions.pop(key, None)
        for path in paths(self._predicates.pop(key)):
            self._root.remove(key, _ranges_last(path))

    def find(self, content: object, header: object = None) -> dict[K, bool | None]:
        """The predicates that are true (True) or raise (None); see `compiled` for the header."""
        found: dict[K, bool | None] = {}
        maybe: list[K] = []
        nodes = [self._root]
        for node in nodes:
            for key in node.true:
                found[key] = True
            if node.maybe:
                maybe += node.maybe
            if node.forks is not None:
                node.forks.visit(content, header, nodes, maybe)
        if maybe:
            self._evaluate(dict.fromkeys(maybe), content, header, found)
        return found

    def _evaluate(
        self, keys: dict[K, None], content: object, header: object, found: dict[K, bool | None]
    ) -> None:
        self.evaluated += len(keys)
        functions = self._functions
        for key in keys:
            if key not in functions:
                functions[key] = compiled(self._predicates[key])
            try:
                if functions[key](content, header):
                    found[key] = True
            except Exception:  # noqa: BLE001 - whatever the filter would raise
                found[key] = None


class Node(Generic[K]):
    """The predicates that are `true` for an event that comes here, and those that may be."""

    __slots__ = ("_waiting", "forks", "maybe", "true")

    def __init__(self) -> None:
        self.true: list[K] = []
        self.maybe: list[K] = []
        self.forks: Forks[K] | None = None
        self._waiting: tuple[tuple[K, Path], ...] = ()  # of `maybe`: those whose paths go on

    def add(self, key: K, path: Path) -> None:
        if not path.steps:
            (self.true if path.decides else self.maybe).append(key)
        elif self.forks is None and len(self._waiting) < FEW:
            self._waiting += ((key, path),)
            self.maybe.append(key)
        else:
            self.forks = self.forks or Forks()
            for each in self._waiting:
                self.maybe.remove(each[0])
                self.forks.add(*each)
            self._waiting = ()
            self.forks.add(key, path)

    def remove(self, key: K, path: Path) -> None:
        if not path.steps:
            (self.true if path.decides else self.maybe).remove(key)
        elif self.forks is None:
            at = self._waiting.index((key, path))
            self._waiting = self._waiting[:at] + self._waiting[at + 1 :]
            self.maybe.remove(key)
        else:
            self.forks.remove(key, path)
            if not self.forks.lookups:
                self.forks = None


# Of a content and its header: adds the nodes to go on with to the first list, and to the second all
# that is filed below the probes that have no answer.
Visit = Callable[[object, object, list[Node[K]], list[K]], None]


class Forks(Generic[K]):
    """The probes of a node, and the nodes to which their answers lead."""

    def __init__(self) -> None:
        self.lookups: dict[Probe, Lookup[Node[K]]] = {}
        self.visit: Visit[K] = self._one_by_one
        self._terms: dict[Probe, Callable[..., Any]] = {}
        self._visits = 0

    def add(self, key: K, path: Path) -> None:
        probe, answers = path.steps[0]
        if (lookup := self.lookups.get(probe)) is None:
            lookup = self.lookups[probe] = LOOKUPS[probe.how]()
            self._terms[probe] = compiled(probe.term)
            self._changed()
        rest = Path(path.steps[1:], path.decides)
        for answer in lookup.places(answers):
            if answer not in lookup.filed:
                lookup.put(answer, Node())
            lookup.filed[answer].add(key, rest)

    def remove(self, key: K, path: Path) -> None:
        probe, answers = path.steps[0]
        lookup, rest = self.lookups[probe], Path(path.steps[1:], path.decides)
        for answer in lookup.places(answers):
            node = lookup.filed[answer]
            node.remove(key, rest)
            if not (node.true or node.maybe or node.forks):
                lookup.drop(answer)
        if not lookup.filed:
            del self.lookups[probe], self._terms[probe]
            self._changed()

    def _changed(self) -> None:
        self.visit, self._visits = self._one_by_one, 0

    def _one_by_one(
        self, content: object, header: object, nodes: list[Node[K]], maybe: list[K]
    ) -> None:
        self._visits += 1
        if self._visits == HOT:
            self.visit = self._compiled()
        for value_of, lookup in zip(self._terms.values(), self.lookups.values(), strict=True):
            try:
                nodes += lookup.find(value_of(content, header))
            except Exception:  # noqa: BLE001 - whatever the filters would raise, or a doubt
                maybe += _below(lookup)

    def _compiled(self) -> Visit[K]:
        """`_one_by_one` as one function, which computes each subterm once. If that has raised, its
        variable is unbound, and raises again."""
        source = Source(probe.term for probe in self.lookups)
        doubt, below = source.bind(Doubt), source.bind(_below)
        lines = []
        for (how, term), lookup in self.lookups.items():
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
            lines.append(f"except Exception: maybe += {below}({source.bind(lookup)})")
        return source.function(lines, "c, h, nodes, maybe")


def _below(lookup: Lookup[Node[K]]) -> list[K]:
    """All that is filed below a probe."""
    keys: list[K] = []
    nodes = list(lookup.filed.values())
    for node in nodes:
        keys += node.true
        keys += node.maybe
        for each in node.forks.lookups.values() if node.forks else ():
            nodes += each.filed.values()
    return keys


def _ranges_last(path: Path) -> Path:
    """The path with its ranges after its other look-ups, which lead to fewer nodes."""
    others = (How.TEST, How.RANGE, *GUARDS)
    last = max((at for at, step in enumerate(path.steps) if step[0].how not in others), default=0)
    steps: list[Step] = []
    ranges: list[Step] = []
    for probe, keys in path.steps[: last + 1]:
        if probe.how is How.RANGE and last:
            ranges.append((probe, keys))
            probe = Probe(How.HULL, probe.term)
        steps.append((probe, keys))
    return Path((*steps, *ranges, *path.steps[last + 1 :]), path.decides)
