"""Publishing and receiving over HTTP."""

import gzip
import json
import socket
from contextlib import ExitStack, suppress
from dataclasses import dataclass

import pytest
from brokers_for_tests import until
from http_for_tests import KEY, ask, client, embedded, events_of, stream, told, websocket
from websockets.exceptions import InvalidStatus

import activebroker as ab
from activebroker.filters.detection import Detection
from activebroker.http import messages, publisher, suppliers
from predicate_extract import TRUE

pytestmark = pytest.mark.fast

NDJSON = {"Content-Type": "application/x-ndjson"}
HOSTILE = '</script><b x="1">\r\n\ndata: {"a": 1}\n\nid: 99\u2028%s'


@dataclass(frozen=True)
class Order:
    id: int
    cents: int
    note: str | None = None


def orders(*ids):
    return [{"id": id, "cents": 10 * id, "note": None} for id in ids]


def lines(records):
    return "".join(json.dumps(each) + "\n" for each in records).encode()


@pytest.fixture
def channel(fabric):
    channel = fabric.channel("orders", Order)
    yield channel
    with suppress(ab.errors.Closed):
        channel.close()


@pytest.fixture
def logged(channel, tmp_path):
    channel.log(tmp_path, at="atlanta")
    return channel


@pytest.fixture
def post(http):
    def post(records, status=200, channel="orders", **parameters):
        response = http.post(events_of(channel), json=records, params=parameters)
        assert response.status_code == status, response.text
        return response.json()

    return post


@pytest.mark.parametrize(
    ("body", "headers"),
    [
        (json.dumps(orders(1, 2)).encode(), {"Content-Type": "application/json"}),
        (json.dumps(orders(1, 2), indent=2).encode(), {}),
        (lines(orders(1, 2)), NDJSON),
        (lines(orders(1, 2)), {"Content-Type": "application/x-www-form-urlencoded"}),
        (b"\xef\xbb\xbf" + lines(orders(1, 2)).replace(b"\n", b"\r\n\r\n").strip(), NDJSON),
        (lines(orders(1, 2)).decode().encode("utf-16"), NDJSON),
        (gzip.compress(lines(orders(1, 2))), NDJSON | {"Content-Encoding": "gzip"}),
    ],
    ids=["array", "indented", "lines", "as a form", "Windows", "UTF-16", "gzip"],
)
def test_bodies_as_people_send_them_give_the_same_events(http, channel, body, headers):
    with channel.subscribe(timeout=30) as events:
        answer = http.post(events_of("orders"), content=body, headers=headers).json()
        assert answer == {"published": 2, "supplier": "local", "acknowledged": True}
        assert [next(iter(events)).content for _ in "12"] == [Order(1, 10), Order(2, 20)]


def test_a_bad_record_is_named_by_line_and_field_and_nothing_is_published(http, channel, post):
    body = lines(orders(1)) + b'{"id": 2, "cents": "many"}\n\n{"id": 3\n{"id": 4}\n'
    with channel.subscribe(timeout=30) as events:
        response = http.post(events_of("orders"), content=body, headers=NDJSON)
        problem = response.json()
        assert (response.status_code, problem["error"]) == (422, "EventRefused")
        found = [(each["line"], each["field"]) for each in problem["records"]]
        assert found == [(2, "cents"), (4, ""), (5, "cents")]
        assert "Line 2" in problem["message"] and "cents" in problem["message"]
        post(orders(9)[0])
        assert next(iter(events)).content.id == 9


NO_OBJECTS = [b"7", b"a,b\n1,2", b"[1]", b"[" * 50_000, b"\xff"]
NO_VALUES = [b"NaN", b"-Infinity", b"1e999", b'"\\ud800"', b"[" * 300 + b"]" * 300]


@pytest.mark.parametrize("body", NO_OBJECTS + [b'{"a": %b}' % each for each in NO_VALUES], ids=len)
@pytest.mark.parametrize("short", [0, publisher.SHORT])
def test_what_a_json_channel_cannot_hold_is_refused(http, monkeypatch, body, short):
    monkeypatch.setattr(publisher, "SHORT", short)
    assert http.put("/channels/free").json()["type"]["schema"]["type"] == "object"
    response = http.post(events_of("free"), content=body)
    assert response.status_code in (400, 422) and response.json()["error"] == "EventRefused"


