"""A program whose Spark tasks fail midway. It notes each fault as a file in `faults/`."""

import json
import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import psutil
from pyspark import TaskContext

from activebroker import spark
from activebroker.io.bulk import resumption
from activebroker.spark.connectors import direct_output, output, staged_output
from activebroker.windows import Aggregate, Count, IntervalJoin, Sum, Tumbling

FOLDER, DRIVER, ROWS = Path.cwd(), os.getpid(), 2000


@dataclass(frozen=True)
class Sale:
    id: int
    card: int
    at: int


def is_first(fault):
    try:
        (FOLDER / "faults" / fault).touch(exist_ok=False)
    except FileExistsError:
        return False
    return True


def crash(task):
    if is_first(f"crash-{task.stageId()}"):
        os._exit(1)


def twin(task, work, parts):
    """Spark speculates only on another host, so a thread is the twin. It starts midway."""
    is_first(f"twin-{task.stageId()}")
    parts, twins, has_begun = list(parts), [], threading.Event()

    def second():
        yield from parts[:5]
        has_begun.set()
        yield from parts[5:]

    def first():
        yield from parts[:3]
        twins.append(pool.submit(work, second()))
        has_begun.wait(3)  # the lock of a file keeps the twin out
        yield from parts[3:]

    with ThreadPoolExecutor() as pool:
        work(first())
        return twins[0].result()


def kill_executor(task):
    """The executor of this task, which the program has started."""
    if is_first("kill"):
        parents = psutil.Process().parents()
        assert DRIVER in [each.pid for each in parents]
        next(e for e in parents if "ExecutorBackend" in str(e.cmdline())).send_signal(
            signal.SIGKILL
        )
        os._exit(1)


def inject(fault):
    """Into the first task that writes each sink, when it has written some batches."""

    def midway(parts):
        for number, rows in enumerate(parts):
            if number == 3 and not (task := TaskContext.get()).partitionId():
                fault(task)
            yield rows

    def attempt(work, parts):
        resumption.COMMIT_ROWS = 100
        return twin(TaskContext.get(), work, parts) if fault is twin else work(midway(parts))

    def in_tasks(df, work):
        return output.in_tasks(df, lambda parts: attempt(work, parts))

    direct_output.in_tasks = staged_output.in_tasks = in_tasks


def copied(fault, *urls):
    def pipeline(fabric):
        sales = fabric.channel("sales", Sale)
        for number, url in enumerate(urls):
            sales.add_sink(url, name=f"out{number}")

    inject(globals()[fault])
    df = spark.session().range(0, ROWS, 1, 2).selectExpr("id", "id % 20 AS card", "id AS at")
    return spark.run(pipeline, {"sales": df}, sinks=True)


def crashing(sale: Sale) -> Sale:
    if sale.id == 900:
        crash(TaskContext.get())
    return sale


def natively():
    def pipeline(fabric):
        fabric.channel("sales", Sale).map(crashing, stateless=True).add_sink("native.parquet/")

    df = spark.session().range(0, ROWS, 1, 2).selectExpr("id", "id % 20 AS card", "id AS at")
    return spark.run(pipeline, {"sales": df}, sinks=True)


def joined():
    def paid(pair) -> Sale:
        return Sale(pair.left.id, pair.left.card, pair.right.at)

    def pipeline(fabric):
        parents = {name: fabric.channel(name, Sale) for name in ("orders", "payments")}
        for name, channel in parents.items():
            channel.add_source(f"{name}.parquet")
        join = IntervalJoin(key="id", time="at", between=(0, 60))
        sales = fabric.derive([*parents.values()], join).map(paid)
        sales.add_sink("paid/", roll_bytes=1, partition_by="card")
        totals = Aggregate(Tumbling(500), key="card", time="at", n=Count(), ids=Sum("id"))
        sales.derive(totals).add_sink("totals.parquet/")

    inject(kill_executor)
    return spark.run(pipeline, sinks=True)


if __name__ == "__main__":
    (FOLDER / "faults").mkdir()
    for name, *arguments in json.loads(sys.argv[1]):
        frames = globals()[name](*arguments)
        assert not frames.lost, frames.lost
        print(*frames.written.values())
