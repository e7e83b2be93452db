"""A revision is refused if a file sink cannot open, and what a removed sink lacks is a gap."""

import json
import os
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack

import pytest
from brokers_for_tests import until
from shell_for_tests import run, shell

import activebroker as ab
from activebroker.core.errors import ApplyFailed, ConnectorFailed
from activebroker.directory.connectors import unwritten
from activebroker.directory.pipelines.removal import Removal
from activebroker.fabric import serve
from activebroker.io import Sink


class Locked(Sink):
    error = ConnectorFailed

    def open(self, context):
        raise self.error("No such login.")

    def write(self, batch):
        return []

    def commit(self, mark):
        pass


class Away(Locked):
    error = ConnectionError


def shop(target, version=1, step="priced", source=None, **options):
    def shop(fabric):
        orders = fabric.channel("orders", ab.Json)
        orders.map(lambda e: e | {"v": version}, name=step).add_sink(target, **options)
        if source:
            orders.add_source(source, follow=True, name="in")

    return shop


def publish(fabric, n, is_written=True):
    with fabric.channel("priced").subscribe(timeout=20) as events:
        with fabric.channel("orders").supplier(f"till{n}") as till:
            till.publish({"n": n})
            till.flush(20, acknowledged=is_written)
        assert next(iter(events)).content["n"] == n


def numbers(path):
    return [json.loads(line)["n"] for line in path.read_text().splitlines()]


def gaps(of):
    return [(each.cause, each.consumer) for each in of.gaps()]


@pytest.fixture
def fabric():
    with shell("atlanta") as fabric:
        yield fabric


@pytest.fixture
def out(tmp_path):
    return tmp_path / "out.jsonl"


@pytest.mark.parametrize(
    ("path", "why"), [("taken/a.jsonl", "taken is not a folder"), ("taken", "is not this sink's")]
)
def test_a_file_that_cannot_be_opened_changes_nothing(fabric, tmp_path, out, path, why):
    (tmp_path / "taken").write_text("mine")
    fabric.apply(shop(out))
    with pytest.raises(ApplyFailed, match=f"stays as it was.*{why}"):
        fabric.apply(shop(tmp_path / path, version=2))
    publish(fabric, 1)
    assert (out.read_text(), len(fabric.pipelines())) == ('{"n":1,"v":1}\n', 1)


def test_a_file_in_the_place_of_a_folder_is_named(fabric, out):
    out.touch()
    with pytest.raises(ConnectorFailed, match=r"out\.jsonl is not a folder"):
        fabric.channel("orders", ab.Json).add_sink(out / "a.jsonl")


@pytest.mark.parametrize("waiting", [0, 1])
def test_a_rollback_reports_what_a_failed_sink_lacks(fabric, out, waiting):
    fabric.apply(shop(out))
    publish(fabric, 1)
    with pytest.raises(ApplyFailed, match="No such login"):
        fabric.apply(shop(Locked(), name="locked"))
    if waiting:
        publish(fabric, 2, is_written=False)
        with pytest.raises(ApplyFailed, match=r"stays as it was.*'locked'.*--prune"):
            fabric.rollback("shop")
    run("rollback", "shop", *["--prune"] * waiting, code=waiting)
    publish(fabric, 3)
    assert gaps(fabric.channel("priced")) == [("sink_ended", "locked")] * waiting
    assert numbers(out) == [1, 3]


@pytest.mark.parametrize(("step", "holder"), [("priced", "priced"), ("other", "orders")])
def test_the_gap_outlasts_a_replaced_sink_and_its_parent(fabric, out, step, holder):
    with pytest.raises(ApplyFailed, match="No such login"):
        fabric.apply(shop(Locked(), name="out"))
    publish(fabric, 1, is_written=False)
    fabric.apply(shop(out, step=step, name="out"), prune=True)
    assert gaps(fabric.channel(holder)) == gaps(fabric.connector("out")) == [("sink_ended", "out")]


def test_apply_warns_of_a_sink_that_retries_at_a_broker(fabric, caplog):
    fabric.apply(shop(Away(), name="away", at="atlanta"))
    (warning,) = (each for each in caplog.records if each.name == "activebroker.fabric.connectors")
    assert warning.message.startswith("'away' at 'atlanta':") and "No such login" in warning.message


