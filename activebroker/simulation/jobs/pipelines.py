"""Applies a job's chain as a pipeline: filters change together, and a step comes and goes."""

import random
from collections.abc import Collection
from dataclasses import replace as with_fields

from msgspec.structs import replace

from activebroker.core.errors import ActiveBrokerError, ApplyFailed, Cause
from activebroker.events import Event, describe
from activebroker.filters import FIFOFilter
from activebroker.filters.filter import Everything
from activebroker.protocol import pipelines
from activebroker.protocol.pipelines import PipelineInfo, Revision
from activebroker.protocol.requests import ApplyPipeline, AwaitPassed, ReadPipeline
from activebroker.protocol.states import ReadState
from activebroker.runners.state_views import decode, encode_key
from activebroker.shipping.envelopes.signed_envelope import Envelope
from activebroker.shipping.upgrades.next_version import pack_successor
from activebroker.simulation.features import Feature
from activebroker.simulation.jobs import code
from activebroker.simulation.jobs.chain import Chain, awaits_device
from activebroker.simulation.jobs.filters import UNWANTED
from activebroker.simulation.jobs.programs import LOOK, Programs, Script, succeeded
from activebroker.simulation.model.filters import KEY
from activebroker.simulation.model.job import JOINS, Link
from activebroker.simulation.model.scenario import Scenario, Step
from activebroker.simulation.world.users import pick

PIPELINE, INSERTED = "job", "inserted"


def with_applies(scenario: Scenario, features: Collection[Feature]) -> Scenario:
    """Add applies, reads of states and files, with a random stream of their own."""
    if Feature.PIPELINE not in features:
        return scenario
    rng, steps = random.Random(f"applies {scenario.seed}"), list(scenario.steps)
    turn = 12 * scenario.options.slowest + 0.02
    for _ in range(rng.choice((1, 2, 3))):
        beside = rng.choice(
            [*(e.at for e in scenario.faults), *(rng.choice(steps).at for _ in range(2))]
        )
        at = max(0.0, beside + turn * rng.uniform(-8, 2))
        steps.append(Step(at, "apply", 0, rng.randrange(64), rng.randrange(4), rng.randrange(64)))
        steps.append(Step(at, "publish", 0, rng.randrange(64), rng.choice((1, 3)), 0, 6, 9 * turn))
    for _ in range(rng.choice((0, 2, 6))):
        at = rng.choice(
            [*(e.at for e in steps), *(e.at for e in scenario.faults)]
        ) + turn * rng.uniform(0, 3)
        steps.append(Step(at, "read state", 0, rng.randrange(64), rng.randrange(3)))
    for _ in range(rng.choice((1, 2))):
        at = max(
            0.0, rng.choice([0.0, *(e.at for e in scenario.faults)]) - turn * rng.uniform(0, 2)
        )
        steps.append(
            Step(at, "store file", 0, rng.randrange(64), rng.randrange(3), rng.randrange(64))
        )
    return with_fields(scenario, steps=tuple(sorted(steps, key=lambda step: step.at)))


