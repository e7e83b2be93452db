"""After a view's changes, PostgreSQL and Kafka have its rows and no others."""

import json
from dataclasses import dataclass

import kafka_calls_for_tests
import postgresql_for_tests
import pytest
from brokers_for_tests import until
from views_for_tests import rows_in

import activebroker as ab
from activebroker.core.errors import ConnectorFailed
from activebroker.windows import Count

kafka, pg = kafka_calls_for_tests.kafka, postgresql_for_tests.pg
pytestmark = pytest.mark.slow
on_postgresql, on_kafka = map(pytest.mark.xdist_group, ("postgresql", "kafka"))


@dataclass
class Group:
    g: int
    h: str
    n: int = 0


@pytest.fixture
def fabric():
    with ab.Fabric() as fabric:
        yield fabric


def table_of(fabric):
    """A table by `id`, and the function that publishes to it."""
    channel = fabric.channel("rows", ab.Json)
    table, supplier = channel.table(key="id", deleted="gone"), channel.supplier()
    return table, lambda *rows: supplier.publish_batch(list(rows))


def gone(id):
    return {"id": id, "gone": True}


@on_postgresql
def test_a_url_in_a_variable_clears_lost_fields(pg, fabric, monkeypatch):
    monkeypatch.setenv("DATABASE_URL", pg.url)
    table, publish = table_of(fabric)
    sink = table.add_sink("${DATABASE_URL}", table="t", create=True)
    publish({"id": 1, "x": 5}, {"id": 1, "y": 6})
    table.sync()
    sink.close()
    assert pg.sql("SELECT id, x, y FROM t") == [(1, None, 6)]


@on_postgresql
def test_none_resets_a_column_unless_its_default_varies(pg):
    pg.sql("""CREATE TABLE t (id int PRIMARY KEY, s numeric(9,2) NOT NULL DEFAULT 0, n serial,
        at timestamptz NOT NULL DEFAULT now(), day date NOT NULL DEFAULT current_date)""")
    old, nothing = (
        {"s": 11, "n": 7, "at": 0, "day": "2020-01-01"},
        dict.fromkeys(["n", "at", "day"]),
    )
    assert not pg.write([{"id": id} | old for id in (1, 2)], key="id")
    rows = {"id": 1, "s": None}, {"id": 2}, {"id": 3, "s": 4}, {"id": 3, "s": None}
    assert not pg.write([row | nothing for row in rows], key="id")
    kept = "n = 7 AND at < '2000-01-01' AND day = '2020-01-01'"
    found = pg.sql(f"SELECT s, {kept} FROM t ORDER BY id")
    assert found == [(0, True), (11, True), (0, False)]


@on_postgresql
def test_the_group_none_does_not_stop_a_sink(pg, fabric):
    table, publish = table_of(fabric)
    view = table.aggregate(key="g", n=Count())
    sink = view.add_sink(pg.url, table="t", create=True, max_refused=2)
    publish(*({"id": id, "g": g} for id, g in enumerate(["a", None, None, None, None, "b"])))
    assert sink.errors.wait(4, 30) and "with filter" in next(iter(sink.errors)).error
    sink.close()
    assert pg.sql("SELECT g, n FROM t ORDER BY g") == [("a", 1), ("b", 1)]
    with pytest.raises(ConnectorFailed, match="Name a field"):  # a misspelt key still does
        pg.write([{"n": 1}] * 3, key="g", max_refused=2)


@on_postgresql
def test_a_number_and_its_string_do_not_share_a_row(pg, fabric):
    pg.sql("CREATE TABLE t (g text PRIMARY KEY, n int)")
    table, publish = table_of(fabric)
    sink = table.aggregate(key="g", n=Count()).add_sink(pg.url, table="t")

    def has(*rows):
        until(lambda: pg.sql("SELECT * FROM t ORDER BY g") == list(rows), f"it has {rows}", 20)

    groups = 1, "1", "1", "02", "2", "x", 3, "3"
    publish(*({"id": id, "g": g} for id, g in enumerate(groups)), gone(7))
    has(("02", 1), ("1", 1), ("2", 1), ("3", 1), ("x", 1))
    assert sink.errors.wait(3) and "('1',), which could overwrite" in next(iter(sink.errors)).error
    publish(gone(0), gone(3), gone(5))
    has(("1", 2), ("2", 1), ("3", 1))


