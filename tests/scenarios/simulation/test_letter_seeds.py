"""Seeds with dead letters are clean, and find planted faults."""

import pytest
from planting_for_tests import Plants, found

from activebroker.directory.recovery import dead_letters as letters
from activebroker.directory.topology.dead_letter_ledger import Ledger
from activebroker.node.stage.dead_letters import replay as replaying
from activebroker.node.stage.dead_letters.outbox import LetterOutbox
from activebroker.node.stage.dead_letters.replay import LetterReplay
from activebroker.simulation.actors.dead_letters import LETTERS
from activebroker.simulation.model.scenario import Fault, Scenario, Step
from activebroker.simulation.run import run
from activebroker.simulation.scenarios.generator import draw
from activebroker.simulation.scenarios.rare_kinds import AIMED

FIRST = LETTERS * AIMED
PLANTS = Plants()


@PLANTS.add("a failure that recovery repeats counts again", Ledger, "roll_back")
def _(original):
    return lambda self, *_: None


@PLANTS.add("a checkpoint does not carry the letters that it has replayed", letters, "checkpointed")
def _(original):
    return lambda context, channel, replayed: original(context, channel, None)


@PLANTS.add("replayed events leave without a checkpoint", LetterReplay, "release")
def _(original):
    def release(self):
        return self.give_up()

    return release


@PLANTS.add("saved output of a replay is not sent again", LetterReplay, "resume")
def _(original):
    return lambda self, saved, registry: None


@PLANTS.add("replayed events go in their supplier's stream", replaying, "replay_suffix")
def _(original):
    return lambda channel: ""


@PLANTS.add("failures are posted only in the end", LetterOutbox, "take")
def _(original):
    return lambda self, now, urgent: original(self, now, urgent) if urgent else None


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(FIRST, FIRST + 40))
def test_each_event_comes_or_is_a_dead_letter_once(seed):
    assert run(draw(seed), record=False).violations == ()


@pytest.mark.parametrize("seed", range(3))
def test_letters_that_a_recovery_does_not_roll_back_are_found(seed):
    """The filter's broker dies before its first checkpoint."""
    steps = (
        Step(0.0, "open supplier"),
        *(Step(0.1, "derive failing", choice=1, place=place) for place in (0, 1)),
        Step(1.0, "publish", choice=4, times=4, over=0.2),
    )
    scenario = Scenario(seed, steps=steps, faults=(Fault(1.5, "crash", 1),))
    kind = found(scenario, PLANTS["a failure that recovery repeats counts again"])
    assert kind is not None and kind.startswith("letters")


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_fault_is_found(name):
    kinds = (found(draw(seed), PLANTS[name]) for seed in range(FIRST, FIRST + 1000))
    assert any(kind is not None and kind.startswith("letters") for kind in kinds)