@dataclass
class Scalars:
    i: int
    f: float
    s: str | None
    b: bool


VALUES = [
    *(b"0", b"-0", b"-0.0", b"1.0", b"0.1", b"1e2", b"1e999", b"NaN", b"true", b"null", b"[]"),
    *(b"%d" % n for n in (2**53 - 1, 2**53 + 1, -(2**53) - 1, 2**63 - 1, 2**63, 10**400)),
    *(b'"1"', b'"\\ud800"', b'"\xff"', '"é"'.encode(), b'"\t"', b"\n1", b"\r1", b'1,"x":"\xff"'),
]


@pytest.mark.parametrize("as_lines", [False, True])
def test_what_the_typed_parser_takes_is_what_a_source_reads(as_lines):
    type_, usual = publisher.EventType.of(Scalars), [b"1", b"2.5", b'"a"', b"true"]
    form, taken = b'{"i":%b,"f":%b,"s":%b,"b":%b}', 0
    for record in (form % (*usual[:n], v, *usual[n + 1 :]) for n in range(4) for v in VALUES):
        for body in (record, b"[%b]" % record, 2 * record, 2 * (record + b"\r\n")):
            if lists := publisher._native(body, as_lines, type_):
                columns = publisher.parsed_body(body, as_lines, type_).columns
                assert repr(lists) == repr([tuple(each.to_pylist()) for each in columns]), body
                taken += 1
    assert taken > 20


def test_requests_that_share_a_batch_keep_their_order_and_precede_a_later_subscription(
    channel, post, monkeypatch
):
    monkeypatch.setattr(suppliers, "LINGER", 0.2)
    with channel.subscribe(timeout=30) as events:
        for first in range(0, 900, 150):
            post(orders(*range(first, first + 150)), supplier="busy")
        with channel.subscribe(timeout=30) as later:
            post(orders(900), supplier="busy")
            assert next(iter(later)).content.id == 900
        found = [next(iter(events)) for _ in range(901)]
    assert [(each.seq, each.content.id) for each in found] == [(n, n) for n in range(901)]


def test_streams_get_their_own_events_in_order_from_shared_and_from_large_batches(
    http, channel, monkeypatch
):
    rows, encode = [], messages.json_events
    monkeypatch.setattr(messages, "json_events", lambda b: rows.append(len(b)) or encode(b))
    with ExitStack() as stack, channel.supplier() as shop:
        streams = [
            stack.enter_context(stream(http, "orders", where=f"cents = {n % 4}")) for n in range(8)
        ]
        first = 0
        for size in (4, 8, 2400, 4, 4, 400, 40) * 2:
            first += shop.publish_batch([Order(n, n % 4) for n in range(first, first + size)])
            shop.flush()
        channel.close()
        for n, events in enumerate(streams):
            found = [data["content"]["id"] if kind == "message" else kind for kind, data in events]
            assert found == [*range(n % 4, first, 4), "end"]
    assert sum(rows) < 2 * first  # each event has two clients


def test_a_websocket_gets_messages_of_each_length(fabric, channel):
    sizes = [*range(40), *range(65_410, 65_440)]
    with websocket(fabric.url, "orders") as socket, channel.supplier("a") as shop:
        shop.publish_batch([Order(1, 1, "x" * size) for size in sizes])
        texts = [socket.recv(30) for _ in sizes]
    assert [len(json.loads(each)["content"]["note"]) for each in texts] == sizes
    assert {125, 126, 65_535, 65_536} <= set(map(len, texts))


def test_a_stream_has_the_header_of_each_event_and_ends_with_its_channel(http, channel):
    with stream(http, "orders") as events, channel.supplier("shop") as shop:
        shop.publish(Order(1, 10))
        (event,) = events.take(1)
        assert event.pop("time") > 1e18
        assert event == {"content": orders(1)[0], "supplier": "shop", "seq": 0, "position": None}
        channel.close()
        assert list(events) == [("end", {"type": "end"})]


