"""Small devices and their ports, with both halves of the device protocol, under seeded faults."""

import json
import math
import random
from collections import Counter

import msgspec
import pytest
from scene_for_tests import FOUND_LOST, Scene

from activebroker.core.errors import ActiveBrokerError, Unreachable
from activebroker.device.spool import Spool
from activebroker.device.uplink import Uplink
from activebroker.events import JSON, describe
from activebroker.filters import FIFOFilter, FilterSpec, analyse, pack
from activebroker.protocol.requests import Derive, OpenChannel
from activebroker.simulation.model.filters import KEY
from activebroker.simulation.world.source_readers import Requests
from activebroker.spool.receiver import Receiver
from activebroker.spool.uploads import upload_in
from activebroker.windows import Aggregate, Count, Tumbling

PORTS = "east", "west"
LOST = Unreachable("lost")


class Total(FIFOFilter):
    total = 0

    def enqueue(self, event):
        if event.content["level"] > 5:
            self.total += event.content["level"]
            self.forward({"total": self.total})

    def on_end(self):
        if self.total:
            self.forward({"total": -self.total})


class Slot(Requests):
    """A device's receiver at one process of a port, whose uploads take turns."""

    def __init__(self, world, process, name):
        super().__init__(world, process)
        self.process, self.fabric, self.queue, self._turn = process, "one", [], 0
        self.receiver = Receiver("j", name, JSON, self)

    def take(self, body, reply):
        self.queue.append((self.receiver.answer(upload_in(body)), reply))
        self.wake()

    def wake(self, after=0.001):
        self._turn += 1
        self._world.later(after, lambda _, turn=self._turn: turn == self._turn and self._step())

    def _step(self):
        if not (self.queue and self.process.alive):
            return
        steps, reply = self.queue[0]
        try:
            turn, seconds = self._turn, next(steps)
            if seconds < math.inf and turn == self._turn:
                self.wake(seconds)
            return
        except StopIteration as end:
            reply(json.loads(msgspec.json.encode(end.value)))
        except ActiveBrokerError as error:
            reply(error)
        del self.queue[0]
        self.wake()


class Device:
    """An uplink on a spool, behind a link that loses a share of all requests and answers."""

    def __init__(self, fleet, name):
        self.fleet, self.name, self.port = fleet, name, fleet.draw.randrange(2)
        self.events, self.bytes, self._turn = [], 0, 0
        self.start()

    def start(self, is_open=True):
        self.spool = Spool(self.fleet.folder / self.name, self.name)
        self.lane = self.spool.lane("j", self.name)
        self.uplink, self._upload = Uplink(self.lane, 120, 1.0, self.fleet.draw.random), None
        self.uplink.is_open = is_open
        self.wake()

    def restart(self):
        self.spool.close()
        self.start(self.uplink.is_open)

    def publish(self, *levels):
        new = [{"at": len(self.events) + n, "level": e, "x": "x"} for n, e in enumerate(levels)]
        self.lane.append([(0, json.dumps(each)) for each in new])
        self.events += new
        self.wake()

    def end(self):
        self.uplink.end()
        self.uplink.is_open = False
        self.wake()

    def wake(self, after=0.001):
        self._turn += 1
        self.fleet.net.later(after, lambda _, turn=self._turn: turn == self._turn and self._step())

    def _step(self):
        net = self.fleet.net
        if self._upload is not None:
            return
        if wait := self.uplink.due(net.env.now):
            return self.wake(max(wait, 0.001)) if wait < math.inf else None
        upload = self._upload = self.uplink.upload(net.env.now)
        slot = self.fleet.slot(PORTS[self.port % 2], self.name)
        self.bytes += sum(len(row.text) for row in upload.rows)

        def reply(answer):
            self.fleet.carry(lambda: self._answered(upload, answer))

        self.fleet.carry(lambda: slot.take(upload.body, reply))
        net.later(upload.head["wait"] + 15, lambda _: self._answered(upload, LOST))

    def _answered(self, upload, answer):
        if upload is not self._upload:
            return
        self._upload, now = None, self.fleet.net.env.now
        if isinstance(answer, dict):
            self.uplink.answered(upload, answer, now)
        else:
            self.uplink.failed(answer, now)
            self.port += 1
        self.wake()


