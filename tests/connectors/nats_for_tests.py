"""A real NATS server with JetStream: the first `nats-server` on the PATH, or a version that
`nats_server/install` builds."""

import asyncio
import json
import os
import secrets
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import nats
from brokers_for_tests import until
from messaging_for_tests import Server, program
from ports_for_tests import free_port
from systems_for_tests import missing

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "activebroker-tests")
OLDER, NEWEST = "2.10.27", "2.15.3"


class Nats(Server):
    """`settings` are further lines of its configuration; `login` is how the tests connect."""

    def __init__(self, folder, settings="", jetstream=True, version=None, **login):
        super().__init__(folder)
        self.settings, self.jetstream, self.login = settings, jetstream, login
        self.version = version
        self.monitor = free_port()
        self.root = None

    def command(self):
        config = self.folder / "nats.conf"
        store = f'jetstream {{store_dir: "{self.folder}"}}' if self.jetstream else ""
        config.write_text(
            f"listen: 127.0.0.1:{self.port}\nhttp: 127.0.0.1:{self.monitor}\n"
            f"{store}\n{self.settings}\n"
        )
        return [built(self.version) if self.version else program("nats-server"), "-c", config]

    def restart(self):
        """A server that is killed may lose what it has acknowledged, until it is written."""
        if self.process is not None:
            self.process.terminate()
            self.process.wait()
        super().restart()

    def run(self, work):
        """The result of `await work(client)`."""

        async def connected():
            url = f"nats://127.0.0.1:{self.port}"
            client = await nats.connect(url, allow_reconnect=False, **self.login)
            try:
                return await work(client)
            finally:
                await client.close()

        return asyncio.run(connected())

    def api(self, operation, **request):
        body = json.dumps(request).encode() if request else b""
        reply = self.run(lambda client: client.request(f"$JS.API.{operation}", body, 30))
        answer = json.loads(reply.data)
        assert "error" not in answer, answer
        return answer

    def create(self, name, *subjects, **config):
        self.api(f"STREAM.CREATE.{name}", name=name, subjects=subjects, **config)

    def fresh(self):
        for name in self.api("STREAM.NAMES")["streams"] or ():
            self.api(f"STREAM.DELETE.{name}")
        self.root = secrets.token_hex(4)
        self.create("IN", f"in{self.root}")
        self.create("OUT", f"out{self.root}")
        self.seen = []

    def url(self, path, login=""):
        return f"nats://{login}127.0.0.1:{self.port}/{path}"

    def source_url(self):
        return self.url(f"in{self.root}")

    def sink_url(self):
        return self.url(f"out{self.root}")

    def publish(self, messages, stored=True):
        async def work(client):
            for at, message in enumerate(messages, 1):
                if stored and (at % 500 == 0 or at == len(messages)):
                    assert b"error" not in (await client.request(*message, 30)).data
                else:
                    await client.publish(*message)
            while client.pending_data_size:
                await asyncio.sleep(0.001)
            await client.flush()

        self.run(work)

    def round_trip_urls(self):
        return self.sink_url(), self.sink_url()

    def put(self, records):
        self.publish([(f"in{self.root}", each) for each in records])

    def stored(self, stream, after=0):
        """The subjects and payloads of a stream's messages."""

        async def work(client):
            context = client.jetstream()
            count = (await context.stream_info(stream)).state.last_seq - after
            if not count:
                return []
            config = nats.js.api.ConsumerConfig(
                deliver_policy="by_start_sequence", opt_start_seq=after + 1, ack_policy="none"
            )
            name = (await context.add_consumer(stream, config)).name
            inbox = await client.subscribe(client.new_inbox())
            request = f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{name}"
            found = []
            while len(found) < count:
                some = min(count - len(found), 1000)
                await client.publish(request, b"%d" % some, inbox.subject)
                # Until a cluster knows a new consumer, it answers with a status, "no responders".
                if (first := await inbox.next_msg(30)).subject != inbox.subject:
                    found += [first, *[await inbox.next_msg(30) for _ in range(some - 1)]]
            await context.delete_consumer(stream, name)
            return [(each.subject, each.data) for each in found]

        return self.run(work)

    def written(self):
        if self.process is not None:
            self.seen += [json.loads(data) for _, data in self.stored("OUT", len(self.seen))]
        return list(self.seen)

    def consumers(self, stream):
        return self.api(f"CONSUMER.LIST.{stream}")["consumers"]

    def unread(self):
        found = self.consumers("IN")
        return sum(each["num_pending"] for each in found) if found else None

    def source_connection(self):
        """What the server has counted of the one connector that is connected."""

        def ours():
            http = HTTPConnection("127.0.0.1", self.monitor)
            http.request("GET", "/connz?subs=1")
            with http.getresponse() as response:
                found = json.load(response)["connections"]
            http.close()
            found = [each for each in found if each.get("name", "").startswith("activebroker")]
            return len(found) == 1 and found[0]

        return until(ours, "there is one connector")


def built(version):
    if not (path := CACHE / f"nats-{version}" / "nats-server").exists():
        missing(f"NATS {version}: run tests/connectors/nats_server/install")
    return path


@contextmanager
def cluster(folder, version=None):
    """Three servers that have a leader."""
    ports = [free_port() for _ in range(3)]
    routes = ", ".join(f"nats://127.0.0.1:{port}" for port in ports)
    with ExitStack() as stack:
        servers = []
        for port in ports:
            (home := folder / str(port)).mkdir()
            lines = f"server_name: s{port}\n"
            lines += f"cluster {{name: c, listen: 127.0.0.1:{port}, routes: [{routes}]}}"
            servers.append(stack.enter_context(Nats(home, lines, version=version)))
        until(lambda: any("new metadata leader" in each.log for each in servers), "it has a leader")
        for server in servers:
            until(partial(_joins, server), "all servers know the leader")
        yield servers


def _joins(server):
    """Servers that dial each other at once may drop a route for good. A restart dials again."""
    with suppress(AssertionError):
        return until(lambda: "metadata leader" in server.log, "it knows the leader", 5)
    server.restart()
    return False


def replicated(server, name, subject, **config):
    """Create a stream with three replicas."""

    def create():
        with suppress(AssertionError):  # until the leader knows its peers
            return server.create(name, subject, num_replicas=3, **config) is None

    until(create, "the stream is there")
