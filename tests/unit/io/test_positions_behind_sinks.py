"""A source's position never passes the events that a sink has not written."""

from contextlib import suppress

import pytest
from memory_for_tests import Order, System, Totals, orders, until

import activebroker as ab
from activebroker import errors

ORDERS = [Order(**each) for each in orders(5)]
GUARANTEES = pytest.mark.parametrize("guarantee", ["exactly once", "at least once"])


class Committed(Totals):
    deterministic = False


class Stops(ab.FIFOFilter):
    on_error = "stop"

    def enqueue(self, event):
        self.last = 1 // (event.content.cents - 3)
        super().enqueue(event)


@pytest.fixture(params=["in memory", "with data"])
def fabric(request, tmp_path):
    with ab.Fabric(["atlanta"], data=tmp_path if request.param == "with data" else None) as fabric:
        yield fabric


class Job:
    """Five orders have come to a sink whose destination refuses them."""

    def __init__(self, fabric, filters=(), guarantee="exactly once"):
        self.topic, self.target = System(orders(5)), System()
        self.root = self.last = fabric.channel("orders", Order)
        for each in filters:
            self.last = self.last.derive(each, at="atlanta")
        self.sink = self.last.add_sink(self.target.sink())
        self.target.error = errors.ConnectorFailed("the token has expired")
        self.source = self.root.add_source(self.topic.source(guarantee))
        until(lambda: self.sink.status()["state"] == "failed")

    def check_that_nothing_is_committed(self):
        with pytest.raises(errors.DeadlineExceeded):
            self.source.wait(0.2)
        assert self.topic.acknowledged == {}


@pytest.mark.slow
@pytest.mark.parametrize("filters", [[Totals], [Committed], [Committed, Totals]])
@pytest.mark.parametrize("closed", ["nothing", "sink", "channel"])
def test_the_position_waits_until_the_sink_is_repaired(fabric, filters, closed):
    job = Job(fabric, filters)
    with suppress(errors.ConnectorFailed):
        {"nothing": bool, "sink": job.sink.close, "channel": job.last.close}[closed]()
    try:
        job.check_that_nothing_is_committed()
    finally:
        job.target.error = None
    until(lambda: job.topic.acknowledged == {"0": 5})
    assert len(job.target.written) == 5


@GUARANTEES
@pytest.mark.slow
@pytest.mark.parametrize("is_closed_first", [False, True])
def test_the_next_sink_gets_what_a_discarded_one_has_not_written(
    fabric, guarantee, is_closed_first
):
    job, second = Job(fabric, guarantee=guarantee), System()
    if is_closed_first:
        with pytest.raises(errors.ConnectorFailed):
            job.sink.close()
    job.sink.close(discard=True)
    until(lambda: job.source.status()["state"] == "waiting")
    job.check_that_nothing_is_committed()
    job.root.add_sink(second.sink())
    job.source.wait(30)
    assert (second.written, job.topic.acknowledged) == (ORDERS, {"0": 5})


def test_a_filter_that_remains_above_a_discarded_sink_does_not_advance_the_position(fabric):
    job = Job(fabric, [Totals])
    job.sink.close(discard=True)
    job.check_that_nothing_is_committed()


def test_a_discarded_sink_does_not_hold_up_other_consumers(fabric):
    job = Job(fabric)
    job.source.resume()  # the next sink is to get only later records
    job.root.add_sink(System().sink())
    job.sink.close(discard=True)
    job.source.wait(30)
    assert job.topic.acknowledged == {"0": 5}


def test_a_stopped_filter_above_a_sink_does_not_advance_the_position():
    topic = System(orders(5))
    with suppress(errors.ConnectorFailed), ab.Fabric() as fabric:
        channel = fabric.channel("orders", Order)
        channel.derive(Stops).add_sink(System().sink())
        source = channel.add_source(topic.source())
        until(lambda: topic.reads and not source.status()["run"])
    assert topic.acknowledged == {}