class Fleet(Scene):
    def __init__(self, folder, seed=0):
        super().__init__(seed, clients=(*PORTS, "north"), brokers=("atlanta", "dallas", "reno"))
        self.folder, self.draw, self.loss = folder, random.Random(seed), 0.0
        self.slots, self.devices = {}, []
        self.ask("hub", OpenChannel("j", describe(JSON)))

    def add(self, *names):
        self.devices += [Device(self, name) for name in names]
        self.net.run_until(lambda: all(each.uplink.is_present for each in self.devices))
        return self.devices[-1]

    def slot(self, port, name):
        if (key := (self.host(port), name)) not in self.slots:
            self.slots[key] = Slot(self.net, *key)
        return self.slots[key]

    def carry(self, deliver):
        if self.draw.random() >= self.loss:
            self.net.later(self.draw.uniform(0.001, 0.1), lambda _: deliver())

    def step(self, name, filter, at):
        spec = FilterSpec.of(filter)
        self.ask(
            "north", Derive("j", name, pack(spec, JSON, analyse(spec, JSON), key=KEY), at, "north")
        )
        return self.subscribe("north", name).intake

    def finish(self):
        self.loss = 0.0
        for each in self.devices:
            each.end()
        self.net.run_until(lambda: all(each.uplink.is_finished for each in self.devices), 600)
        self.close("j")
        self.net.run_for(FOUND_LOST)

    def gaps(self):
        channels = self.directory.graph.channels.values()
        return [(e.cause, e.supplier, e.first, e.last) for each in channels for e in each.gaps]


@pytest.fixture
def fleet_of(tmp_path):
    made = []
    yield lambda seed=0: made.append(Fleet(tmp_path, seed)) or made[-1]
    for each in made[-1].devices:
        each.spool.close()


def contents(intake, name=None):
    return [
        e for batch in intake.batches if name in (None, batch.supplier) for e in batch.contents()
    ]


def totals(events):
    levels = [each["level"] for each in events if each["level"] > 5]
    sums = [sum(levels[: n + 1]) for n in range(len(levels))]
    return [*sums, *(-each for each in sums[-1:])]


