"""A small device receives through a proxy that holds answers back until they end."""

import os

import pytest
from brokers_for_tests import until
from nginx_for_tests import nginx

import activebroker as ab
from activebroker.core import errors
from activebroker.device import connection, downlink, ports, uplink


@pytest.fixture
def buffered(hub, tmp_path, monkeypatch):
    """The URL of two proxies in a row. The inner one drops the header that turns buffering off."""
    for name in "WAIT", "SHORT_WAIT", "GRACE":
        monkeypatch.setattr(uplink, name, 0.1)
    monkeypatch.setattr(connection, "GRACE", 0.1)
    monkeypatch.setattr(ports, "SLACK", 0.2)
    monkeypatch.setattr(downlink, "POLL_EVERY", 0.05)
    (outer := tmp_path / "outer").mkdir()
    with nginx(tmp_path, [hub.url]) as inner, nginx(outer, [inner]) as url:
        yield url


@pytest.mark.slow
@pytest.mark.parametrize("since", [0, None])
def test_commands_pass_a_proxy_that_buffers_streams(hub, device_at, tmp_path, buffered, since):
    (commands := hub.channel("commands", ab.Json)).log(tmp_path / "log", at="atlanta")
    got = device_at(buffered).subscribe("commands", since=since, timeout=10)
    until(lambda: got._downlink.has_opened, "the first answer")
    with commands.supplier("desk") as desk:
        for n in range(20):
            desk.publish({"n": n, "text": os.urandom(5).hex()})
            assert next(got).content["n"] == n
    assert got.error is None and got._downlink._polls_until > 0


@pytest.mark.slow
def test_a_proxy_that_buffers_a_stream_without_a_log_is_named(hub, device_at, buffered):
    hub.channel("commands", ab.Json)
    got = device_at(buffered).subscribe("commands")
    until(lambda: "proxy_buffering off" in str(got.error), "the remedy")
    assert isinstance(got.error, errors.Unreachable)
