"""A living process resends a closed supplier's events until their end is acknowledged."""

import pytest

from activebroker.directory.streams import gaps
from activebroker.simulation import run as runner
from activebroker.simulation.model.scenario import Fault, Options, Scenario, Step

pytestmark = pytest.mark.slow
SOURCE, SINK = range(2)
CONSUMER, BROKER = 0, 2  # as the other end of a cut at the supplier
BEGIN = (
    Step(0.0, "derive", SINK, 0, 0, 1),
    Step(1.0, "subscribe", SINK, 1),
    Step(1.0, "subscribe", SINK, 0),
    Step(2.0, "open supplier", SOURCE),
)
CLOSE = Step(4.0, "publish", 0, 0, 4), Step(4.001, "close supplier")


@pytest.fixture
def play(monkeypatch):
    """Returns the sequence numbers that each consumer has got. No gap may be reported."""

    def play(steps, faults):
        made, reported, users = [], [], runner.Users
        monkeypatch.setattr(runner, "Users", lambda *given: made.append(users(*given)) or made[0])
        monkeypatch.setattr(gaps, "report", lambda _, __, *gap, **___: reported.append(gap))
        options = Options(1, rejoining=True, restarts=True, data=1)
        with runner.hush():
            outcome = runner.run(Scenario(1, options, (*BEGIN, *steps), faults), record=False)
        assert not outcome.violations and not reported
        batches = (each.intake.batches for each in made[0].consumers)
        return [[seq for batch in own for seq in batch.seqs.tolist()] for own in batches]

    return play


def unreached(*others):
    return tuple(
        Fault(3.9, "cut", 2, other, 16.0 if other == CONSUMER else 1.0) for other in others
    )


def restart(at):
    return Fault(at, "outage", seconds=0.5)


@pytest.mark.parametrize("cut", [(), (BROKER,), (CONSUMER,), (BROKER, CONSUMER)], ids=str)
@pytest.mark.parametrize("after", [0.02, 0.5])
def test_a_restart_loses_none_of_them(play, cut, after):
    assert (
        play((*CLOSE, Step(30.0, "status")), (*unreached(*cut), restart(4.0 + after)))
        == [[0, 1, 2, 3]] * 2
    )


@pytest.mark.parametrize("second", [14.0, 15.0, 16.0, 17.0])
def test_nor_does_a_second_restart(play, second):
    assert play(CLOSE, (*unreached(BROKER), restart(4.5), restart(second))) == [[0, 1, 2, 3]] * 2


def test_a_stream_that_was_continued_and_has_ended_whole_is_no_gap(play):
    steps = Step(3.0, "publish", 0, 0, 4), Step(40.0, "close supplier"), Step(70.0, "status")
    faults = restart(5.0), Fault(38.0, "isolate", 3, seconds=20.0)
    assert play(steps, faults) == [[0, 1, 2, 3]] * 2


def test_nor_is_one_whose_length_the_directory_does_not_know_yet(play, monkeypatch):
    drained = "activebroker.directory.streams.stream_records.drained"
    monkeypatch.setattr(drained, lambda *_, **__: None)
    without_directory = Fault(3.9, "cut", 3, 0, 20.0)
    assert play((*CLOSE, Step(40.0, "status")), (without_directory,)) == [[0, 1, 2, 3]] * 2
