"""Kafka, a map, a keyed window and Kafka as one pipeline on a pool of actors: its results are those
of plain Python while the pool grows and shrinks, an actor is killed, a partition is added, and a
revision is applied."""

import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from pathlib import Path

import pytest
from brokers_for_tests import until
from confluent_kafka import Producer
from confluent_kafka.admin import NewPartitions
from kafka_for_tests import WAIT, Kafka

import activebroker as ab
from activebroker.windows import Aggregate, Count, Max, Sum, Tumbling
from ray_deploy import Placement, RayFabric, RayPlace
from ray_deploy.local_cluster import local_nodes

pytestmark = [pytest.mark.ray, pytest.mark.slow, pytest.mark.timeout(620)]
LOW, HIGH = 6, 50  # events a second; an actor takes 25
PATIENCE = 150


def payment(n):
    return {"card": f"card-{n * 7919 % 17}", "at": n, "cents": n % 97}


def pipeline(server, topic, out, revision):
    def scored(each):
        time.sleep(0.04)  # a model, on hardware of its own
        return each | {"score": 2 * each["cents"], "revision": revision}

    def shop(fabric):
        payments = fabric.channel("payments", ab.Json)
        payments.add_source(f"kafka://{server}/{topic}", name="in", group=topic)
        sums = {"n": Count(), "score": Sum("score"), "revision": Max("revision")}
        windows = payments.map(scored, name="scored", stateless=True).derive(
            Aggregate(Tumbling(50), key="card", time="at", **sums), name="windows"
        )
        windows.add_sink(f"kafka://{server}/{out}", key="card", name="out")

    return shop


class Load(threading.Thread):
    def __init__(self, kafka, topic):
        super().__init__(daemon=True)
        self.kafka, self.topic, self.rate, self.count, self.partitions = kafka, topic, LOW, 0, 12

    def run(self):
        due, last, producers = 0.0, time.monotonic(), {}
        while self.rate:
            time.sleep(0.1)
            due, last = due + self.rate * (time.monotonic() - last), time.monotonic()
            if (partitions := self.partitions) not in producers:  # an earlier one knows fewer
                producers[partitions] = Producer(self.kafka.config())
            while self.count < due:
                value, partition = json.dumps(payment(self.count)), self.count % partitions
                producers[partitions].produce(self.topic, value, partition=partition)
                self.count += 1
            assert producers[partitions].flush(WAIT) == 0


def test_a_pipeline_follows_its_load_with_the_results_of_plain_python():
    """In a process of its own: this one may be connected to another Ray cluster."""
    Kafka.check_installed()
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    subprocess.run([sys.executable, __file__], env=environment, check=True, timeout=600)


def play(kafka):
    topic, out, began = kafka.topic(12), kafka.topic(4), time.monotonic()
    nodes = {"node_name": "head", "num_cpus": 0}, {"num_cpus": 3}, {"num_cpus": 3}
    with (
        local_nodes(*nodes) as cluster,
        RayFabric({"hub": Placement(node="head")}, address=cluster.address) as fabric,
    ):

        def wait(true, what):
            until(lambda: time.sleep(1) or true(), what, PATIENCE)
            print(f"{time.monotonic() - began:.0f} s: {what}", flush=True)

        def runs_on(count):
            """Whether so many actors have readers, stages of the map, and shards."""
            status = fabric.status()
            (pool,), rows = status["pools"], status["channels"]
            used = [{*each["places"]} for each in status["connectors"]]
            used += [{e["node"] for row in rows if row["name"] == "scored" for e in row["stages"]}]
            used += [{each["at"] for each in rows if each["shard_of"] == "windows"}]
            return len(pool["actors"]) == count and all(e == {*pool["actors"]} for e in used)

        def has_caught_up():
            return kafka.lag(topic, topic, load.partitions) < 5 * load.rate

        place = RayPlace(actors=(1, 4), idle=10)
        assert not fabric.apply(pipeline(kafka.plain, topic, out, 1), at=place).serial
        (load := Load(kafka, topic)).start()
        wait(lambda: runs_on(1) and kafka.messages(out, 4), "one actor has written results")
        load.rate = HIGH
        wait(lambda: runs_on(4) and has_caught_up(), "four actors have caught up")

        (pool,) = fabric.status()["pools"]
        victim = pool["actors"][1]
        os.kill(next(e["pid"] for e in pool_actors() if victim in e["name"]), signal.SIGKILL)
        wait(lambda: victim not in fabric.status()["pools"][0]["actors"], "an actor is lost")
        kafka.admin.create_partitions([NewPartitions(topic, 13)])[topic].result(WAIT)
        kafka.await_partitions(topic, 13)
        load.partitions = 13
        wait(lambda: runs_on(4) and has_caught_up(), "it is replaced, with a new partition")

        before = load.count
        assert fabric.apply(pipeline(kafka.plain, topic, out, 2)).summary == "1 changed"
        after = load.count
        wait(lambda: runs_on(4) and has_caught_up(), "the revision runs on four actors")
        load.rate = LOW
        wait(lambda: runs_on(1), "the actors are given back")
        load.rate = 0
        load.join()

        sums = defaultdict(list)
        for each in map(payment, range((load.count - 13) // 50 * 50)):
            sums[each["card"], each["at"] // 50 * 50].append(2 * each["cents"])
        wait(lambda: len(kafka.messages(out, 4)) >= len(sums), "all windows are written")
        assert not (fabric.connector("out").gaps() or list(fabric.channel("windows").errors))
    got = [json.loads(each.value()) for each in kafka.messages(out, 4)]
    assert sorted((e["card"], e["start"], e["n"], e["score"]) for e in got) == sorted(
        (*window, len(own), sum(own)) for window, own in sums.items()
    )
    by_card = sorted(got, key=lambda each: each["card"])
    assert by_card == sorted(got, key=lambda each: (each["card"], each["start"]))
    assert all(each["revision"] == 1 for each in got if each["end"] < before - 10 * HIGH)
    assert all(each["revision"] == 2 for each in got if each["start"] > after)


def pool_actors():
    from ray._private.state import actors

    return [
        {"name": e["Name"], "pid": e["Pid"]} for e in actors().values() if e["State"] == "ALIVE"
    ]


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        (server := Kafka(Path(folder))).start()
        try:
            play(server)
        finally:
            server.stop()
