"""Sources, pipelines and sinks at several brokers give the results of plain Python."""

import json
from collections import Counter, defaultdict
from contextlib import closing, suppress
from dataclasses import asdict, dataclass

import kafka_calls_for_tests as fixtures
import pytest
from brokers_for_tests import until
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import NewPartitions
from kafka_for_tests import WAIT

import activebroker as ab
from activebroker.core.errors import ApplyFailed, ConnectorFailed, InvalidFilter, InvalidOption
from activebroker.windows import Aggregate, Count, Sum, Tumbling

kafka = fixtures.kafka
BROKERS = ["atlanta", "dallas", "erie"]


@dataclass
class Payment:
    card: str
    at: int
    cents: int


@dataclass
class Total:
    card: str
    at: int
    total: int


def payment(n):
    return Payment(f"card-{n * 7919 % 23}", n, n % 97)


def doubled(each: Payment) -> Payment:
    return Payment(each.card, each.at, int(str(2 * each.cents)))


def tripled(each: Payment) -> Payment:
    return Payment(each.card, each.at, int(str(3 * each.cents)))


class Running(ab.KeyedFilter[Payment]):
    key, time, lateness, shared, output, total = "card", "at", 0, True, Total, 0

    def enqueue(self, event):
        self.total += event.content.cents
        self.forward(Total(event.content.card, event.content.at, self.total))


def minutes(**options):
    return Aggregate(Tumbling(60), key="card", time="at", n=Count(), cents=Sum("cents"), **options)


