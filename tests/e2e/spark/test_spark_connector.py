"""Spark's own queries read from logs of channels and write to them, over sockets."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from brokers_for_tests import PATIENCE, until
from processes_for_tests import Programs

import activebroker as ab
from activebroker.connector import register
from activebroker.core.errors import AccessDenied
from activebroker.spark import apply

pytestmark = [pytest.mark.spark, pytest.mark.timeout(600)]

KEY = ab.generate_key()


@dataclass(frozen=True)
class Trade:
    n: int


class Hundredth(ab.FIFOFilter):
    def enqueue(self, event: ab.Event) -> None:
        if event.content.n % 100 == 0:
            super().enqueue(event)


class Scene:
    """The channels `in` and `out`, with logs at the broker `disk`, and a query between them."""

    def __init__(self, spark: Any, programs: Programs, folder: Path) -> None:
        self._programs, self._folder = programs, folder
        _, self.address = programs.broker("hub")
        self._disk, _ = programs.broker("disk", self.address)
        self.fabric = ab.connect(self.address, KEY)
        self.input, self.output = (self.fabric.channel(name, Trade) for name in ("in", "out"))
        for each in (self.input, self.output):
            each.log(folder / each.name, at="disk")
        self._supplier = self.input.supplier("A")
        register(spark, self.address, KEY)

    def publish(self, numbers: range) -> None:
        self._supplier.publish_batch(pa.table({"n": numbers}))
        self._supplier.flush(PATIENCE, acknowledged=True)

    def writer(self, frame: Any) -> Any:
        writer = frame.writeStream.format("activebroker")
        return writer.option("checkpointLocation", str(self._folder / "checkpoint"))

    def run(self, frame: Any) -> list[int]:
        """Run a query over what there is; return how many rows came to it, by micro-batch."""
        query = self.writer(frame).trigger(availableNow=True).start("out")
        assert query.awaitTermination(5 * PATIENCE)
        return [each.numInputRows for each in query.recentProgress]

    def forget_last_commit(self) -> None:
        commits = self._folder / "checkpoint" / "commits"
        last = max(int(each.name) for each in commits.glob("[0-9]*"))
        for name in (str(last), f".{last}.crc"):
            (commits / name).unlink()

    def kill_disk(self) -> None:
        self._disk.kill()
        self._disk, _ = self._programs.broker("disk", self.address, replace=True)

    def written(self) -> list[int]:
        with self.output.subscribe(since=0, follow=False, timeout=PATIENCE) as events:
            return [event.content.n for event in events]


@pytest.fixture
def scene(spark: Any, tmp_path: Path) -> Iterator[Scene]:
    with Programs(tmp_path, KEY) as programs:
        scene = Scene(spark, programs, tmp_path)
        with scene.fabric:
            yield scene
            for query in spark.streams.active:
                query.stop()


@pytest.mark.slow
def test_a_query_gets_what_it_wants_and_writes_it_once(
    spark: Any, scene: Scene, pytestconfig: pytest.Config, capsys: pytest.CaptureFixture[str]
) -> None:
    """Also when a micro-batch runs again, with its rows in other partitions."""
    live = scene.output.subscribe(timeout=PATIENCE)
    scene.publish(range(10_000))
    options = {"maxEventsPerTrigger": 6_000, "filter": ab.predicate_of(Hundredth, Trade)}
    frame = apply(spark.readStream.format("activebroker").load("in", **options), Hundredth)
    assert scene.run(frame) == [60, 40]
    for again in range(pytestconfig.getoption("rounds")):
        scene.forget_last_commit()
        assert scene.run(frame.repartition(again % 3 + 1)) == [40]
    scene.forget_last_commit()
    scene.publish(range(10_000, 10_500))
    assert scene.run(frame) == [40, 5]
    assert scene.written() == list(range(0, 10_500, 100))
    scene.output.close()
    assert [event.content.n for event in live] == list(range(0, 10_500, 100))
    frame.explain(extended=True)
    assert KEY not in capsys.readouterr().out
    until(lambda: len(scene.fabric.status()["members"]) == 3, "Spark's processes have left")


@pytest.mark.slow
def test_the_first_micro_batch_runs_again_with_the_same_start(spark: Any, scene: Scene) -> None:
    """`earliest` would start at position 0, and `latest` after the end of the micro-batch."""
    scene.publish(range(10))
    reader = spark.readStream.format("activebroker")
    assert scene.run(reader.load("in", since=4)) == [6]
    scene.forget_last_commit()
    scene.publish(range(10, 12))
    assert scene.run(reader.load("in", since="latest")) == [6, 2]
    assert scene.written() == list(range(4, 12))


@pytest.mark.slow
def test_a_query_outlives_the_broker_of_its_logs(
    spark: Any, scene: Scene, pytestconfig: pytest.Config
) -> None:
    reader = spark.readStream.format("activebroker").option("maxEventsPerTrigger", 30_000)
    query = scene.writer(reader.load("in")).start("out")
    events = scene.output.subscribe(since=0, timeout=5 * PATIENCE)
    rounds = pytestconfig.getoption("rounds") or 1
    for first in range(0, rounds * 50_000, 50_000):
        scene.publish(range(first, first + 50_000))
        assert next(iter(events)).content.n == first
        scene.kill_disk()
        assert sum(1 for _ in islice(events, 49_999)) == 49_999, query.exception()
    query.processAllAvailable()
    assert scene.written() == list(range(rounds * 50_000))


@pytest.mark.slow
def test_a_batch_is_read_and_written(spark: Any, scene: Scene) -> None:
    reader = spark.read.format("activebroker")
    assert reader.load("in").count() == 0
    scene.publish(range(10))
    frame = reader.load("in", since=2, until=7, eventsPerPartition=2, includeHeader=True)
    rows = frame.select("n", "_supplier", "_seq").collect()
    assert rows == [(n, "A", n) for n in range(2, 7)]
    frame.write.format("activebroker").mode("append").save("out")
    assert scene.written() == [2, 3, 4, 5, 6]


@pytest.mark.slow
def test_a_stream_from_a_store_continues_over_a_takeover(
    spark: Any, scene: Scene, tmp_path: Path
) -> None:
    first, _ = scene._programs.broker("first", scene.address)
    stored = scene.fabric.channel("stored", Trade)
    stored.log(f"file://{tmp_path}/stored?shared=true", at="first")
    reader = spark.readStream.format("activebroker").option("filter", "n % 100 = 0")
    with stored.supplier("A") as supplier:
        query = scene.writer(reader.load("stored")).start("out")
        for begin in (0, 1000):
            supplier.publish_batch(pa.table({"n": range(begin, begin + 1000)}))
            supplier.flush(PATIENCE, acknowledged=True)
            query.processAllAvailable()
            first.kill()
    assert scene.written() == list(range(0, 2000, 100))
    assert spark.read.format("activebroker").load("stored", since=1500).count() == 500


@pytest.mark.slow
def test_mistakes_are_told_through_spark(spark: Any, scene: Scene) -> None:
    from pyspark.errors import PySparkException

    with pytest.raises(AccessDenied):
        register(spark, scene.address, ab.generate_key())
    with pytest.raises(PySparkException, match=r"activebroker\.predicate_of"):
        spark.readStream.format("activebroker").option("filter", Hundredth).load("in")
    with pytest.raises(Exception, match="field 'id'"):
        spark.range(3).write.format("activebroker").mode("append").save("out")
    assert scene.written() == []


@pytest.mark.slow
def test_a_query_with_a_token_has_its_roles_and_its_right(spark: Any, scene: Scene) -> None:
    roles = {"subscribe": "in", "publish": "out"}
    register(spark, scene.address, scene.fabric.invite(role=roles, where="n < 3 OR n = 8"))
    scene.publish(range(10))
    assert scene.run(spark.readStream.format("activebroker").load("in")) == [4]
    assert scene.written() == [0, 1, 2, 8]
    with pytest.raises(Exception, match="needs the role subscribe"):
        spark.read.format("activebroker").load("out").collect()


@pytest.mark.slow
def test_a_members_filter_runs_as_spark_jobs_on_its_rows(spark: Any, scene: Scene) -> None:
    class Doubled(ab.FIFOFilter):
        def enqueue(self, event: ab.Event) -> None:
            super().enqueue(event.replace(Trade(2 * event.content.n)))

    token = scene.fabric.invite(role="consumer", channels="in", where="n < 3 OR n = 8")
    with ab.connect(scene.address, token) as member:
        doubled = member.channel("in", Trade).derive(Doubled, at="spark")
        events = doubled.subscribe(timeout=5 * PATIENCE)
        scene.publish(range(10))
        assert [event.content.n for event in islice(events, 4)] == [0, 2, 4, 16]
        (row,) = [each for each in member.status()["channels"] if each["name"] == doubled.name]
        assert [(e["node"], e["engine"]) for e in row["stages"]] == [(member.node, "spark")]