def test_a_pruned_sink_that_retries_has_a_gap(fabric, out):
    fabric.apply(shop(Away(), name="away"))
    publish(fabric, 1, is_written=False)
    fabric.apply(shop(out), prune=True)
    assert gaps(fabric.channel("priced")) == [("sink_ended", "away")]


@pytest.mark.parametrize("options", [{}, {"name": "out", "mode": "overwrite"}])
def test_a_rollback_continues_the_file_of_its_revision(fabric, tmp_path, out, options):
    fabric.apply(shop(out, **options))
    fabric.apply(shop(out, 2, **options))
    publish(fabric, 1)
    fabric.apply(shop(tmp_path / "other.jsonl", 2, **options), prune=True)
    run("rollback", "shop", "--prune")
    fabric.apply(shop(out, 2, **options))
    publish(fabric, 2)
    assert (numbers(out), gaps(fabric.channel("priced"))) == ([1, 2], [])


def test_events_between_a_sink_and_its_replacement_are_a_gap(fabric, tmp_path, out):
    fabric.apply(shop(out, name="out"))
    sent, new = [], tmp_path / "new.jsonl"
    with fabric.channel("orders").supplier() as till, ThreadPoolExecutor() as pool:
        applied = pool.submit(fabric.apply, shop(new, name="out"), prune=True)
        while not wait([applied], 0.0001).done:
            sent.append(len(sent))
            till.publish({"n": sent[-1]})
        till.flush(20, acknowledged=True)
    assert applied.result()
    is_whole = numbers(out) + numbers(new) == sent
    assert is_whole or gaps(fabric.connector("out")) == [("sink_ended", "out")]


def test_events_that_are_still_in_the_filter_when_a_sink_is_replaced_are_a_gap(
    fabric, tmp_path, out, monkeypatch
):
    entered, released, new = (tmp_path / name for name in ("entered", "released", "new.jsonl"))

    def held(order):
        entered.touch()
        while not released.exists():
            time.sleep(0.01)
        return order

    def to(target):
        return lambda fabric: (
            fabric.channel("orders", ab.Json).map(held).add_sink(target, name="out")
        )

    def make_way(removal, steps):
        parent = steps[0].parent
        till.publish({"n": 1})
        while not entered.exists():
            yield from unwritten.offsets(parent.root)  # lets the broker work meanwhile
        yield from original(removal, steps)
        released.touch()
        while (yield from unwritten.offsets(parent, emitted=True)) == [{}]:
            yield from unwritten.offsets(parent.root)

    fabric.apply(to(out), name="shop")
    original = Removal.make_way
    monkeypatch.setattr(Removal, "make_way", make_way)
    with fabric.channel("orders").supplier() as till:
        fabric.apply(to(new), name="shop", prune=True)
        till.publish({"n": 2})
        till.flush(20, acknowledged=True)
    assert (numbers(out), numbers(new)) == ([], [2])
    assert gaps(fabric.connector("out")) == [("sink_ended", "out")]


@pytest.mark.slow
def test_the_sink_of_a_dead_broker_is_named_and_removed_with_a_gap(fabric, tmp_path, out):
    (source := tmp_path / "in.jsonl").touch()
    key, new = os.environ["ACTIVEBROKER_KEY"], tmp_path / "new.jsonl"
    with ExitStack() as stack:
        stack.callback(serve("houston", "tcp://127.0.0.1:*", key, join_address=fabric.address).stop)
        fabric.apply(shop(out, source=source, name="out", at="houston"))
    until(lambda: fabric.connector("out").status()["state"] == "retrying", "it waits")
    source.write_text('{"n": 1}\n')
    with pytest.raises(ApplyFailed, match=r"Sink 'out' .* 'houston' .*remove out --prune`"):
        fabric.apply(shop(new, source=source))
    with pytest.raises(ConnectorFailed, match=r"stays open.*remove out --prune`"):
        fabric.connector("out").close()
    assert "out is removed" in run("remove", "out", "--prune", code=1)
    assert gaps(fabric.channel("priced")) == [("sink_ended", "out")]
    fabric.apply(shop(new, source=source))
    with source.open("a") as file:
        file.write('{"n": 2}\n')
    until(lambda: numbers(new)[-1:] == [2], "the new sink writes")
