"""Stores an absent device and its answer to a filter (`first`), or continues with them."""

import os
import re
import subprocess
import sys
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import activebroker as ab
from activebroker.windows import Aggregate, Count, Tumbling

KEY = "a" * 40


@dataclass(frozen=True)
class Reading:
    n: int


def rows(fabric, kind, *columns):
    channels = fabric.status()["channels"]
    return [[row[name] for name in columns] for each in channels for row in each[kind]]


def until(condition):
    end = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.05)


def first(fabric, readings):
    spool = ab.Spool("spool", keep_seconds=3600)
    with ab.connect(fabric.address, KEY, name="device", spool=spool) as device:
        pump = device.channel("readings", Reading).supplier("pump", offers="n >= 0")
        pump.publish_batch([Reading(n) for n in range(3)])
        pump.flush(acknowledged=True)
        tens = Aggregate(Tumbling(10), time="n", size=Count())
        since = datetime(2000, 1, 1, tzinfo=UTC)
        readings.derive(tens, since=since, at="hub", name="tens", keep=True).start_replay()
        until(lambda: rows(fabric, "answers", "state") == [["answered"]])


def second(fabric, readings):
    results = fabric.channel("tens").subscribe(timeout=30)
    assert rows(fabric, "devices", "supplier", "offers") == [["pump", "n >= 0"]]
    assert rows(fabric, "answers", "supplier", "state") == [["pump", "answered"]]
    readings.supplier("valve").publish_batch([Reading(5), Reading(15)])
    until(lambda: "'waits_for': 'pump'" in str(fabric.status()))
    readings.forget_device("pump")
    assert next(iter(results)).content.size == 4
    print("continued")


program = Path(sys.executable).with_name("activebroker")
command = "broker --name hub --listen tcp://127.0.0.1:* --data data"
os.environ["ACTIVEBROKER_KEY"] = KEY
with subprocess.Popen([program, *command.split()], stdout=subprocess.PIPE, text=True) as hub:
    try:
        address = next(filter(None, map(re.compile(r"tcp://[\d.]+:\d+").search, hub.stdout)))[0]
        with ab.connect(address, KEY, name="operator") as fabric:
            half = first if sys.argv[1] == "first" else second
            half(fabric, fabric.channel("readings", Reading))
    finally:
        hub.terminate()