def test_where_is_applied_at_the_supplier_and_the_subscription_ends_with_its_client(
    fabric, http, channel
):
    def flows():
        nodes = fabric.status()["nodes"].values()
        return [(f["offered_events"], f["sent_events"]) for each in nodes for f in each["flows"]]

    with channel.supplier() as shop:
        with stream(http, "orders", where="cents >= 980 OR note > 'x'") as events:
            shop.publish_batch(orders(*range(100)))
            assert events.contents(2) == orders(98, 99)
            assert flows() == [(100, 2)]
        until(lambda: not flows(), "the flow has ended")


def test_users_text_stays_text(fabric, http, post):
    name = "a/b c?#%2F<i>é"
    with fabric.channel(name, ab.Json).subscribe(), stream(http, name) as events:
        body = json.dumps({"text": HOSTILE}, indent=1)
        http.post(events_of(name), content=body, params={"supplier": HOSTILE})
        post({"n": 2}, channel=name)
        first, second = events.take(2)
        assert (first["content"], first["supplier"]) == ({"text": HOSTILE}, HOSTILE)
        assert second["content"] == {"n": 2} and events.last_id == "-2"


def test_an_event_that_json_cannot_hold_is_reported(fabric, http):
    @dataclass
    class Reading:
        value: float

    with fabric.channel("readings", Reading).supplier("a") as a, stream(http, "readings") as events:
        a.publish_batch([Reading(1.0), Reading(float("inf")), Reading(2.0)])
        found = [next(iter(events)) for _ in range(3)]
    assert [(kind, data["seq"]) for kind, data in found] == [
        ("message", 0),
        ("skipped", 1),
        ("message", 2),
    ]


@pytest.mark.parametrize(
    ("parameters", "status", "said"),
    [
        ({"where": "cent > 1"}, 400, "Did you mean 'cents'"),
        ({"where": "cents >"}, 400, "Expected a predicate"),
        ({"where": "note = 5"}, 400, "where: note is a string"),
        ({"since": "yesterday"}, 400, "since 'yesterday' is not understood"),
        ({"since": 0}, 400, "log"),
        ({"name": "books"}, 400, "log"),
        ({"wher": "cents > 1"}, 400, "Did you mean 'where'"),
        ({"when_slow": "wait"}, 400, "when_slow"),
    ],
)
def test_a_bad_subscription_is_refused_before_the_stream(http, channel, parameters, status, said):
    response = http.get(events_of("orders"), params=parameters)
    assert response.status_code == status and said in response.json()["message"]


def test_unknown_and_untyped_channels_are_refused(fabric, http):
    fabric.channel("pickles", object)
    for path in ("/channels/nowhere", events_of("nowhere")):
        assert "PUT /channels/NAME" in http.get(path).json()["message"]
    for name, status in (("nowhere", 404), ("pickles", 403)):
        assert http.get(events_of(name)).status_code == status
        assert http.post(events_of(name), json={}).status_code == status
        for query in ("", "subscribe=false"):
            with pytest.raises(InvalidStatus, match=str(status)):
                websocket(fabric.url, name, query)


def test_a_channel_that_was_closed_and_made_again_takes_events_of_its_new_type(fabric, post):
    fabric.channel("again", Order)
    post(orders(1), channel="again")
    fabric.channel("again").close()
    with fabric.channel("again", ab.Json).subscribe(timeout=30) as events:
        post({"other": 1}, channel="again")
        assert next(iter(events)).content == {"other": 1}


def test_last_event_id_resumes_without_gap_or_repeat(http, logged, post):
    post(orders(0), ack=True)
    with stream(http, "orders") as events:  # which ends before its first event
        assert (next(events.lines), next(events.lines)) == ("id: 0", "")
    assert post(orders(1, 2, 3, 4), ack=True)["acknowledged"]
    with stream(http, "orders", last_id=0, where="id != 3") as events:
        assert events.contents(2) == orders(1, 2)
    with stream(http, "orders", last_id=events.last_id, since=0, where="id != 3") as events:
        post(orders(5))
        assert [(e["position"], e["content"]["id"]) for e in events.take(2)] == [(4, 4), (5, 5)]
    assert http.get(events_of("orders"), headers={"Last-Event-ID": "77"}).status_code == 410


