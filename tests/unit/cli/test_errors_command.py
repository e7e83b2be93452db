"""`activebroker errors`."""

import json
import subprocess
import sys
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest
from shell_for_tests import FILTERS, ODD, SHOWN, answer, run, shell

from activebroker.cli.commands.errors import _follow
from activebroker.protocol.requests import ClaimName


@dataclass(frozen=True)
class Order:
    cents: int
    note: str | None = None


@pytest.fixture
def fabric(tmp_path, monkeypatch):
    (tmp_path / "failing.py").write_text(
        FILTERS.replace("// event.content.cents", "// event.content.cents + self.ask(event)")
        + "def ask(self, event): raise ValueError(event.content.note)\nTotal.ask = ask\n"
    )
    with shell("atlanta") as fabric:
        fabric.channel("orders", Order)
        run("deploy", tmp_path / "failing.py:Total", "--from", "orders", "--name", "totals")
        yield fabric


def fail(fabric, *orders):
    errors = fabric.channel("totals").errors
    before = len(errors)
    with fabric.channel("orders", Order).supplier("shop") as shop:
        shop.publish_batch(orders)
    assert errors.wait(before + len(orders), 30)


@pytest.mark.slow
def test_dead_letters_are_shown_replayed_and_discarded(fabric, tmp_path):
    assert run("errors", "totals") == ""
    fail(fabric, Order(0), Order(1, ODD), Order(0))
    shown = run("errors", "totals", "--traceback")
    assert "1: Total, event 0 of shop: ZeroDivisionError" in shown and "failing.py" in shown
    assert f"2: Total, event 1 of shop: ValueError: {SHOWN}" in shown
    assert answer("errors", "totals", "--number", 2)["error"] == f"ValueError: {ODD}"

    assert "succeeded: 0; left: 3" in run("errors", "totals", "--replay", code=1)
    assert answer("errors", "totals", "--discard", "--number", 3)["discarded"] == 1
    assert "no dead letter 3" in run("errors", "totals", "--replay", "--number", 3, code=2)
    assert "only one of" in run("errors", "totals", "--replay", "--discard", code=2)
    assert "has no filter" in run("errors", "orders", code=2)
    assert "Did you mean 'totals'" in run("errors", "total", code=2)

    run("upgrade", "totals", tmp_path / "failing.py:Mended")
    with fabric.channel("totals").subscribe(timeout=30) as events:
        assert answer("errors", "totals", "--replay", "--number", 2)["replayed"] == 1
        assert answer("errors", "totals", "--replay")["replayed"] == 1
        assert [next(iter(events)).content.cents for _ in range(2)] == [1000, 2000]
    assert run("errors", "totals") == ""


@pytest.mark.slow
@pytest.mark.parametrize("end", ["SIGTERM", "close"])
def test_following(fabric, end):
    fail(fabric, Order(0))
    command = [Path(sys.executable).with_name("activebroker"), "errors", "totals", "-f", "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as follower:
        try:
            assert json.loads(follower.stdout.readline())["number"] == 1
            fail(fabric, Order(0))
            assert json.loads(follower.stdout.readline())["number"] == 2
            follower.terminate() if end == "SIGTERM" else fabric.channel("totals").close()
            rest, said = follower.communicate(timeout=60)
        finally:
            follower.kill()
    assert (follower.returncode, rest) == (0, b""), said


@pytest.mark.slow
def test_following_continues_after_it_has_lost_the_fabric(fabric, monkeypatch):
    monkeypatch.setattr("activebroker.cli.commands.errors.LOOK_UP", 0.01)
    fail(fabric, Order(0))
    with closing(_follow(fabric.address, None, "totals")) as letters:
        assert next(letters).number == 1
        (follower,) = (e["name"] for e in fabric.status()["members"] if "errors" in e["name"])
        fabric._membership.request(ClaimName(follower, replace=True))  # it is declared dead
        fail(fabric, Order(0))
        assert next(letters).number == 2


@pytest.mark.slow
def test_a_view_has_the_errors_of_its_function(fabric):
    orders = fabric.channel("orders", Order)
    view = orders.table(key="cents").filter(lambda order: 1 // order.cents, name="large")
    with orders.supplier("shop") as shop:
        shop.publish(Order(0))
    assert view.errors.wait(1, 30)
    assert "leaves out the row of the key 0" in run("errors", "large")