class Applies:
    """One apply is under way at a time."""

    def __init__(self, programs: Programs, chain: Chain) -> None:
        self._programs, self._chain = programs, chain
        self._count = 0
        self._is_busy = False

    def read_state(self, step: Step) -> Script[None]:
        """Whatever the answer, it must disturb nothing."""
        if (link := pick([*self._chain.links[: self._chain.depth]], step.object)) is not None:
            answer = yield from self._programs.attempt(
                ReadState(link.kind, encode_key(step.choice))
            )
            is_fault = type(answer.error) is ActiveBrokerError
            if not is_fault or self._programs.users.world.options.dying:
                self._programs.expected(answer)
            self._programs.expected((yield from self._programs.attempt(AwaitPassed(link.kind))))
            for view in answer.result or ():
                self._programs.users.world.counts["states read"] += bool(decode(view))

    def begin_auto(self) -> Script[None]:
        """Apply the chain as it is, with `Auto`."""
        if self._chain.has_auto:
            yield from self.apply(Step(0.0, "apply"), upgrades=False)

    def apply(self, step: Step, upgrades: bool = True) -> Script[None]:
        """The bits of `object` pick the filters. With a `choice`, a step is inserted or removed."""
        chain, options = self._chain, self._programs.world.options
        if options.lease or (options.restarts and not options.data):
            return  # all of a pipeline is kept
        links = [each for bit, each in enumerate(self._own()) if (step.object | 1) >> bit & 1]
        links = [each for each in links if upgrades and not each.partial]
        kinds = {each.kind for each in links}
        while self._is_busy or kinds & chain.changing:
            yield LOOK
        self._is_busy = True
        chain.changing |= kinds
        own = self._own()  # the apply before may have taken in a new link, which has to stay
        names = (*(each.kind for each in own), INSERTED)
        if succeeded(read := (yield from self._programs.attempt(ReadPipeline(PIPELINE, names)))):
            yield from self._apply(step, own, links, read.result)
        chain.changing -= kinds
        self._is_busy = False

    def _own(self) -> list[Link]:
        """The links that exist now, and that a pipeline can have as steps."""
        chain = self._chain
        own = [e for e in chain.links[: chain.depth] if e.kind != "log"]
        return [e for e in own if chain.is_split(e) or not (e.partial or e.is_divided)]

    def _apply(
        self, step: Step, own: list[Link], links: list[Link], info: PipelineInfo
    ) -> Script[None]:
        chain, programs = self._chain, self._programs
        if not own or any(each.kind not in info.running for each in own):
            return
        steps = [self._placed(each, info.running[each.kind].step) for each in own]
        patience, versions, upgrades = programs.world.options.patience, dict[str, int](), []
        for link in (each for each in links if chain.asked[each.kind] < UNWANTED - 1):
            old = info.running[link.kind].step
            assert old.envelope is not None
            versions[link.kind] = chain.asked[link.kind] = chain.asked[link.kind] + 1
            branches = tuple(each for _, each in old.branches)
            how = versions[link.kind], old.envelope, branches, chain.type, chain.migrates(link.kind)
            body = code.upgrade(chain.codes[link.kind], *how)
            upgrades.append(replace(body, channel=link.kind, patience=patience))
        for body in (each for each in upgrades if chain.migrates(each.channel)):
            yield from programs.migrate_ahead(body.channel, body.envelope)
        steps, spliced = self._splice(step, steps, info)
        self._count += 1
        number = 1 + (info.last.number if info.last else 0)
        revision = Revision(PIPELINE, number, tuple(steps), token=str(self._count))
        revision = replace(revision, auto="all" if chain.has_auto else "")
        chain.together.append(versions)
        answer = yield from programs.attempt(
            ApplyPipeline(revision, "", patience, tuple(upgrades), spliced)
        )
        if succeeded(answer):
            for kind, version in versions.items():
                chain.confirmed[kind] = version
            programs.took_effect(Feature.PIPELINE)
            programs.world.counts["steps inserted"] += len(spliced)
            programs.world.counts["filters changed together"] += len(versions) > 1
            return
        chain.half_upgraded.update(each.kind for each in links if each.groups)
        is_refused = isinstance(answer.error, ApplyFailed) and answer.error.cause == Cause.REFUSED
        is_refused |= awaits_device(answer)
        if answer.error and (is_refused or answer.error.cause == Cause.OUTDATED):
            programs.expected(answer)

    def _placed(self, link: Link, step: pipelines.Step) -> pipelines.Step:
        """Each apply frees the steps that users have moved since the last one."""
        step = replace(step, automatic=self._chain.is_automatic(link))
        return replace(step, split="made") if self._chain.is_split(link) else step

    def _splice(
        self, step: Step, steps: list[pipelines.Step], info: PipelineInfo
    ) -> tuple[list[pipelines.Step], dict[str, tuple[Envelope, Envelope]]]:
        """The steps of the next revision, and the envelopes of one that is inserted."""
        chain = self._chain
        if (present := info.running.get(INSERTED)) is not None:
            at = next((n for n, each in enumerate(steps) if each.parents == (INSERTED,)), None)
            if at is not None and step.choice and present.sequenced:
                steps[at] = replace(steps[at], parents=present.step.parents)
                return steps, {}
            return [*steps[: at or 0], present.step, *steps[at or 0 :]], {}
        if not step.choice or (below := steps[place := step.place % len(steps)]).name in JOINS:
            return steps, {}
        if below.partial is not None:
            return steps, {}
        blank = code.plain(Everything, chain.type)
        filter = _Counting if step.choice == 1 else Everything
        parents = [(below.parents[0], chain.type)]
        envelope = pack_successor(blank, filter, None, parents, key=KEY).envelope
        new = pipelines.Step(
            INSERTED, "filter", below.parents, describe(chain.type), envelope=envelope
        )
        new = replace(new, automatic=chain.has_auto)
        inputs = self._programs.world.inputs
        inputs.setdefault(INSERTED, []).extend(below.parents)
        inputs[below.name].append(INSERTED)
        steps[place] = replace(below, parents=(INSERTED,))
        return [*steps[:place], replace(new, at=chain.brokers(step.place)[0]), *steps[place:]], {
            INSERTED: (blank, envelope)
        }


class _Counting(FIFOFilter):
    """Forwards each event once, which the analysis cannot tell."""

    times = range(1)

    def enqueue(self, event: Event) -> None:
        for _ in self.times:
            super().enqueue(event)
