"""Sinks in an embedded fabric: commits, retries, refusals, moves and restarts."""

import time

import pytest
from memory_for_tests import Order, System, Totals, crash, orders, totals_of, until

import activebroker as ab
from activebroker import errors

PLACES = pytest.mark.parametrize("at", [None, "atlanta"])
ORDERS = [Order(**each) for each in orders(30)]


@pytest.fixture
def fabric():
    with ab.Fabric(["atlanta", "dallas"]) as fabric:
        yield fabric


@PLACES
def test_an_acknowledged_flush_is_a_commit_and_the_fabric_completes_the_output(at):
    system = System()
    with ab.Fabric(["atlanta"]) as fabric:
        channel = fabric.channel("orders", Order)
        channel.add_sink(system.sink(), at=at)
        shop = channel.supplier()
        shop.publish_batch(ORDERS[:10])
        shop.flush(acknowledged=True)
        assert (system.written, system.finished) == (ORDERS[:10], 0)
        shop.publish_batch(ORDERS[10:])
    assert (system.written, system.finished) == (ORDERS, 1)


@pytest.mark.parametrize("fault", ["away", "no answer"])
def test_events_are_written_once_through_failures(fabric, fault):
    system, channel = System(login=True), fabric.channel("orders", Order)
    sink = channel.add_sink(system.sink(), at="atlanta")
    with channel.supplier() as shop:
        shop.publish_batch(ORDERS[:10])
        until(lambda: sink.status()["written"] == 10)
        if fault == "away":
            system.error = OSError("s3cret is away")
            shop.publish_batch(ORDERS[10:20])
            until(lambda: sink.status()["error"] == "OSError: *** is away")
            with pytest.raises(errors.DeadlineExceeded):
                shop.flush(0.05, acknowledged=True)
            system.error = None
        else:
            system.lose_answers = 1
            shop.publish_batch(ORDERS[10:20])
        shop.flush(acknowledged=True)
        shop.publish_batch(ORDERS[20:])
    sink.close()
    assert system.written == ORDERS
    assert (sink.status()["state"], sink.status()["written"]) == ("finished", 30)


def test_a_refused_event_is_a_dead_letter(fabric):
    system, channel = System(), fabric.channel("orders", Order)
    sink = channel.add_sink(system.sink())
    with channel.supplier() as shop:
        shop.publish_batch([Order("a", 1), Order("b", -1), Order("c", 2)])
    channel.close()
    sink.wait(30)
    assert system.written == [Order("a", 1), Order("c", 2)]
    assert sink.errors.wait(1)
    assert [(each.event.content, each.error) for each in sink.errors] == [
        (Order("b", -1), "EventRefused: negative")
    ]


@pytest.mark.slow
def test_a_sink_moves_while_events_flow(fabric):
    source, system = System(orders(3000), step=3), System()
    channel = fabric.channel("orders", Order)
    sink = channel.derive(Totals).add_sink(system.sink(), at="atlanta")
    reading = channel.add_source(source.source(), at="dallas")
    for to in ("dallas", "atlanta", "dallas"):
        sink.move(to)
    reading.wait(30)
    assert system.written == totals_of(orders(3000))
    assert sink.status()["at"] == "dallas"


@pytest.mark.slow
@PLACES
@pytest.mark.parametrize(
    "filter", [Totals, lambda order: order.cents % 2 == 0], ids=["counted", "in step"]
)
def test_what_was_committed_before_its_checkpoint_is_not_written_again(tmp_path, at, filter):
    source, system = System(orders(30), ends=False), System()
    for run in range(2):
        with ab.Fabric(["atlanta"], data=tmp_path) as fabric:
            channel = fabric.channel("orders", Order)
            made = channel.derive(filter, name="made", keep=True)
            sink = made.add_sink(system.sink(), at=at, name="out")
            reading = channel.add_source(source.source(), at="atlanta", name="in")
            if run == 0:  # the commit succeeds, and its checkpoint is never taken
                system.lose_answers = 1
                until(lambda: system.lose_answers == 0)
                system.error = OSError("away")
                crash(fabric)
                assert (bool(system.written), source.acknowledged) == (True, {})
                source.partitions["0"] += orders(30, 30)
                source.step, source.ends, system.error = 50, True, None
            else:
                reading.wait(30)
                sink.close()
    even = [Order(**each) for each in orders(60)[::2]]
    assert system.written == (totals_of(orders(60)) if filter is Totals else even)


