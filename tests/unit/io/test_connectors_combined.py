"""Sources and sinks with the other features of channels."""

import itertools

import pytest
from memory_for_tests import Order, System, Totals, orders, totals_of, until

import activebroker as ab
from activebroker import errors

ORDERS = [Order(**each) for each in orders(40)]


class Above(ab.FIFOFilter):
    parameters = ("least",)
    least = 1000

    def enqueue(self, event):
        if event.content.cents >= self.least:
            super().enqueue(event)


class Seventh(ab.FIFOFilter):
    def enqueue(self, event):
        if event.content.cents == 7:
            super().enqueue(event)


class Touchy(Totals):
    on_error = "stop"

    def enqueue(self, event):
        assert event.content.cents != 15
        super().enqueue(event)


def take(events, count):
    return [event.content for event in itertools.islice(events, count)]


@pytest.fixture
def fabric():
    with ab.Fabric(["atlanta", "dallas", "denver"]) as fabric:
        yield fabric


@pytest.mark.parametrize("how", [{"order": "causal"}, {"routing": "hierarchical"}], ids=str)
def test_routed_and_causal_channels_have_each_record_once_when_the_source_moves(fabric, how):
    system, written = System(orders(20), ends=False), System()
    channel = fabric.channel("orders", Order, **how)
    sink = channel.add_sink(written.sink(), at="denver")
    with channel.subscribe(timeout=30) as events:
        source = channel.add_source(system.source(), at="atlanta")
        found = take(events, 20)
        source.move("dallas")
        system.partitions["0"] += orders(20, 20)
        assert found + take(events, 20) == ORDERS
    sink.close()
    assert written.written == ORDERS


@pytest.mark.slow
@pytest.mark.parametrize("change", ["reconfigure", "upgrade", "switch"])
def test_a_change_widens_what_the_source_reads(fabric, change):
    system, channel = System(orders(20), ends=False), fabric.channel("orders", Order)
    large = channel.derive(Above)
    with large.subscribe(timeout=30) as events:
        source = channel.add_source(system.source(), at="atlanta")
        until(lambda: source.status()["read"] == 20)
        if change == "reconfigure":
            large.reconfigure(least=0)
        elif change == "upgrade":
            large.upgrade(lambda order: order.cents >= 0)
        else:
            events.switch(channel)
        system.partitions["0"] += orders(20, 20)
        assert take(events, 20) == ORDERS[20:]


def test_a_filter_at_a_supplier_keeps_its_state_when_a_source_comes(fabric):
    channel = fabric.channel("orders", Order)
    with channel.derive(Totals).subscribe(timeout=30) as events, channel.supplier() as shop:
        shop.publish_batch(ORDERS[:20])
        first = take(events, 20)
        channel.add_source(System(orders(5)).source(), at="atlanta").wait(30)
        assert take(events, 5) == totals_of(orders(5))
        shop.publish_batch(ORDERS[20:])
        assert first + take(events, 20) == totals_of(orders(40))


def test_a_filter_of_two_channels_reads_the_sources_of_both(fabric):
    parents = [fabric.channel(name, Order) for name in ("left", "right")]
    sources = [each.add_source(System(orders(40)).source(), paused=True) for each in parents]
    written = System()
    sink = fabric.derive(parents, Seventh).add_sink(written.sink())
    for source in sources:
        source.resume()
        source.wait(30)
    sink.close()
    assert written.written == [ORDERS[7]] * 2


def test_a_sink_below_a_log_starts_a_replay(fabric, tmp_path):
    channel, written = fabric.channel("orders", Order), System()
    channel.log(tmp_path, at="atlanta")
    channel.add_source(System(orders(40)).source()).wait(30)
    channel.derive(Totals, since=0).add_sink(written.sink(), at="dallas")
    until(lambda: len(written.written) >= 40)
    assert written.written == totals_of(orders(40))


def test_nothing_is_committed_past_a_kept_filter_that_was_stopped(tmp_path):
    system = System(orders(10), ends=False)
    with ab.Fabric(["atlanta"], data=tmp_path) as fabric:
        channel = fabric.channel("orders", Order)
        totals = channel.derive(Touchy, name="totals", at="atlanta", keep=True)
        channel.log(tmp_path / "log", at="atlanta")
        source = channel.add_source(system.source(), at="atlanta")
        until(lambda: system.acknowledged == {"0": 10})
        system.partitions["0"] += orders(30, 10)
        until(lambda: "totals" in source.status()["error"])
        assert system.acknowledged == {"0": 10}
        totals.close()
        until(lambda: system.acknowledged == {"0": 40})
        assert [each.content for each in channel.subscribe(since=0, follow=False)] == ORDERS


def test_closing_the_channel_ends_its_source(fabric):
    channel = fabric.channel("orders", Order)
    with channel.subscribe(timeout=30) as events:
        source = channel.add_source(System(orders(40), ends=False).source(), at="atlanta")
        assert take(events, 40) == ORDERS
        channel.close()
        assert list(events) == []
    with pytest.raises(errors.UnknownConnector):
        source.wait(30)


@pytest.mark.slow
def test_a_thousand_partitions(fabric):
    channel, written = fabric.channel("orders", Order), System()
    channel.derive(Totals).add_sink(written.sink())
    channel.add_source(System(*[orders(3)] * 1000).source(), at="atlanta").wait(120)
    assert len(written.written) == 3000
