"""Finds the new steps of a pipeline among those that a program has deployed without a name.

Their names depend on how they were deployed. Adding them again would count each record twice.
"""

from collections.abc import Callable, Mapping, Sequence

from activebroker.core.decoding import decode_json
from activebroker.core.errors import ApplyFailed, Cause
from activebroker.directory.topology.parts import CONSUMER
from activebroker.directory.topology.redeployment import has_default_name
from activebroker.fabric.pipelines.matching import rename
from activebroker.fabric.pipelines.recording import Recorded
from activebroker.fabric.session.membership import Membership
from activebroker.io.url import Url
from activebroker.protocol.pipelines import ANYWHERE, PipelineInfo, Running, Step
from activebroker.shipping.upgrades.next_version import history, version_of


class Adoption:
    """`look_up` returns those of some steps that exist."""

    def __init__(
        self,
        membership: Membership,
        steps: Sequence[Recorded],
        info: PipelineInfo,
        look_up: Callable[[list[str]], Mapping[str, Running]],
    ) -> None:
        self._membership, self._steps, self._look_up = membership, steps, look_up
        filters = (e.step.envelope.name for e in steps if e.step.envelope)
        urls = (e.step.connector.url for e in steps if e.step.connector)
        self._status, self._running = membership.excerpt(sorted({*filters, *urls})), info.running
        self._earlier = {each.name for each in info.last.steps} if info.last else set()
        self._divided = {e.step.shard.whole for e in info.running.values() if e.step.shard}
        self._rivals: set[str] = set()  # kept filters that differ from a step in code or name

    def rename_steps(self) -> None:
        """Give steps the names under which they run. Raises ApplyFailed."""
        known = {*self._running, *self._divided}
        for each in (each for each in self._steps if each.step.name not in known):
            step = each.step
            if name := self._connector(step) if step.connector else self._filter(step):
                rename(self._steps, {step.name: name})

    def _free(self, names: list[str]) -> list[Running]:
        names = sorted(set(names) - {each.step.name for each in self._steps})
        found = self._look_up(names) if names else {}
        return [found[name] for name in names if name in found]

    def _filter(self, step: Step) -> str:
        if step.kind != "filter" or step.envelope is None:
            return ""
        kept = (e for e in self._status.channels if e.lease is None and not e.pipeline)
        similar = []
        for found in self._free([e.name for e in kept if e.filter == step.envelope.name]):
            old = found.step
            if old.parents != step.parents or found.obstacle or old.envelope is None:
                continue
            if old.envelope.lineage.place:  # else its user has named it
                is_same = any(map(version_of(step.envelope).is_same, history(old.envelope)))
                if is_same and not step.named:
                    return old.name
                similar.append(old.name)
        self._rivals.update(similar)
        return ""

    def _connector(self, step: Step) -> str:
        assert step.connector is not None
        own, above = (step.kind, step.connector.url), self._above(step)
        for found in self._free(
            [e.name for e in self._status.connectors if (e.kind, e.url) == own]
        ):
            old = found.step
            if not _has_same_target(old, step):
                continue
            if old.name in self._earlier:
                is_fed = step.kind == "sink" or old.parents == step.parents
                if is_fed and has_default_name(step.name):
                    return old.name
            elif step.at not in (ANYWHERE, old.at) and not step.connector.portable:
                continue  # a file of another machine
            elif old.parents[0] in above:
                if not has_default_name(step.name):
                    raise _twice(old, f"Give the pipeline's {step.kind} no name")
                if self._is_of_a_program(old):
                    raise _twice(old, "It cannot leave the process that has added it: end that")
                if not found.obstacle:
                    return old.name
            elif rival := self._rival_above(old):
                raise _twice(old, f"Give name={rival!r} to the step that continues that filter")
        return ""

    def _above(self, step: Step) -> set[str]:
        found = set(step.parents)
        for each in reversed(self._steps):
            found.update(each.step.parents if each.step.name in found else ())
        return found

    def _rival_above(self, step: Step) -> str:
        if not (rivals := self._rivals - {each.step.name for each in self._steps}):
            return ""
        parents = {each.name: each.parent for each in self._membership.status().channels}
        name = step.parents[0]
        while name and name not in rivals:
            name = parents.pop(name, None) or ""
        return name

    def _is_of_a_program(self, step: Step) -> bool:
        programs = {CONSUMER, *(e.name for e in self._status.members if not e.broker)}
        return self._membership.address is not None and step.at in programs


def _has_same_target(old: Step, new: Step) -> bool:
    """Whether two connectors that show one URL are the same. Names tell them apart."""
    assert old.connector is not None and new.connector is not None
    settings = old.connector.settings, new.connector.settings
    unnamed = has_default_name(old.name), has_default_name(new.name)
    if not all(unnamed):
        return any(unnamed) and all(settings) and settings[0] == settings[1]
    # The path of a webhook is not shown.
    return len({each and decode_json(each, type=Url).path for each in settings}) == 1


def _twice(old: Step, remedy: str) -> ApplyFailed:
    assert old.connector is not None
    return ApplyFailed(
        f"The {old.kind} {old.name!r} has {old.connector.url} already, so the pipeline would "
        f"repeat its records. {remedy}, or close that {old.kind}.",
        cause=Cause.REFUSED,
        channel=old.name,
    )