def test_a_sink_that_cannot_begin_is_refused_and_leaves_nothing(fabric):
    system, channel = System(), fabric.channel("orders", Order)
    system.error = errors.ConnectorFailed("the file exists")
    with pytest.raises(errors.ConnectorFailed, match="the file exists"):
        channel.add_sink(system.sink(), at="atlanta")
    assert fabric.status()["connectors"] == []


def test_a_sink_that_has_failed_can_be_discarded(fabric):
    system, channel = System(), fabric.channel("orders", Order)
    sink = channel.add_sink(system.sink())
    system.error = errors.ConnectorFailed("closed", cause="broken_pipe")
    with channel.supplier() as shop:
        shop.publish(ORDERS[0])
        with pytest.raises(errors.ConnectorFailed) as failed:
            sink.wait(30)
        sink.close(discard=True)
    assert (failed.value.cause, system.written, system.finished) == ("broken_pipe", [], 0)


@PLACES
def test_a_sink_can_be_discarded_after_its_close_has_timed_out(fabric, at):
    system, channel = System(), fabric.channel("orders", Order)
    sink = channel.add_sink(system.sink(), at=at)
    system.error = OSError("away")
    with channel.supplier() as shop:
        shop.publish(ORDERS[0])
        until(lambda: sink.status()["error"])
        with pytest.raises(errors.DeadlineExceeded):
            sink.close(timeout=0.3)
        sink.close(discard=True)
        until(lambda: "was discarded" in sink.status()["error"])
        system.error = None
    assert (system.written, system.finished) == ([], 0)


def test_a_sink_is_no_channel_for_users(fabric):
    sink = fabric.channel("orders", Order).add_sink(System().sink(), at="atlanta")
    with pytest.raises(errors.InvalidOption, match="use channel 'orders'"):
        fabric.channel(sink.name).subscribe()
    with pytest.raises(errors.InvalidFilter, match="is a sink"):
        fabric.channel(sink.name).upgrade(Totals)
    with pytest.raises(errors.NameTaken, match="it writes 'orders' to memory://host"):
        fabric.channel("orders").add_sink(System().sink(), at="atlanta", name=sink.name)


def test_a_program_that_runs_again_does_not_get_a_second_sink_beside_its_first(tmp_path):
    system = System()

    def run(keep):
        with ab.Fabric(["atlanta"], data=tmp_path / str(keep)) as fabric:
            totals = fabric.channel("orders", Order).derive(Totals, at="atlanta", keep=keep)
            totals.add_sink(system.sink(), at="atlanta")
            return len(fabric.status()["connectors"])

    assert [run(keep) for keep in (True, True, False, False)] == [1, 1, 1, 1]


@pytest.mark.parametrize("steps", [1, 2])
@pytest.mark.parametrize("at", ["supplier", "atlanta"])
def test_closing_waits_for_the_commit_of_replayed_letters(tmp_path, steps, at):
    output, source = tmp_path / "out.jsonl", tmp_path / "in.jsonl"
    source.write_text('{"n": 1}\n' * 50)
    with ab.Fabric(["atlanta"], data=tmp_path / "data") as fabric:
        rows = fabric.channel("rows", ab.Json)
        last = failing = rows.map(lambda r: {"n": r["m"]}, at=at, keep=True)
        for _ in range(1, steps):
            last = last.map(lambda r: r | {"seen": True}, at=at, keep=True)
        last.add_sink(output)
        rows.add_source(source, keep=True).wait(30)
        failing.upgrade(lambda r: {"n": r["n"]})
        assert failing.errors.replay(list(failing.errors)[:1]) == 1
        until(lambda: output.exists() and output.read_text())  # a new stream is committed at once
        assert failing.errors.replay() == 49
        time.sleep(0.1)  # the sink has the results, and its next commit is not due
    assert len(output.read_text().splitlines()) == 50