def windows_of(payments):
    found = defaultdict(list)
    for each in payments:
        found[each.card, each.at // 60 * 60].append(each.cents)
    return sorted((card, start, len(own), sum(own)) for (card, start), own in found.items())


def as_windows(rows):
    return sorted((each["card"], each["start"], each["n"], each["cents"]) for each in rows)


def by_card(rows, field):
    found = defaultdict(list)
    for each in rows:
        found[each["card"]].append(each[field])
    return found


def rows_in(folder):
    files = (each for each in sorted(folder.rglob("*.jsonl")) if "_activebroker" not in str(each))
    return [json.loads(line) for each in files for line in each.read_text().splitlines()]


def places(fabric, whole):
    rows = fabric.status()["channels"]
    return [each["at"] for each in rows if each["shard_of"] == whole and not each["closed"]]


@pytest.fixture
def fabric():
    with ab.Fabric(brokers=BROKERS) as fabric:
        yield fabric


@pytest.fixture
def folder(tmp_path):
    """Six files of a hundred payments, in time order."""
    (folder := tmp_path / "in").mkdir()
    for part in range(6):
        lines = (json.dumps(asdict(payment(n))) for n in range(100 * part, 100 * part + 100))
        (folder / f"part-{part}.jsonl").write_text("\n".join(lines) + "\n")
    return folder


def test_a_source_and_a_sink_are_divided_among_brokers(fabric, folder, tmp_path):
    payments, out = fabric.channel("payments", Payment), tmp_path / "out"
    sink = payments.add_sink(f"{out}/", at=BROKERS[:2], format="jsonl", shared=True)
    source = payments.add_source(f"{folder}/", at=BROKERS, shared=True)
    source.wait(WAIT)
    assert sink.status()["places"] == tuple(BROKERS[:2])
    assert (source.status()["read"], source.status()["places"]) == (600, tuple(BROKERS))
    sink.move(BROKERS[1:])
    assert sorted(sink.status()["places"]) == BROKERS[1:]
    sink.close()
    assert sorted(rows_in(out), key=lambda e: e["at"]) == [asdict(payment(n)) for n in range(600)]


def test_a_connector_that_cannot_be_divided_is_refused_with_the_reason(fabric, folder, tmp_path):
    payments = fabric.channel("payments", Payment)
    with pytest.raises(InvalidOption, match=r"cannot run at several places, since .*Name one"):
        payments.add_source(folder / "part-0.jsonl", at=BROKERS)
    with pytest.raises(InvalidOption, match=r"cannot run at several places, since .*Name one"):
        payments.add_sink(tmp_path / "all.jsonl", at=BROKERS)
    assert not fabric.status()["connectors"]


def test_a_window_of_programs_events_runs_in_shards_and_changes_with_its_state(fabric):
    def shop(fabric, convert=doubled, lateness=0):
        converted = fabric.channel("payments", Payment).map(convert, name="converted")
        converted.derive(minutes(lateness=lateness), name="minutes")

    changes = fabric.apply(shop, at=BROKERS)
    assert "in 3 shards by card" in str(changes) and "1of3" not in str(changes)
    assert places(fabric, "minutes") == BROKERS
    assert not fabric.apply(shop)
    payments = fabric.channel("payments", Payment)
    with fabric.channel("minutes").subscribe(timeout=WAIT) as results:
        with payments.supplier() as supplier:
            supplier.publish_batch(list(map(payment, range(100))))
            supplier.flush()
            until(lambda: fabric.channel("minutes").state("card-0"), "the key has a window")
            changes = fabric.apply(lambda e: shop(e, tripled, 5), name="shop", at=BROKERS[1:])
            assert [e.name for e in changes if e.action == "changed"] == ["converted", "minutes"]
            assert set(places(fabric, "minutes")) == set(BROKERS[1:])
            supplier.publish_batch(list(map(payment, range(100, 200))))
        payments.close()
        got = [asdict(each.content) for each in results]
    sent = [(doubled if n < 100 else tripled)(payment(n)) for n in range(200)]
    assert as_windows(got) == windows_of(sent)
    assert all(own == sorted(own) for own in by_card(got, "start").values())


def test_a_shard_changes_only_with_its_pipeline(fabric):
    def shop(fabric):
        fabric.channel("payments", Payment).derive(minutes(), name="minutes")

    fabric.apply(shop, at=BROKERS)
    for name in ("minutes", "minutes/1of3"):
        with pytest.raises(InvalidFilter, match="apply its pipeline"):
            fabric.channel(name).upgrade(minutes(lateness=5))
        with pytest.raises(InvalidFilter, match="apply its pipeline"):
            fabric.channel(name).reconfigure(lateness=5)


def test_the_dry_run_names_what_stays_serial(fabric, folder, tmp_path):
    def shop(fabric):
        payments = fabric.channel("payments", Payment)
        payments.add_source(folder / "part-0.jsonl", name="file")
        payments.derive(Aggregate(Tumbling(60), time="at", n=Count()), name="all")
        payments.derive(Running, name="totals").add_sink(tmp_path / "totals.jsonl", name="out")

    changes = fabric.apply(shop, at=BROKERS, dry_run=True)
    assert changes.serial.keys() == {"file", "all", "totals", "out"}
    assert "all is serial: it has no key" in str(changes)
    assert "one merger, since 'out' needs the whole order" in changes.serial["totals"]
    assert not fabric.pipelines()


def test_another_key_does_not_drop_the_shards_states_in_silence(fabric):
    def shop(fabric, key="card"):
        window = Aggregate(Tumbling(60), key=key, time="at", n=Count())
        fabric.channel("payments", Payment).derive(window, name="minutes")

    fabric.apply(shop, at=BROKERS)
    with pytest.raises(ApplyFailed, match="would drop data"):
        fabric.apply(lambda each: shop(each, "cents"), name="shop")
    fabric.apply(lambda each: shop(each, "cents"), name="shop", prune=True)
    assert places(fabric, "minutes") == BROKERS


@pytest.mark.parametrize("step", ["window", "total"])
def test_files_through_a_map_and_a_keyed_step_into_a_folder(fabric, folder, tmp_path, step):
    def shop(fabric):
        payments = fabric.channel("payments", Payment)
        payments.add_source(f"{folder}/", shared=True, name="files")
        results = payments.map(doubled).derive(minutes() if step == "window" else Running)
        results.add_sink(f"{tmp_path}/out/", format="jsonl", shared=True, name="out")

    assert not fabric.apply(shop, at=BROKERS).serial
    fabric.connector("files").wait(WAIT)
    fabric.channel("payments").close()
    fabric.connector("out").wait(WAIT)
    got, sent = rows_in(tmp_path / "out"), [doubled(payment(n)) for n in range(600)]
    if step == "window":
        assert as_windows(got) == windows_of(sent)
    else:
        assert by_card(got, "total") == totals_of(sent)


def totals_of(payments):
    sums, found = Counter(), defaultdict(list)
    for each in payments:
        sums[each.card] += each.cents
        found[each.card].append(sums[each.card])
    return found


def produce(kafka, topic, numbers, partitions):
    producer = Producer(kafka.config())
    for n in numbers:
        producer.produce(topic, json.dumps(asdict(payment(n))), partition=n % partitions)
    assert producer.flush(WAIT) == 0


@pytest.mark.slow
@pytest.mark.xdist_group("kafka")
def test_kafka_to_kafka_through_a_revision_other_brokers_and_a_new_partition(kafka, fabric):
    topic, out = kafka.topic(6), kafka.topic(2)

    def shop(fabric, convert=doubled):
        payments = fabric.channel("payments", Payment)
        payments.add_source(f"kafka://{kafka.plain}/{topic}", name="in", group=topic)
        results = payments.map(convert, name="converted").derive(minutes(), name="minutes")
        results.add_sink(f"kafka://{kafka.plain}/{out}", key="card", name="out")

    def at_readers():
        (row,) = (each for each in fabric.status()["channels"] if each["name"] == "converted")
        return row["at"] == "supplier" and sorted(each["node"] for each in row["stages"])

    def send(numbers, partitions):
        produce(kafka, topic, numbers, partitions)
        until(lambda: kafka.lag(topic, topic, partitions) == 0, "all is committed")

    assert not fabric.apply(shop, at=BROKERS).serial
    send(range(1000), 6)
    assert at_readers() == BROKERS
    fabric.apply(lambda each: shop(each, tripled), name="shop")
    send(range(1000, 2000), 6)
    until(lambda: at_readers() == BROKERS, "the map is back at the readers")
    fabric.apply(lambda each: shop(each, tripled), name="shop", at=BROKERS[:2])
    kafka.admin.create_partitions([NewPartitions(topic, 7)])[topic].result(WAIT)
    kafka.await_partitions(topic, 7)
    send(range(2000, 3007), 7)
    expected = windows_of((doubled if n < 1000 else tripled)(payment(n)) for n in range(3000))
    until(lambda: len(kafka.messages(out, 2)) >= len(expected), "all windows are written")
    got = [json.loads(each.value()) for each in kafka.messages(out, 2)]
    assert as_windows(got) == expected
    assert all(own == sorted(own) for own in by_card(got, "start").values())
    assert not (list(fabric.channel("minutes").errors) or fabric.connector("out").gaps())


@pytest.mark.slow
@pytest.mark.xdist_group("kafka")
def test_kafka_to_kafka_begins_at_one_place_and_is_divided_twice(kafka, fabric):
    topic, out = kafka.topic(6), kafka.topic(2)

    def shop(fabric):
        payments = fabric.channel("payments", Payment)
        payments.add_source(f"kafka://{kafka.plain}/{topic}", name="in", group=topic)
        results = payments.map(doubled, name="converted").derive(minutes(), name="minutes")
        results.add_sink(f"kafka://{kafka.plain}/{out}", key="card", name="out")

    fabric.apply(shop)
    for first, at in (0, BROKERS[:2]), (1000, BROKERS):
        produce(kafka, topic, range(first, first + 500), 6)
        until(lambda: kafka.lag(topic, topic, 6) == 0, "all is committed")
        produce(kafka, topic, range(first + 500, first + 1000), 6)
        assert not fabric.apply(shop, at=at).serial
    assert len(places(fabric, "minutes")) == 4
    produce(kafka, topic, range(2000, 3006), 6)
    expected = windows_of(doubled(payment(n)) for n in range(3000))
    until(lambda: len(kafka.messages(out, 2)) >= len(expected), "all windows are written")
    got = [json.loads(each.value()) for each in kafka.messages(out, 2)]
    assert as_windows(got) == expected
    assert all(own == sorted(own) for own in by_card(got, "start").values())
    assert not (list(fabric.channel("minutes").errors) or fabric.connector("out").gaps())


def read_at(fabric, url, at, **options):
    channel = fabric.channel(f"read-at-{len(at)}", Payment)
    with channel.subscribe(timeout=WAIT) as events:
        channel.add_source(url, at=at, follow=False, **options).wait(WAIT)
        bad = len(list(channel.errors))
        channel.close()
        return sorted(each.content.at for each in events), bad


@pytest.mark.slow
@pytest.mark.xdist_group("kafka")
def test_all_readers_heed_a_group_that_has_offsets_of_some_partitions(kafka, fabric):
    topic = kafka.topic(3)
    produce(kafka, topic, range(9), 3)
    with closing(Consumer(kafka.config() | {"group.id": topic})) as consumer:
        until(lambda: commits(consumer, TopicPartition(topic, 0, 1)), "the group has an offset")
    url = f"kafka://{kafka.plain}/{topic}"
    assert read_at(fabric, url, BROKERS, group=topic, start="latest") == ([*range(1, 9)], 0)


def commits(consumer, offset):
    with suppress(KafkaException):  # its coordinator is still loading
        return consumer.commit(offsets=[offset], asynchronous=False)


@pytest.mark.slow
@pytest.mark.xdist_group("kafka")
def test_a_partition_of_bad_records_fails_no_reader_unless_all_are_bad(kafka, fabric):
    url = f"kafka://{kafka.plain}/{(topic := kafka.topic(3))}"
    kafka.send(topic, [b"junk"] * 25, partition=2)
    with pytest.raises(ConnectorFailed, match="cannot be read"):
        read_at(fabric, url, BROKERS[:2])
    produce(kafka, topic, range(10), 2)
    assert read_at(fabric, url, BROKERS) == ([*range(10)], 25)
