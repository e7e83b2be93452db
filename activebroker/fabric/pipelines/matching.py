"""Names the steps that have no name: as in the last revision, wherever that is unambiguous."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Iterable, Sequence
from itertools import count

from msgspec.structs import replace

from activebroker.core.names import fitted
from activebroker.fabric.pipelines.recording import Recorded
from activebroker.protocol.pipelines import Step


def name_steps(
    pipeline: str, recorded: Sequence[Recorded], before: Iterable[Step], taken: Collection[str]
) -> None:
    """A step keeps the name of the only one with the same code; or else of the only one with the
    same name of its class or function, among all or below the same parent."""
    unnamed = [each.step for each in recorded if not each.step.named]
    used = {each.step.name for each in recorded}
    before = list(before)
    earlier = [e for e in before if not (e.named or e.stands_in) and e.name not in used]
    names: dict[str, str] = {}

    def parents(step: Step) -> Hashable:
        return tuple(names.get(each, each) for each in step.parents)

    def match(key: Callable[[Step], Hashable]) -> None:
        old, new = (defaultdict[Hashable, list[str]](list) for _ in range(2))
        for step in earlier:
            old[key(step)] += [step.name] * (step.name not in names.values())
        for step in unnamed:
            new[key(step)] += [step.name] * (step.name not in names)
        for found, own in new.items():
            if len(own) == len(old[found]) == 1:
                now, then = (
                    _below(own[0], (e.step for e in recorded)),
                    _below(old[found][0], before),
                )
                if key is _code or not (now and then) or now & then:  # else it is another branch
                    names[own[0]] = old[found][0]

    match(_code)
    for _ in unnamed:  # each round may tell the parents for the next
        match(lambda step: (_code(step), parents(step)))
    match(_title)
    for _ in unnamed:
        match(lambda step: (_title(step), parents(step)))
    used |= {*taken, *names.values()}
    for step in (each for each in unnamed if each.name not in names):
        stem = f"{pipeline}.{re.sub(r'[<>]', '', _title(step))}"
        numbered = (fitted(f"{stem}-{number}" if number > 1 else stem) for number in count(1))
        names[step.name] = name = next(each for each in numbered if each not in used)
        used.add(name)
    for each in recorded:
        step = replace(each.step, name=names.get(each.step.name, each.step.name))
        since = {names.get(parent, parent): at for parent, at in step.since.items()}
        each.step = replace(step, parents=parents(step), since=since)


def _below(name: str, steps: Iterable[Step]) -> set[str]:
    """The names that the user has given to steps below one."""
    found = {name: False}
    for step in steps:
        if not found.keys().isdisjoint(step.parents):
            found[step.name] = step.named and step.kind != "sink"
    return {each for each, is_named in found.items() if is_named}


def _code(step: Step) -> Hashable:
    envelopes = filter(None, (step.envelope, step.partial))
    return tuple(each.lineage.portable or each.identity for each in envelopes)


def _title(step: Step) -> str:
    return "" if step.envelope is None else step.envelope.name
