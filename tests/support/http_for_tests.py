"""Clients of an HTTP port, and fabrics that have one."""

import json
from contextlib import closing, contextmanager
from itertools import islice
from urllib.parse import quote

import httpx
from prometheus_client.parser import text_string_to_metric_families
from websockets.sync.client import connect

import activebroker as ab

KEY = ab.generate_key()


def bearer(credential):
    return {"Authorization": f"Bearer {credential}"}


def client(url, credential=KEY, **options):
    headers = {} if credential is None else bearer(credential)
    options.setdefault("verify", False)  # loading the system's certificates takes long
    return httpx.Client(base_url=url, headers=headers, timeout=30, trust_env=False, **options)


def events_of(channel):
    return f"/channels/{quote(channel, safe='')}/events"


def embedded(brokers=("atlanta", "dallas"), **options):
    return ab.Fabric(brokers, http=ab.Http("127.0.0.1:0", key=KEY, **options))


@contextmanager
def served(**options):
    """A fabric that members can join, with a broker in this process."""
    broker = ab.serve("atlanta", "tcp://127.0.0.1:*", KEY)
    try:
        http = ab.Http("127.0.0.1:0", **options)
        with ab.connect(broker.transport.address, KEY, name="port", http=http) as fabric:
            yield fabric
    finally:
        broker.stop()


class Stream:
    """Reads server-sent events as a browser does; each is (kind, data)."""

    def __init__(self, response):
        self.response, self.last_id = response, None
        self.lines = self._lines()

    def _lines(self):
        rest = b""
        for chunk in self.response.iter_bytes():
            *whole, rest = (rest + chunk).replace(b"\r", b"\n").split(b"\n")
            yield from (each.decode() for each in whole)

    def __iter__(self):
        kind, data, id = "message", [], self.last_id
        for line in self.lines:
            field, _, value = line.partition(": ")
            if not line:
                self.last_id = id
                if data:
                    yield kind, json.loads("\n".join(data))
                kind, data = "message", []
            elif field == "data":
                data.append(value)
            elif field == "event":
                kind = value
            elif field == "id":
                id = value

    def take(self, count):
        found = list(islice(self, count))
        assert [kind for kind, _ in found] == ["message"] * count, found[-1:]
        return [data for _, data in found]

    def contents(self, count):
        return [each["content"] for each in self.take(count)]


@contextmanager
def stream(http, channel, last_id=None, **parameters):
    headers = {} if last_id is None else {"Last-Event-ID": str(last_id)}
    with http.stream("GET", events_of(channel), params=parameters, headers=headers) as response:
        assert response.status_code == 200, response.read()
        with closing((opened := Stream(response)).lines):
            yield opened


def websocket(url, channel, query="", credential=KEY, **options):
    headers = {} if credential is None else bearer(credential)
    place = f"{url.replace('http', 'ws', 1)}{events_of(channel)}?{query}"
    return connect(place, additional_headers=headers, proxy=None, **options)


def ask(socket, **message):
    socket.send(json.dumps(message))
    return told(socket)


def told(socket):
    return json.loads(socket.recv(30))


class Metrics:
    """One scrape."""

    def __init__(self, http):
        response = http.get("/metrics")
        assert response.status_code == 200, response.text
        self.text = response.text
        families = text_string_to_metric_families(self.text)
        self.samples = [sample for family in families for sample in family.samples]

    def series(self, name, **labels):
        named = (each for each in self.samples if each.name == f"activebroker_{name}")
        return [each for each in named if labels.items() <= each.labels.items()]

    def __call__(self, name, **labels):
        """The sum of the series with these labels; None without any."""
        found = self.series(name, **labels)
        return sum(each.value for each in found) if found else None
