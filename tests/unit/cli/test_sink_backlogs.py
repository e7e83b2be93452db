"""The events that wait for a sink are dropped only with consent, and then they are not sent."""

import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from brokers_for_tests import until
from shell_for_tests import run, shell

import activebroker as ab
from activebroker.core.errors import ApplyFailed, ConnectorFailed, DeadlineExceeded

TROUBLES = {"failed": 401, "retrying": 503}


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        event, status = json.loads(self.rfile.read(int(self.headers["Content-Length"]))), 200
        time.sleep(self.server.delay)
        if self.path != "/right":
            status = self.server.status
        self.server.attempts += 1
        self.server.found += [event["n"]] * (status == 200)
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def server():
    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        server.status, server.delay, server.attempts, server.found = 200, 0, 0, []
        server.url = f"http://127.0.0.1:{server.server_port}"
        (thread := threading.Thread(target=server.serve_forever, args=(0.01,))).start()
        yield server
        server.shutdown()
        thread.join()


@pytest.fixture
def fabric():
    with shell("atlanta") as fabric:
        yield fabric


def alerts(url=None, name="hook", step="marked"):
    def alerts(fabric):
        marked = fabric.channel("alerts", ab.Json).map(lambda e: e | {"seen": True}, name=step)
        if url:
            marked.add_sink(url, name=name)

    return alerts


def fill(fabric, server, state):
    """Apply a revision whose sink is in this state, with three waiting events."""
    fabric.apply(alerts())
    fabric.apply(alerts(server.url))
    server.status = TROUBLES[state]
    monitor = fabric.channel("alerts").supplier("monitor")
    monitor.publish_batch([{"n": n} for n in range(3)])
    until(lambda: fabric.connector("hook").status()["state"] == state, f"it is {state}")
    return monitor


WAYS = {
    "removed": lambda fabric, url, **how: fabric.apply(alerts(), **how),
    "renamed": lambda fabric, url, **how: fabric.apply(alerts(f"{url}/right", "pager"), **how),
    "with its parent": lambda fabric, url, **how: fabric.apply(alerts(step="other"), **how),
    "rolled back": lambda fabric, url, **how: fabric.rollback("alerts", to=1, **how),
}


@pytest.mark.parametrize("state", TROUBLES)
@pytest.mark.parametrize("way", WAYS)
def test_a_revision_keeps_the_backlog_without_prune(fabric, server, way, state):
    monitor = fill(fabric, server, state)
    with pytest.raises(ApplyFailed, match=r"stays as it was.*'hook'.*prune=True"):
        WAYS[way](fabric, server.url)
    fabric.apply(alerts(f"{server.url}/right"))  # the remedy
    until(lambda: server.found == [0, 1, 2], "all are sent")
    monitor.flush(20, acknowledged=True)
    WAYS[way](fabric, server.url)
    assert (server.found, fabric.channel("alerts").gaps()) == ([0, 1, 2], [])


@pytest.mark.parametrize("state", TROUBLES)
@pytest.mark.parametrize("way", ["removed", "with its parent"])
def test_a_pruned_sink_has_ended_when_the_apply_returns(fabric, server, way, state):
    fill(fabric, server, state)
    WAYS[way](fabric, server.url, prune=True)
    server.status = 200
    until(lambda: fabric.connector("hook").status()["state"] == "failed", "it has ended")
    time.sleep(0.5)  # for an attempt that must not come
    assert server.found == []


def test_a_slow_sink_is_awaited_or_kept(fabric, server):
    fabric.apply(alerts(server.url))
    server.delay = 0.1
    monitor = fabric.channel("alerts").supplier("monitor")
    monitor.publish_batch([{"n": n} for n in range(10)])
    until(lambda: server.found, "it writes")
    with pytest.raises(ApplyFailed, match="stays as it was"):
        fabric.apply(alerts(), timeout=0.1)
    fabric.apply(alerts())
    assert (server.found, fabric.channel("marked").gaps()) == ([*range(10)], [])


def test_a_slow_sink_that_is_pruned_stops(fabric, server):
    fabric.apply(alerts(server.url))
    server.delay = 0.05
    fabric.channel("alerts").supplier("monitor").publish_batch([{"n": n} for n in range(400)])
    until(lambda: server.found, "it writes")
    fabric.apply(alerts(), prune=True, timeout=0.5)
    sent = server.attempts
    time.sleep(0.5)  # nothing is to happen
    assert server.attempts <= sent + 1 < 400  # one request may have been under way


@pytest.mark.parametrize("state", TROUBLES)
def test_a_sink_at_a_broker_stays_open_while_it_cannot_write(fabric, server, state):
    fill(fabric, server, state)
    with pytest.raises((ConnectorFailed, DeadlineExceeded), match="stays open"):
        fabric.connector("hook").close(timeout=0.3)
    fabric.apply(alerts(f"{server.url}/right"))
    until(lambda: server.found == [0, 1, 2], "all are sent")
    run("remove", "hook")


@pytest.mark.fast
def test_the_command_drops_a_backlog_only_with_prune(fabric, server):
    fill(fabric, server, "failed")
    assert "stays open" in run("remove", "hook", code=2)
    assert [each["name"] for each in fabric.status()["connectors"]] == ["hook"]
    assert "hook is removed" in run("remove", "hook", "--prune")
    assert not fabric.status()["connectors"]
