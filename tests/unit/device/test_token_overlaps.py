"""Small devices, spooled members and HTTP clients change to a new token."""

from itertools import islice

import pytest
from http_for_tests import client, events_of, served

import activebroker as ab
from activebroker.core.errors import AccessDenied


class Count(ab.FIFOFilter):
    count = 0

    def enqueue(self, event):
        self.count += 1
        self.forward({"n": event.content["n"], "count": self.count})


@pytest.fixture
def hub():
    with served() as fabric:
        fabric.channel("readings", ab.Json)
        yield fabric


def invite(hub):
    return hub.invite("pumps", role="publish", channels="readings")


def taken(subscription, count):
    return [(e.supplier, *e.content.values()) for e in islice(subscription, count)]


@pytest.mark.slow
@pytest.mark.parametrize("run_filters", [False, True])
def test_small_devices_keep_name_spool_and_state(hub, device_at, run_filters):
    counted = hub.channel("readings").derive(Count, at="supplier")
    got, old = counted.subscribe(timeout=30), invite(hub)

    def start(name, token):
        device = device_at(hub.url, token, name, run_filters=run_filters)
        return device, device.supplier("readings")

    def send(supplier, n):
        supplier.publish({"n": n})
        assert taken(got, 1) == [(supplier.name, n, n)]

    (first, early), (second, late) = start("early", old), start("late", old)
    send(early, 1), send(late, 1)
    new = hub.replace_token("pumps", overlap=3600)
    first.close(timeout=0)
    first, early = start("early", new)
    send(early, 2), send(late, 2)
    assert bool(early.filters) == run_filters

    newest = hub.replace_token("pumps", overlap=0)
    with pytest.raises(AccessDenied, match="is replaced") as error:
        late.publish({"n": 3})
        late.flush(acknowledged=True)
    assert error.value.cause == "replaced"
    second.close(timeout=0)
    second, late = start("late", newest)
    assert taken(got, 1) == [("late", 3, 3)]
    send(late, 4)
    assert not counted.gaps()


@pytest.mark.slow
def test_a_spooled_member_keeps_name_spool_and_state(hub, tmp_path):
    counted = hub.channel("readings").derive(Count, at="supplier")
    got, old = counted.subscribe(timeout=30), invite(hub)

    def run(token, n, then=lambda supplier: None):
        with ab.connect(hub.address, token, name="pump", spool=tmp_path / "spool") as fabric:
            supplier = fabric.channel("readings", ab.Json).supplier("pump")
            supplier.publish({"n": n})
            supplier.flush(acknowledged=True)
            return then(supplier)

    def miss_the_overlap(supplier):
        token = hub.replace_token("pumps", overlap=0)
        supplier.publish({"n": 4})
        supplier.flush()
        return token

    run(old, 1)
    new = hub.replace_token("pumps", overlap=3600)
    run(old, 2)
    run(run(new, 3, miss_the_overlap), 5)
    assert taken(got, 5) == [("pump", n, n) for n in range(1, 6)]
    assert not counted.gaps()


def test_an_http_client_takes_its_name_along(hub):
    got, old = (
        hub.channel("readings").derive(Count, at="supplier").subscribe(timeout=30),
        invite(hub),
    )
    for n in 1, 2:
        with client(hub.url, old if n == 1 else hub.replace_token("pumps", overlap=60)) as http:
            answer = http.post(events_of("readings"), params={"supplier": "gate"}, json={"n": n})
        assert answer.is_success, answer.text
        assert taken(got, 1) == [("gate", n, n)]
