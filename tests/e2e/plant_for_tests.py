"""Three durable brokers, an office and two pumps, each on a host of its own, and their programs."""

import json
import os
import subprocess
import sys
import time
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path

import pytest
from brokers_for_tests import until
from processes_for_tests import Programs

import activebroker as ab
from benchmarks.lib.namespaces import SUBNET, NamespacesUnavailable, network

BROKERS, PUMPS = ("atlanta", "dallas", "houston"), ("pump-1", "pump-2")
SPARE_ADDRESS = f"{SUBNET}.99"
PATIENCE = 120

# Each program appends what it does to a file, as lines of JSON that begin with the time.
NOTE = """
import itertools, threading, time
def note(*values):
    with open(sys.argv[1], "a") as file:
        file.write(json.dumps([time.monotonic(), *values]) + "\\n")
"""

OFFICE = """
from activebroker.windows import Aggregate, Count as Number, Sum, Tumbling

def plant(fabric):
    hot = fabric.channel("readings", ab.Json).filter(lambda e: e["celsius"] > 20, name="hot")
    doubled = hot.map(lambda e: e | {"celsius": 2 * e["celsius"]}, name="doubled")
    sums = Aggregate(Tumbling(10), key="pump", time="n", count=Number(), total=Sum("celsius"))
    doubled.derive(sums, name="sums")
    fabric.channel("sales", Trade).derive(Count, name="counted", at="dallas")

def sell():
    till = fabric.channel("sales").supplier("till")
    for n in itertools.count():
        till.publish(Trade("IBM", float(n)))
        till.flush(120, acknowledged=True)
        note("acknowledged", n)
        time.sleep(0.2)

fabric = ab.connect(sys.argv[2], name="office")
fabric.apply(plant, at=ab.Auto())
gaps = {"on_gap": lambda gap: note("gap", str(gap))}
fabric.channel("sums").subscribe(lambda e: note("sum", *(e.content[name] for name in
    ("pump", "start", "count", "total"))), **gaps)
fabric.channel("counted").subscribe(lambda e: note("sale", *vars(e.content).values()), **gaps)
threading.Thread(target=sell, daemon=True).start()
say(fabric.invite("pumps", role=["publish", "run"], channels="readings"))
sys.stdin.read()
"""

PUMP = """
from activebroker.device import Device

_, _, name, token, ca, *urls = sys.argv
with Device(urls, token, name=name, spool=f"{sys.argv[1]}.db", ca=ca, run_filters=True) as device:
    readings = device.supplier("readings")
    say("open")
    sys.stdin.readline()
    for n in itertools.count():
        readings.publish({"pump": name, "n": n, "celsius": n * 37 % 100})
        if n % 10 == 9:
            readings.flush(120, acknowledged=True)
            note("acknowledged", n)
        time.sleep(0.1)
"""


class Plant:
    def __init__(self, hosts, programs, folder):
        self.hosts, self.brokers = hosts, {}
        self._programs, self._folder = programs, folder
        self._join = ",".join(f"tcp://{hosts[each].address}:7400" for each in BROKERS)
        self._command = str(Path(sys.executable).with_name("activebroker"))
        names = ",".join(f"IP:{e}" for e in (*(hosts[e].address for e in BROKERS), SPARE_ADDRESS))
        words = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1"
        words += f" -subj /CN=plant -addext subjectAltName={names} -keyout key.pem -out cert.pem"
        subprocess.run(words.split(), cwd=folder, check=True, capture_output=True)

    def start(self):
        for name in BROKERS:
            self.start_broker(name)
        for each in self.brokers.values():
            each.line(PATIENCE)
        token = self._run("office", OFFICE, self._join).line(PATIENCE)
        urls = [f"https://{self.hosts[each].address}:7480" for each in BROKERS]
        ca = str(self._folder / "cert.pem")
        pumps = [self._run(name, PUMP, name, token, ca, *urls) for name in PUMPS]
        for each in pumps:
            each.line(PATIENCE)
        until(lambda: len(self._status("devices")) == len(PUMPS), "both pumps are open", PATIENCE)
        for each in pumps:
            each.tell()

    def start_broker(self, name):
        host, folder = self.hosts[name], self._folder
        words = ["broker", f"--name={name}", f"--listen=tcp://{host.address}:7400"]
        words += [f"--join={self._join}", f"--data={folder / name}", f"--http={host.address}:7480"]
        words += [f"--http-certificate={folder}/cert.pem", f"--http-private-key={folder}/key.pem"]
        command = host.command(self._command, *words)
        self.brokers[name] = self._programs._start(*command, log=folder / f"{name}.log")

    def leader(self):
        logs = ((name, (self._folder / f"{name}.log").read_text()) for name in BROKERS)
        lines = ((line, name) for name, text in logs for line in text.splitlines())
        return max(each for each in lines if "answers for the directory" in each[0])[1]

    def deafen(self, *pairs):
        """Let the first host of each pair hear nothing from the second, and all others all."""
        for name, host in self.hosts.items():
            host.drop(*(f"ip saddr {self.hosts[b].address}" for a, b in pairs if a == name))

    def findings(self):
        """What `activebroker status` finds, on a host that reaches all brokers."""
        return self._status("findings")

    def notes(self, program, kind):
        path = self._folder / f"{program}.jsonl"
        lines = map(json.loads, path.read_text().split("\n")[:-1] if path.exists() else ())
        return [(time, *values) for time, its, *values in lines if its == kind]

    def await_progress(self, since):
        """Wait until all results and acknowledgements come again. Returns the longest pause of
        each kind since a time."""
        kinds = [("office", e) for e in ("sum", "sale", "acknowledged")]
        kinds += [(each, "acknowledged") for each in PUMPS]
        now = time.monotonic()

        def times(kind, after):
            return [at for at, *_ in self.notes(*kind) if at > after]

        until(lambda: all(len(times(e, now)) > 2 for e in kinds), "all work continues", PATIENCE)
        series = {" ".join(kind): [since, *times(kind, since)] for kind in kinds}
        return {
            kind: round(max(b - a for a, b in pairwise(each)), 1) for kind, each in series.items()
        }

    def _status(self, part):
        join = ",".join(f"tcp://{self.hosts[each].address}:7400" for each in BROKERS)
        words = self.hosts["operator"].command(self._command, "status", join, "--json")
        _, printed, _ = self._programs._start(*words).finish()
        return json.loads(printed)[part] if printed else []

    def _run(self, name, text, *arguments):
        command = self.hosts[name].command(sys.executable)
        notes = str(self._folder / f"{name}.jsonl")
        return self._programs.run(NOTE + text, notes, *arguments, command=command)


@contextmanager
def running(folder):
    links = dict.fromkeys((*BROKERS, *PUMPS, "office", "operator"), 100)
    try:
        with network(links) as hosts, Programs(folder, ab.generate_key()) as programs:
            (plant := Plant(hosts, programs, folder)).deafen()
            plant.start()
            yield plant
    except NamespacesUnavailable as missing:
        if os.environ.get("CI") == "true":
            raise
        pytest.skip(str(missing))