def play(fleet):
    draw, net = fleet.draw, fleet.net
    total = fleet.step("total", Total, draw.choice(["supplier", "atlanta"]))
    high = Aggregate(Tumbling(10), time="at", where=lambda e: e["level"] > 7, n=Count())
    windows = fleet.step("windows", high, "dallas") if draw.random() < 0.7 else None
    fleet.add("a", "b", "c")
    fleet.loss, low, began, deaths = draw.choice([0.0, 0.1, 0.25]), None, {}, 0
    for _ in range(draw.randrange(15, 40)):
        device, fate = draw.choice(fleet.devices), draw.random()
        device.publish(*(draw.randrange(10) for _ in range(draw.randrange(12))))
        if fate < 0.15:
            device.restart()
        elif fate < 0.25:
            device.port += 1
        elif fate < 0.33 and deaths < 2:
            name, deaths = (
                draw.choice([*PORTS, *PORTS, *fleet.places("total"), "dallas"]),
                deaths + 1,
            )
            if name != "hub" and fleet.host(name).alive:
                net.kill(name)
                net.later(draw.choice([1.0, 30.0]), lambda _, name=name: net.start(name))
        elif fate < 0.4 and low is None:
            low = fleet.step("low", lambda e: e["level"] < 2, "reno")
            began = {each.name: each.lane.published for each in fleet.devices}
        net.run_for(draw.choice([0.01, 0.2, 2.0, 15.0]))
    fleet.finish()
    assert not fleet.gaps()
    for each in fleet.devices:
        assert [e["total"] for e in contents(total, each.name)] == totals(each.events)
        if low is not None:  # it gets the backlog of its time, too
            got = contents(low, each.name)
            first = min([began[each.name], *(e["at"] for e in got[:1])])
            assert got == [e for e in each.events[first:] if e["level"] < 2]
    if windows is not None:
        events = (e for each in fleet.devices for e in each.events if e["level"] > 7)
        expected = sorted(Counter(e["at"] // 10 * 10 for e in events).items())
        assert [(e["start"], e["n"]) for e in contents(windows)] == expected


@pytest.mark.parametrize("seed", range(12))
@pytest.mark.slow(sample=6, ci=True)
def test_results_equal_plain_python_through_kills_and_lost_messages(fleet_of, seed):
    play(fleet_of(seed))


def test_a_filter_at_its_suppliers_runs_at_a_broker_and_only_its_predicate_comes_down(fleet_of):
    fleet = fleet_of()
    total = fleet.step("total", Total, "supplier")
    (device := fleet.add("a")).publish(*[0] * 98, 6, 7)
    fleet.finish()
    assert [e["total"] for e in contents(total)] == [6, 13, -13]
    assert device.bytes == sum(len(json.dumps(each)) for each in device.events[-2:])
    assert "small devices" in fleet.derived("total").placement.instead


def test_a_watermark_follows_events_that_are_not_sent(fleet_of):
    fleet = fleet_of()
    high = Aggregate(Tumbling(10), time="at", where=lambda e: e["level"] > 7, n=Count())
    windows, device = fleet.step("windows", high, "dallas"), fleet.add("a")
    device.publish(9, *[0] * 99)
    fleet.net.run_for(5)
    assert [(e["start"], e["n"]) for e in contents(windows)] == [(0, 1)]
    assert device.bytes < 60


def test_an_absent_device_holds_the_watermark(fleet_of):
    fleet = fleet_of()
    windows = fleet.step("windows", Aggregate(Tumbling(10), time="at", n=Count()), "dallas")
    away, near = fleet.add("a"), fleet.add("b")
    away.uplink.is_open = False
    away.wake()
    fleet.net.run_until(lambda: away.uplink.is_finished)
    near.publish(*[0] * 20)
    fleet.net.run_for(60)
    assert not contents(windows)
    away.uplink.is_open = True
    away.publish(*[0] * 12)
    fleet.net.run_for(5)
    assert [(e["start"], e["n"]) for e in contents(windows)] == [(0, 20)]


def test_events_that_a_full_spool_drops_are_a_gap(fleet_of):
    fleet = fleet_of()
    everything, device = fleet.subscribe("north", "j").intake, fleet.add("a")
    device.publish(0, 1)
    fleet.net.run_for(0.5)
    fleet.loss = 1.0
    device.publish(2, 3, 4)
    device.spool.drop_oldest(1)  # it has arrived, and is not acknowledged
    device.lane.store(device.lane.state._replace(kept=4))
    fleet.net.run_for(5)
    fleet.finish()
    assert [e["level"] for e in contents(everything)] == [0, 1, 4]
    (gap,) = fleet.gaps()
    assert gap[:2] == ("spool_full", "a") and gap[2] <= 2 and gap[3] == 3


def test_a_restored_image_that_restarts_offline_loses_no_new_event(fleet_of):
    fleet = fleet_of()
    everything, device = fleet.subscribe("north", "j").intake, fleet.add("a")
    device.spool.run("PRAGMA wal_checkpoint(TRUNCATE)")
    image = (path := fleet.folder / "a").read_bytes()
    device.publish(0, 1)
    fleet.net.run_until(lambda: device.uplink.is_settled)
    device.spool.close()
    path.write_bytes(image)
    device.start()
    device.publish(2, 3)
    device.restart()
    fleet.finish()
    assert [e["level"] for e in contents(everything)] == [0, 1, 2, 3]


def test_a_restored_image_loses_no_new_event_and_reports_what_it_repeats(fleet_of):
    fleet = fleet_of()
    everything, device = fleet.subscribe("north", "j").intake, fleet.add("a")
    device.publish(0, 1)
    device.spool.close()
    image = (path := fleet.folder / "a").read_bytes()
    for levels, is_restored in ((2, 3), False), ((4, 5), True):
        if is_restored:
            device.spool.close()
            path.write_bytes(image)
        device.start()
        device.publish(*levels)
        fleet.net.run_until(lambda: device.uplink.is_settled)
    fleet.finish()
    assert [e["level"] for e in contents(everything)] == [0, 1, 2, 3, 0, 1, 4, 5]
    assert fleet.gaps() == [("spool_replaced", "a", 0, 1)]