def test_a_client_that_reconnects_without_a_log_is_told_of_its_gap(http, channel, post):
    with stream(http, "orders") as events:
        post(orders(0))
        assert events.contents(1) == orders(0)
    with stream(http, "orders", last_id=events.last_id) as events:
        kind, gap = next(iter(events))
        assert (kind, gap["cause"], gap["last"]) == ("gap", "consumer_away", None)


def test_a_replay_can_end_at_the_end_of_the_log(http, logged, post):
    post(orders(0, 1, 2), ack=True)
    for since, count in ((1, 2), ("2020-01-01T00:00Z", 3), (3, 0)):
        with stream(http, "orders", since=since, follow=False) as events:
            assert [kind for kind, _ in events] == ["message"] * count + ["end"]


def test_a_numbered_batch_is_published_once(http, logged, post):
    answers = [post(orders(n, n), supplier="till", batch=n) for n in (1, 1, 2, 1)]
    assert [each["published"] for each in answers] == [2, 0, 2, 0]
    assert logged.positions() == range(4)
    assert "supplier" in post(orders(1), 400, batch=3)["message"]
    assert "Did you mean 'batch'" in post(orders(1), 400, supplier="till", bacth=1)["message"]


def test_a_name_resumes_where_it_has_committed_also_in_python(http, logged, post):
    post(orders(*range(6)), ack=True)
    for _ in "12":
        with stream(http, "orders", name="books", since=0) as events:
            assert events.contents(2) == orders(0, 1)
    assert http.put("/channels/orders/subscriptions/books", json={"position": 1}).status_code == 204
    with stream(http, "orders", name="books", since=0) as events:
        assert events.contents(2) == orders(2, 3)
    with stream(http, "orders", events.last_id, name="books") as events:  # which commits
        assert events.contents(1) == orders(4)
    with logged.subscribe(name="books", timeout=30) as events:
        assert next(iter(events)).content.id == 4
    assert http.put("/channels/orders/subscriptions/new", json={"position": 1}).status_code == 400


def flood(channel):
    """More than all buffers on the way to a client take."""
    with channel.supplier() as shop:
        for first in range(0, 40_000, 1000):
            shop.publish_batch([Order(n, 1, "x" * 1000) for n in range(first, first + 1000)], 10)


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["drop_oldest", "disconnect", "log"])
def test_a_client_that_does_not_read_stalls_no_supplier(http, channel, tmp_path, policy):
    if policy == "log":
        channel.log(tmp_path, at="atlanta")
    when_slow = {"when_slow": policy} if policy == "disconnect" else {}
    with stream(http, "orders", keep=100, **when_slow) as events:
        flood(channel)
        expected, gaps = 0, 0
        for kind, data in events:
            if kind == "failure":
                assert (policy, data["error"]) == ("disconnect", "SlowConsumer")
                return
            assert kind == "gap" or data["content"]["id"] == expected
            expected, gaps = expected + data.get("count", 1), gaps + (kind == "gap")
            if expected == 40_000:
                break
    assert (expected, policy) == (40_000, "drop_oldest" if gaps else "log")


@pytest.mark.slow
def test_clients_that_do_not_read_get_gaps_and_their_neighbours_all(fabric, http, channel):
    with ExitStack() as stack, channel.supplier() as shop:
        quick, slow, *_ = (
            stack.enter_context(stream(http, "orders", where=f"cents = {n}", keep=20))
            for n in range(5)
        )
        socket = stack.enter_context(websocket(fabric.url, "orders", "where=cents=1&keep=20"))
        for n in range(600):
            shop.publish_batch([Order(n, 0), Order(n, 1, "x" * 50_000), Order(n, 2), Order(n, 3)])
            assert quick.contents(1)[0]["id"] == n
        for received in ((data for _, data in slow), map(json.loads, socket)):
            expected, gaps = 0, 0
            while expected < 600:
                data = next(received)
                assert data.get("type") == "gap" or data["content"]["id"] == expected
                expected, gaps = expected + data.get("count", 1), gaps + ("count" in data)
            assert gaps and expected == 600


