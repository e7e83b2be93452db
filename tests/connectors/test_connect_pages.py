"""The programs in docs/connect/ that need a server print what their pages say."""

import json

import kafka_calls_for_tests as kafka_fixtures
import postgresql_for_tests as postgresql_fixtures
import pytest
from brokers_for_tests import until
from s3_for_tests import KEYS
from snippets_for_tests import run_recipe
from webhook_for_tests import Receiver

pytestmark = pytest.mark.slow
kafka, pg = kafka_fixtures.kafka, postgresql_fixtures.pg


@pytest.mark.xdist_group("kafka")
def test_kafka(kafka, tmp_path):
    orders = [json.dumps({"customer": "c3", "cents": cents}).encode() for cents in (1, 60_000, 2)]
    kafka.put(orders)
    actual = {"127.0.0.1:9092": kafka.plain, "/orders": f"/{kafka.input}"}
    run_recipe("Kafka", tmp_path, actual | {"/large": f"/{kafka.output}"}, "connect/kafka.md")
    until(kafka.written, "the transaction's marker is written")
    [message] = kafka.messages(kafka.output)
    assert (message.key(), message.value()) == (b"c3", orders[1])
    until(lambda: kafka.lag("large-orders", kafka.input) == 0, "the group has the offsets")


@pytest.mark.xdist_group("kafka")
def test_debezium(kafka, tmp_path):
    basic, gold = {"id": 1, "tier": "basic"}, {"id": 1, "tier": "gold"}
    changes = [("c", None, basic), ("u", basic, gold), ("d", gold, None)]
    events = [{"op": op, "before": old, "after": new, "source": {}} for op, old, new in changes]
    kafka.put([json.dumps(event).encode() for event in events])
    actual = {"127.0.0.1:9092/shop.public.customers": f"{kafka.plain}/{kafka.input}"}
    run_recipe("Schema registry, Protobuf and Debezium", tmp_path, actual, "connect/schemas.md")


@pytest.mark.xdist_group("mqtt")
def test_mqtt(systems, tmp_path):
    server = systems("mqtt")
    winds = {"us/boston": 50, "eu/paris": 9, "eu/brest": 42}
    messages = [(f"weather/{place}", b'{"wind": %d}' % wind) for place, wind in winds.items()]
    server.publish(messages, retain=True)
    try:
        actual = {":1883": f":{server.port}"}
        run_recipe("MQTT and NATS", tmp_path, actual, "connect/mqtt-and-nats.md")
    finally:
        server.publish([(topic, b"") for topic, _ in messages], retain=True)


@pytest.mark.xdist_group("postgresql")
def test_postgresql(pg, tmp_path, monkeypatch):
    monkeypatch.setenv("DATABASE_URL", pg.url)
    run_recipe("PostgreSQL", tmp_path, {}, "connect/postgresql.md")
    assert pg.sql("SELECT card, cents FROM totals ORDER BY card") == [("a", 12), ("b", 7)]


@pytest.mark.xdist_group("s3")
def test_buckets(systems, tmp_path, monkeypatch):
    s3 = systems("s3")
    for name, value in KEYS.items():
        monkeypatch.setenv(f"AWS_{name.upper()}", value)
    actual = {"http://127.0.0.1:8333": s3.endpoint, "s3://lake/": f"s3://lake/{s3.root}/"}
    run_recipe("Buckets and Delta Lake", tmp_path, actual, "connect/buckets-and-delta.md")


def test_webhooks(tmp_path, monkeypatch):
    with Receiver() as receiver:
        monkeypatch.setenv("SLACK_URL", receiver.url)
        run_recipe("Webhooks", tmp_path, {}, "connect/webhooks.md")
        bodies = [request.json for request in receiver.accepted]
    assert bodies == [{"text": "5 failed logins from 203.0.113.9"}]
