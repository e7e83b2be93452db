"""How many tasks a backfill takes. The session's workers are forks, so many of them are cheap."""

import os
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import closing
from itertools import islice
from pathlib import Path

import pytest
from brokers_for_tests import until
from killable_for_tests import NAMES, Cluster
from sql_session_for_tests import unreliable_spark

import activebroker as ab
from activebroker.fabric.broker import spark_brokers

HUB = NAMES[0]


@pytest.mark.spark
@pytest.mark.slow
@pytest.mark.timeout(420)
def test_a_backfill_takes_the_free_slots_whatever_its_key_groups_are(tmp_path):
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    subprocess.run([sys.executable, __file__, tmp_path], env=environment, check=True, timeout=400)


def tasks_of_a_backfill(fabric, orders, name: str) -> int:
    copy = orders.map(lambda order: order, since=0, backfill="spark", at=[HUB], groups=2, name=name)
    tasks = sum("-spark-" in node for node in fabric.status()["nodes"])
    with copy.subscribe(timeout=120) as events:
        assert [event.content["id"] for event in islice(events, 10)] == [*range(10)]
        fabric.await_backfills(120)
    return tasks


def play(context, fabric, folder: Path) -> None:
    orders = fabric.channel("orders", ab.Json)
    orders.log(folder / "orders", at=HUB)
    with orders.supplier() as supplier:
        supplier.publish_batch([{"id": number} for number in range(10)])
        supplier.flush(acknowledged=True)
    assert tasks_of_a_backfill(fabric, orders, "idle") == 17

    def hold(_):
        while not (folder / "done").exists():
            time.sleep(0.5)

    other = threading.Thread(target=context.range(15, numSlices=15).foreach, args=[hold])
    other.start()
    markers = Path(context.getConf().get("spark.executorEnv.RUNNING_TASKS"))
    until(lambda: len([*markers.glob("*.pid")]) == 15, "another job holds 15 slots")
    spark_brokers.SPARK_BROKER_START_TIMEOUT = 15
    assert tasks_of_a_backfill(fabric, orders, "busy") == 2
    (folder / "done").touch()
    other.join()


if __name__ == "__main__":
    home = Path(sys.argv[1])
    size = {"master": "local[34]", "task.cpus": 2, "executor.cores": 34, "default.parallelism": 200}
    with (
        unreliable_spark(True, Counter(), **size, **{"cores.max": 34}) as spark,
        closing(Cluster(home, data=False, replicated=False, workers=False)) as cluster,
    ):
        cluster.start(HUB, joins=False)
        with ab.connect(cluster.address.partition(",")[0], cluster.key) as connected:
            play(spark.sparkContext, connected, home)
