"""TLS, SASL, and the rights that the manual lists, against a real server."""

import logging
from urllib.parse import quote

import kafka_calls_for_tests as fixtures
import pytest
from brokers_for_tests import until
from confluent_kafka import admin
from kafka_calls_for_tests import batch_of
from kafka_for_tests import PASSWORD, WAIT

from activebroker.core.errors import ConnectorFailed

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("kafka")]
kafka, calls = fixtures.kafka, fixtures.calls


def login(user, host, password=PASSWORD):
    return f"{user}:{quote(password, safe='')}@{host}"


def allow(kafka, kind, name, *operations):
    resource = admin.ResourceType[kind], name, admin.ResourcePatternType.LITERAL
    allowed = admin.AclPermissionType.ALLOW
    for operation in operations:
        rule = *resource, "User:limited", "*", admin.AclOperation[operation], allowed
        for each in kafka.admin.create_acls([admin.AclBinding(*rule)]).values():
            each.result(WAIT)
        asked = admin.AclBindingFilter(*rule)
        until(lambda a=asked: kafka.admin.describe_acls(a).result(WAIT), "the broker has the rule")


@pytest.mark.parametrize("listener", ["sasl", "tls", "both"])
def test_a_round_trip_logs_no_password(kafka, calls, listener, caplog, capfd):
    caplog.set_level(logging.DEBUG, "activebroker")
    host = getattr(kafka, listener)
    options = {"host": host if listener == "tls" else login("admin", host)}
    if listener != "sasl":
        options["ssl.ca.location"] = str(kafka.certificate)
    sink, _ = calls.sink(kafka.output, **options)
    sink.write(batch_of([{"n": 1}]))
    sink.commit(b"")
    assert calls.source(kafka.output, **options).take(1).contents == [{"n": 1}]
    calls.close()
    assert PASSWORD not in caplog.text
    assert capfd.readouterr() == ("", "")


@pytest.mark.parametrize("connector", ["source", "sink"])
def test_a_wrong_password_is_named_as_the_cause(kafka, calls, connector, caplog):
    caplog.set_level(logging.DEBUG, "activebroker")
    with pytest.raises(ConnectorFailed, match="Invalid username or password") as caught:
        getattr(calls, connector)(
            kafka.input, host=login("admin", kafka.sasl, "hunter2"), timeout=3
        )
    assert caught.value.cause == "login_refused"
    assert "Invalid username or password" in caplog.text
    assert "hunter2" not in f"{caught.value} {caplog.text}"


def test_an_unknown_certificate_is_refused(kafka, calls):
    with pytest.raises(ConnectorFailed, match="certificate verify failed"):
        calls.source(kafka.input, host=kafka.tls, tls=True, timeout=3)


def test_the_source_needs_to_read_the_topic_and_mirrors_if_it_may(kafka, calls, caplog):
    host = login("limited", kafka.sasl)
    kafka.put([b"{}"])
    with pytest.raises(ConnectorFailed) as caught:
        calls.source(kafka.input, host=host)
    assert caught.value.cause == "access_denied"
    allow(kafka, "TOPIC", kafka.input, "READ")
    read = calls.source(kafka.input, host=host).take(1)
    read.source.commit(read.positions)
    read.until(lambda _: "lag tools" in caplog.text)
    kafka.put([b"{}"])
    read.take(2)

    with pytest.raises(ConnectorFailed):  # it would begin at the wrong offsets
        calls.source(kafka.input, host=host, group=kafka.input)
    allow(kafka, "GROUP", kafka.input, "READ")
    read = calls.source(kafka.input, host=host, group=kafka.input).take(2)
    read.source.commit(read.positions)
    until(lambda: kafka.unread() == 0, "the offsets are mirrored")


def test_the_sinks_rights_suffice_and_each_is_needed(kafka, calls):
    marks = f"{kafka.output}-marks"
    options = {"host": login("limited", kafka.sasl), "marks_topic": marks}

    def write():
        sink, mark = calls.sink(kafka.output, **options)
        sink.write(batch_of([{"n": 1}]))
        sink.commit(b"mark")
        assert (mark, calls.sink(kafka.output, **options)[1]) == (None, b"mark")

    for rule in [
        ("TOPIC", kafka.output, "WRITE"),
        ("TOPIC", kafka.output, "DESCRIBE_CONFIGS"),
        ("TOPIC", marks, "DESCRIBE_CONFIGS"),
        ("TOPIC", marks, "CREATE"),
        ("TRANSACTIONAL_ID", f"activebroker-{calls.id}", "WRITE"),
        ("TOPIC", marks, "READ"),
        ("TOPIC", marks, "WRITE"),
    ]:
        with pytest.raises(ConnectorFailed) as caught:
            write()
        assert caught.value.cause == "access_denied"
        calls.close()
        allow(kafka, *rule)
    write()
    until(lambda: kafka.written() == [{"n": 1}], "it is written once")
