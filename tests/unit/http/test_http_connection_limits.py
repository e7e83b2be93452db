"""The limits of a connection also hold for bytes that follow a request's head."""

import socket
from contextlib import suppress

import pytest
from http_for_tests import embedded

from activebroker.http import port

CHUNKED = b"POST /session HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"


def assert_closed_after(fabric, rest):
    with socket.create_connection(("127.0.0.1", int(fabric.url.rpartition(":")[2])), 10) as raw:
        raw.sendall(CHUNKED)
        assert raw.recv(12) == b"HTTP/1.1 401"
        with suppress(ConnectionError):
            raw.sendall(rest)
            while raw.recv(4096):  # raises TimeoutError if the connection stays open
                pass


@pytest.mark.parametrize("trailers", [b"a: b\r\n" * 100_000, b"a: " + b"b" * 500_000], ids=len)
def test_trailers_have_the_limit_of_headers(trailers):
    with embedded() as fabric:
        assert_closed_after(fabric, b"0\r\n" + trailers)


def test_a_connection_is_idle_after_the_body_of_a_refused_request(monkeypatch):
    monkeypatch.setattr(port, "KEEP_ALIVE_SECONDS", 0.3)
    with embedded() as fabric:
        assert_closed_after(fabric, b"2\r\n{}\r\n0\r\n\r\n")