def test_a_websocket_publishes_receives_and_commits(fabric, logged):
    with websocket(fabric.url, "orders", "name=tabs&where=id>1&supplier=tab") as socket:
        assert told(socket) == {"type": "start", "after": -1}
        answers = [ask(socket, publish=orders(1, 2), id="a", ack=True), told(socket)]
        event, answer = sorted(answers, key=lambda each: "type" in each)
        assert (event["content"], event["supplier"], event["position"]) == (*orders(2), "tab", 1)
        assert (answer["type"], answer["id"], answer["published"]) == ("published", "a", 2)
        assert ask(socket, commit=1) == {"type": "committed", "position": 1, "id": None}
        refused = ask(socket, publish={"id": "x", "cents": 1}, id=7)
        assert (refused["type"], refused["id"], refused["records"][0]["field"]) == (
            "refused",
            7,
            "id",
        )
        for bad in ("", "[]", "{}", '{"publish": {}, "commit": 1}', '{"other": 1}'):
            socket.send(bad)
            assert told(socket)["error"] == "InvalidOption"
    with websocket(fabric.url, "orders", "name=tabs") as socket:
        assert told(socket) == {"type": "start", "after": 1}
        logged.close()
        assert told(socket) == {"type": "end"}


def test_channels_are_listed_by_pages_with_their_types_and_parents():
    @dataclass(frozen=True)
    class Gift(Order):
        to: str = ""

    with embedded() as fabric, client(fabric.url) as http:
        fabric.channel("gifts", Gift).derive(lambda gift: gift.cents > 5, name="large")
        fabric.channel("pickles", object)
        first = http.get("/channels?limit=2")
        gifts, large = first.json()
        assert (large["name"], large["parent"], large["type"]) == ("large", "gifts", gifts["type"])
        assert gifts["type"]["schema"]["required"] == ["id", "cents"]
        assert list(gifts["type"]["parent"]["schema"]["properties"]) == ["id", "cents", "note"]
        last = http.get(first.links["next"]["url"])
        assert [each["type"]["schema"] for each in last.json()] == [None] and not last.links
        assert http.get("/channels/gifts").json() == gifts


def test_closing_the_fabric_ends_streams_and_frees_the_port():
    with embedded() as fabric, client(fabric.url) as http:
        fabric.channel("orders", Order)
        with stream(http, "orders") as events, websocket(fabric.url, "orders"):
            fabric.close()
            assert list(events) == []  # no end: the client is to come back
    port = int(fabric.url.rpartition(":")[2])
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", port))
    with ab.Fabric(http=ab.Http(f"127.0.0.1:{port}", key=KEY)) as again:
        assert again.url == fabric.url


def test_each_client_gets_its_own_fields(fabric, http, channel):
    with (
        stream(http, "orders") as whole,
        stream(http, "orders", fields="id, note", where="cents > 10") as some,
        websocket(fabric.url, "orders", "fields=cents") as socket,
        channel.supplier("shop") as shop,
    ):
        shop.publish_batch(orders(1, 2))
        assert [each["content"] for each in whole.take(2)] == orders(1, 2)
        assert some.take(1)[0]["content"] == {"id": 2, "note": None}
        assert told(socket)["content"] == {"cents": 10}
    refused = http.get(events_of("orders"), params={"fields": "cent"})
    assert refused.is_client_error and "'cents'" in refused.text


def test_a_match_has_the_metadata_of_its_rules(http, channel):
    matches = channel.derive_each({"any": Detection(TRUE.to_json(), {"author": "Blue team"})})
    alerts = matches.map(lambda m: {"rules": m.rules}, output=ab.Json)  # matches are untyped
    with stream(http, alerts.name) as events, channel.supplier() as shop:
        shop.publish(Order(1, 1))
        shop.flush()
        channel.close()
        found = [data["content"]["rules"] for kind, data in events if kind == "message"]
    assert found == [[{"name": "any", "author": "Blue team"}]]
