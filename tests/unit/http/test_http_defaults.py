"""Without any option, a success means that events are stored, and `where` has SQL's meaning."""

import pytest
from http_for_tests import KEY, client, events_of, stream

import activebroker as ab


class Stops(ab.FIFOFilter):
    on_error = "stop"
    total = 0

    def enqueue(self, event):
        assert event.content["cents"]
        self.total += event.content["cents"]
        super().enqueue(event)


class Counts(ab.FIFOFilter):
    total = 0

    def enqueue(self, event):
        self.total += 1
        super().enqueue(event)


@pytest.mark.fast
def test_the_log_has_the_events_when_a_post_is_answered(fabric, http, tmp_path):
    orders = fabric.channel("logged by default", ab.Json)
    for id in range(20):
        if id == 3:  # the port's supplier is open already
            orders.log(tmp_path, at="dallas")
        assert http.post(events_of(orders.name), json={"id": id}).json()["acknowledged"]
        assert id < 3 or len(orders.positions()) == id - 2
    answer = http.post(events_of(orders.name), params={"ack": False}, json={"id": 20})
    assert not answer.json()["acknowledged"]


@pytest.mark.slow
def test_posts_succeed_again_once_the_cause_of_a_loss_is_mended(tmp_path):
    port = ab.Http("127.0.0.1:0", key=KEY)
    with ab.Fabric(["a", "b"], data=tmp_path, http=port) as fabric, client(fabric.url) as http:
        above = fabric.channel("orders", ab.Json).derive(Counts, at="b")
        totals = above.derive(Stops, name="totals", at="a", keep=True)

        def succeeds(cents):
            return http.post(events_of("orders"), json={"cents": cents}).is_success

        assert succeeds(1) and not succeeds(0)
        above.upgrade(type("Next", (Counts,), {"total": 1}))  # the stopped filter loses its place
        totals.upgrade(Counts)
        assert succeeds(1) or succeeds(1)


def test_an_event_on_which_where_raises_is_skipped_with_a_notice(fabric, http):
    name = fabric.channel("mixed", ab.Json).name
    with stream(http, name, where="cents != 5 AND cents > 1") as events:
        received = iter(events)
        http.post(events_of(name), json=[{"cents": "free"}, {"cents": None}, {}])
        kind, notice = next(received)
        assert (kind, notice["seq"]) == ("skipped", 0) and "TypeError" in notice["message"]
        http.post(events_of(name), json={"cents": 9})
        assert next(received)[1]["content"] == {"cents": 9}
