"""Seeds in which many subscribers share streams are clean, and find planted faults."""

import sys
from collections import Counter

import pytest
from planting_for_tests import found
from plants_in_streams_for_tests import PLANTS

from activebroker.node.stage.folds import FoldedStage, StageTable
from activebroker.node.stage.stage import Stage
from activebroker.simulation.features import Feature
from activebroker.simulation.run import run
from activebroker.simulation.scenarios.crowds import CROWDS
from activebroker.simulation.scenarios.rare_kinds import AIMED
from activebroker.simulation.seeds import scenario_of

F = Feature
FIRST = CROWDS * AIMED
# The first seed that finds each: of a job with these features alone, or else of a crowd. The search
# continues from there if the traffic has changed.
FOUND = {
    "all members get the rows of the first": (0, F.WHERE),
    "a full stream does not pause its outlet": (23,),
    "the credit of a stream is not returned": (0, F.WHERE),
    "declined rows are not charged to their flow": (1, F.LAGGING),
    "a stream does not acknowledge for its members": (0, F.FOLDED),
    "a stream waits for a node that is lost": (7, F.FOLDED),
    "shared rows are not retained": (7, F.FOLDED),
    "excepted flows count as acknowledged": (7, F.UNDECIDED, F.LAGGING),
    "a broker acknowledges before its subscribers": (114, F.FOLDED),
    "a recovered filter gets the rows of its neighbours": (7, F.FOLDED),
    "shared rows overtake the flow that their own follows": (6, F.SHARED_STREAM, F.MOVE, F.RELAY),
    "shared rows ignore a switch": (11, F.SHARED_STREAM, F.SWITCH),
    "shared rows that are sent again come twice": (2, F.WHERE, F.DATA, F.RESTART),
    "undecided rows go past their filter": (0, F.UNDECIDED),
    "a filter with a backlog is folded": (116, F.UNDECIDED),
    "a filter that is not exact is folded": (0,),
    "of a bundle only the first message is sent": (3, F.FOLDED, F.SOURCE, F.DATA),
}


def drawn(number, *features):
    return scenario_of(number, features, list(Feature)) if features else scenario_of(FIRST + number)


@pytest.mark.slow
@pytest.mark.parametrize("number", range(40))
def test_each_subscriber_gets_its_events(number):
    assert run(drawn(number), record=False).violations == ()


@pytest.mark.slow
def test_crowds_share_streams_and_fold_filters():
    counts = (run(drawn(number), record=False).counts for number in range(9))
    assert any(each["shared deliveries"] and each["inputs with used folds"] for each in counts)


@pytest.mark.slow
def test_one_job_meets_all_features_of_crowds():
    features = {F.SHARED_STREAM, F.WHERE, F.FOLDED, F.UNDECIDED, F.LAGGING}
    assert any(run(drawn(n, *features), record=False).met >= features for n in range(30))


def watch_folds(monkeypatch):
    """Returns the places at which the node works with the stage of a folded filter, and those at
    which the simulator unfolds one."""
    folded, uses = {}, Counter()
    fold, unfold = FoldedStage.__init__, FoldedStage.unfold

    def begin(self, stage):
        fold(self, stage)
        folded[self] = stage

    def end(self, port, stage):
        user = sys._getframe(1)
        while user.f_globals["__name__"] in (FoldedStage.__module__, "collections.abc"):
            user = user.f_back
        if user.f_globals["__name__"].startswith("activebroker.simulation"):
            uses[user.f_code.co_qualname] += 1
        if stage is not None:  # one that was dropped stays out of use
            del folded[self]
        return unfold(self, port, stage)

    def get(self, name):
        value, user = object.__getattribute__(self, name), sys._getframe(1)
        if callable(value) and name in vars(Stage) and self in folded.values():
            uses[f"{user.f_code.co_qualname}: {name}"] += 1
        return value

    monkeypatch.setattr(FoldedStage, "__init__", begin)
    monkeypatch.setattr(FoldedStage, "unfold", end)
    monkeypatch.setattr(Stage, "__getattribute__", get, raising=False)
    return uses


@pytest.mark.slow
@pytest.mark.parametrize("number", range(20))
def test_nothing_uses_a_stage_while_it_is_folded(number, monkeypatch):
    uses = watch_folds(monkeypatch)
    assert not run(drawn(number), record=False).violations and not uses


@pytest.mark.slow
def test_a_filter_that_is_not_unfolded_is_noticed(monkeypatch):
    uses = watch_folds(monkeypatch)
    monkeypatch.setattr(StageTable, "get", lambda self, id: self.built.get(id))
    assert any(run(drawn(number), record=False) and uses for number in range(20))


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_fault_is_found(name):
    first, *features = FOUND[name]
    assert any(found(drawn(n, *features), PLANTS[name]) for n in range(first, first + 300))
