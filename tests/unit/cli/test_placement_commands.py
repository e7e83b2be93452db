"""`apply --at auto`, and what `explain` and `status` say about the places of steps."""

import os
import re

import pytest
from brokers_for_tests import until
from placed_for_tests import filming, short_timers, shrinking
from shell_for_tests import ODD, SHOWN, answer, run, shell

import activebroker as ab
from activebroker.cli.commands import status
from activebroker.windows import Aggregate, Count, Tumbling

pytestmark = pytest.mark.slow
SAVES = r"It runs at its suppliers, which saves [\d.]+ kB/s"


@pytest.fixture(autouse=True)
def quickly(monkeypatch, caplog):
    caplog.set_level("INFO", "activebroker.fabric.pipelines.shadow")  # `apply` sets it
    monkeypatch.setattr(status, "SPAN", 0.1)
    with short_timers():
        yield


@pytest.fixture
def plant(tmp_path):
    (file := tmp_path / "plant.py").write_text(
        "from placed_for_tests import shrinking\nplant = shrinking()\n"
    )
    return f"{file}:plant"


def row(fabric, name="small"):
    return next(each for each in fabric.status()["channels"] if each["name"] == name)


def explaining(name):
    return "explain", name, "--fabric", os.environ["ACTIVEBROKER_ADDRESS"]


def test_auto_is_applied_and_a_dry_run_has_the_places(plant):
    with shell("hub") as fabric:
        assert "placed automatically" in run("apply", plant, "--at", "auto")
        with filming(fabric):
            until(lambda: row(fabric)["saves"], "the step saves bytes")
            found = answer("apply", plant, "--dry-run")
    (step,) = found["placement"]["steps"]
    assert (step["name"], step["at"], found["applied"]) == ("small", "supplier", False)
    assert step["saves"] > 0 and re.match(SAVES, step["why"])


def test_a_broker_named_auto_wins(plant):
    with shell("hub", "auto") as fabric:
        assert "automatically" not in run("apply", plant, "--at", "auto")
        assert (row(fabric)["at"], row(fabric)["placed"]) == ("auto", "")


def test_explain_and_status_say_why_and_what_is_saved():
    with shell("hub") as fabric:
        fabric.apply(shrinking(ODD), at=ab.Auto())
        with filming(fabric, ODD):
            until(lambda: row(fabric, ODD)["saves"], "the step saves bytes")
            assert re.search(f"why here +{SAVES}", run(*explaining(ODD)))
            whole = run(*explaining("plant"))
            assert re.search(f"{re.escape(SHOWN)} +supplier +{SAVES}", whole)
            assert answer(*explaining("plant"))[0]["saves"] > 0
            for shown in run("status"), run("status", "--all"):
                assert re.search(f"{re.escape(SHOWN)} .*{SAVES}", shown)
                assert shown.find("Placed automatically, which saves") > shown.index("\n")


def test_explain_lists_both_parts_of_a_split_window():
    def plant(fabric):
        window = Aggregate(Tumbling(10), time="n", count=Count())
        fabric.channel("readings", ab.Json).derive(window, name="counts")

    with shell("hub") as fabric:
        fabric.apply(plant, at=ab.Auto())
        names = [each["name"] for each in answer(*explaining("plant"))]
    assert names == ["counts.PartialAggregate", "counts"]


def test_explain_names_a_better_placement_for_a_pipeline_that_was_placed_by_hand():
    with shell("hub") as fabric:
        fabric.apply(shrinking(), at="hub")
        with filming(fabric):
            for name in "small", "plant":
                assert "give 'small' at='supplier'" in run(*explaining(name))
            assert "at='supplier'" in answer(*explaining("small"))[0]["advice"]
            assert "Placed automatically" not in run("status")
            token = fabric.invite("root", role="admin", channels="*")
            assert "runs at" in run(*explaining("small"), "--key", token)
        assert "'plant'" in run(*explaining("plamt"), code=2)