@on_kafka
def test_a_deleted_group_leaves_no_record_of_another_spelling(kafka, fabric):
    (table, publish), topic = table_of(fabric), kafka.topic()
    view = table.aggregate(key="g", n=Count())
    sink = view.add_sink(f"kafka://{kafka.plain}/{topic}")
    groups = 10, 10.0, 0.0, -0.0, 1, "1"
    publish(*({"id": id, "g": g} for id, g in enumerate(groups)), *map(gone, (0, 1, 2, 3, 5)))
    view.sync()
    sink.close()
    latest = {each.key(): each.value() for each in kafka.messages(topic)}
    assert {k: json.loads(v) for k, v in latest.items() if v} == {b"1": {"g": 1, "n": 1}}


@on_kafka
def test_a_composite_key_is_read_back(kafka, fabric):
    (table, publish), url = table_of(fabric), f"kafka://{kafka.plain}/{kafka.topic()}"
    view = table.aggregate(key=("g", "h"), n=Count())
    sink = view.add_sink(url)
    publish({"id": 1, "g": 1, "h": "7"}, {"id": 2, "g": 2, "h": "7"}, gone(1))
    view.sync()
    sink.close()
    for type, row in (ab.Json, {"g": 2, "h": "7", "n": 1}), (Group, Group(2, "7", 1)):
        copy = fabric.table(f"{url}?key=g,h", key=("g", "h"), type=type, follow=False)
        assert (rows_in(copy), len(copy.errors)) == ([row], 0)


@on_postgresql
@pytest.mark.parametrize("has_failed", [False, True])
def test_a_named_sink_writes_all_rows_to_another_table(pg, fabric, has_failed):
    pg.sql("CREATE TABLE t (id bigint PRIMARY KEY); CREATE TABLE u (id bigint PRIMARY KEY)")

    def apply(table):
        def job(fabric):
            fabric.channel("rows", ab.Json).table(key="id").add_sink(pg.url, table=table, name="o")

        fabric.apply(job, prune=True)

    def await_ids(table, expected):
        ids = lambda: [id for (id,) in pg.sql(f"SELECT id FROM {table} ORDER BY id")]  # noqa: E731
        until(lambda: ids()[-1:] == expected[-1:], "the last row is written")
        assert ids() == expected

    apply("t")
    with fabric.channel("rows").supplier() as supplier:
        supplier.publish({"id": 0})
        await_ids("t", [0])
        if has_failed:
            pg.sql("DROP TABLE t")
        supplier.publish({"id": 1})
        if has_failed:
            until(lambda: fabric.connector("o").status()["state"] == "failed", "it fails")
        apply("u")
        supplier.publish({"id": 2})
        await_ids("u", [0, 1, 2])


@on_postgresql
@pytest.mark.parametrize("name", [None, "o"])
def test_a_sink_that_a_rollback_brings_back_writes_all_rows(pg, fabric, name):
    pg.sql("CREATE TABLE t (id bigint PRIMARY KEY); CREATE TABLE u (id bigint PRIMARY KEY)")

    def apply(table):
        def job(fabric):
            fabric.channel("rows", ab.Json).table(key="id").add_sink(pg.url, table=table, name=name)

        return fabric.apply(job, prune=True)

    def publish(id, table):
        supplier.publish({"id": id})
        until(lambda: pg.sql(f"SELECT 1 FROM {table} WHERE id = {id}"), "it is written", 20)

    assert "delete them" not in str(apply("t"))
    with fabric.channel("rows").supplier() as supplier:
        publish(0, "t")
        apply("u")
        publish(1, "u")
        pg.sql("DELETE FROM t")
        changes = fabric.rollback("job", prune=True)
        publish(2, "t")
    assert pg.sql("SELECT id FROM t ORDER BY id") == [(0,), (1,), (2,)]
    assert "delete them" in str(changes)
