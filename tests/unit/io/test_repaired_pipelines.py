"""A source, a stopped filter and a sink continue after the repair; lost states are reported."""

import threading
from contextlib import ExitStack

import pytest
from memory_for_tests import Order, System, orders, until
from test_positions_behind_sinks import Job

import activebroker as ab
from activebroker.directory.connectors import source_holds


class Copies(ab.KeyedFilter):
    key, on_error, seen = "card", "stop", 0

    def enqueue(self, event):
        self.seen += 1
        super().enqueue(event)


class Broken(Copies):
    def enqueue(self, event):
        assert event.content.cents != 3
        super().enqueue(event)


class Unsavable(ab.FIFOFilter):
    def enqueue(self, event):
        self.locks = [threading.Lock()]
        super().enqueue(event)


def is_stopped(fabric):
    return any("is retained" in each["waits"] for each in fabric.status()["channels"])


@pytest.mark.parametrize(
    ("parents", "restarts"), [(1, False), (2, False), pytest.param(1, True, marks=pytest.mark.slow)]
)
def test_the_sink_gets_each_event_once(tmp_path, parents, restarts):
    topic, target = System(orders(6)), System()

    def deploy(stack):
        fabric = stack.enter_context(ab.Fabric(["atlanta", "dallas"], data=tmp_path))
        root, how = (
            fabric.channel("orders", Order),
            {"at": "atlanta", "name": "copies", "keep": True},
        )
        if parents == 1:
            copies = root.derive(Broken, **how)
        else:
            copies = fabric.derive([root, fabric.channel("others", Order)], Broken, **how)
        copies.add_sink(target.sink(), name="sink")
        source = root.add_source(topic.source(), name="source")
        until(lambda: is_stopped(fabric))
        return copies, source

    with ExitStack() as stack:
        copies, source = deploy(stack)
        if restarts:
            stack.close()
            copies, source = deploy(stack)
        assert topic.acknowledged.get("0", 0) < 4
        copies.upgrade(Copies)
        source.wait(20)
        assert target.written == [Order(**each) for each in orders(6)]
        assert not copies.gaps()


def test_a_discarded_sink_has_a_gap_if_its_source_continues():
    with ab.Fabric(["atlanta"]) as fabric:
        job = Job(fabric)
        job.source.resume()  # the next sink is to get only later records
        job.root.add_sink(System().sink())
        job.sink.close(discard=True)
        job.source.wait(30)
        assert [(each.cause, each.first) for each in job.sink.gaps()] == [("sink_ended", 0)]


@pytest.mark.parametrize("moves", [True, False])
def test_a_filter_that_continues_without_its_state_has_a_gap(tmp_path, moves):
    def has_gap(fabric):
        return [each.cause for each in fabric.channel("kept").gaps()] == ["state_unsaved"]

    with ab.Fabric(["atlanta", "dallas"], data=tmp_path) as fabric:
        root = fabric.channel("orders", Order)
        kept = root.derive(Unsavable, at="atlanta", name="kept", keep=True)
        supplier = root.supplier()
        supplier.publish(Order(**orders(1)[0]))
        with pytest.raises(ab.errors.FilterStopped):
            supplier.flush(30, acknowledged=True)
        assert not kept.gaps()
        if moves:
            with pytest.raises(ab.errors.MoveRolledBack, match="would lose its state"):
                kept.move(to="dallas")
            assert not kept.gaps()
            return
    with ab.Fabric(["atlanta", "dallas"], data=tmp_path) as fabric:
        until(lambda: has_gap(fabric))


@pytest.mark.slow
def test_a_source_waits_until_it_has_another_consumer(tmp_path, monkeypatch):
    monkeypatch.setattr("activebroker.node.dataplane.holds.STOPPED_FILTER_TIMEOUT", 0.06)
    monkeypatch.setattr("activebroker.node.flows.outlet.MAX_RETAINED_BYTES", 1)
    topic = System(orders(6))
    with ab.Fabric(["atlanta"], data=tmp_path) as fabric:
        root = fabric.channel("orders", Order)
        copies = root.derive(Broken, at="atlanta", name="copies", keep=True)
        copies.add_sink(System().sink())
        source = root.add_source(topic.source(), keep=True)
        until(lambda: is_stopped(fabric))
        with pytest.raises(ab.errors.DeadlineExceeded):
            source.wait(0.3)
        assert not copies.gaps()
        root.add_sink(System().sink())
        source.wait(20)
        copies.upgrade(Copies)
        (gap,) = copies.gaps()
        assert topic.acknowledged == {"0": 6} and gap.first <= 3 and gap.last in (5, None)


def append(path, numbers):
    with path.open("a") as file:
        file.writelines(f'{{"card": "a", "cents": {n}}}\n' for n in numbers)


def copied(order):
    return Order(order.card, order.cents)


@pytest.mark.slow
@pytest.mark.parametrize("closed", ["first", "second", "sink"])
def test_a_job_that_is_deployed_again_misses_no_record(tmp_path, closed):
    def deploy():
        steps = {"first": rows.map(copied, name="first", keep=True)}
        steps["second"] = steps["first"].map(copied, name="second", keep=True)
        return steps | {"sink": steps["second"].add_sink(target.sink(), name="sink")}

    target, path = System(), tmp_path / "rows.jsonl"
    append(path, range(3))
    with ab.Fabric(data=tmp_path / "data") as fabric:
        rows = fabric.channel("rows", Order)
        steps, source = deploy(), rows.add_source(path, follow=True)
        until(lambda: len(target.written) == 3)
        steps[closed].close()
        append(path, range(3, 6))
        rows.derive(Copies)  # it wants every record
        until(lambda: source.status()["state"] == "waiting")
        deploy()
        until(lambda: len(target.written) == 6)
        assert [each.cents for each in target.written] == [*range(6)]


@pytest.mark.slow
@pytest.mark.parametrize("resumes", [False, True])
def test_filters_without_a_sink_get_their_records_in_the_end(tmp_path, monkeypatch, resumes):
    monkeypatch.setattr(source_holds, "EXPECTED_SINK_TIMEOUT", 600.0 if resumes else 0.2)
    target, path = System(), tmp_path / "rows.jsonl"
    append(path, range(3))
    with ab.Fabric() as fabric:
        rows = fabric.channel("rows", Order)
        sink, source = rows.add_sink(target.sink()), rows.add_source(path, follow=True)
        until(lambda: len(target.written) == 3)
        sink.close()
        append(path, range(3, 6))
        failing = rows.derive(Broken)
        if resumes:
            source.resume()
        until(lambda: failing.errors)
