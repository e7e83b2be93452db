"""Events over real routers: CERI's three experiments, and the cost of a hop.

    uv run --group bench python benchmarks/routers.py [--rounds 3] [--json FILE]

Two zones have two brokers each. The supplier is in one zone and the consumers in the other, so that
with the routing "zones" an event passes three or four brokers. Each figure stands beside "direct"
on the same machine. For the cost of a hop, one broker passes events on: as a router, and as a relay
after `offload`.
"""

from __future__ import annotations

import argparse
import json
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import median
from typing import Any

import pyarrow as pa
from processes import PATIENCE, Worker, broker, workers
from report import FIGURES, plotting, verdict
from rich.console import Console
from rich.progress import track
from rich.table import Table

import activebroker as ab

BATCH = 500_000  # bytes
# What CERI varies, from 1 on, and the share of the first rate that the paper has left at the end.
# Its total over the consumers is flat once the router is saturated.
EXPERIMENTS = {
    "KB": ((100, 500), 1 / 27),
    "consumers": ((50, 100), None),
    "types": ((500, 1000), 1.0),
}


@dataclass(frozen=True)
class Load:
    body: bytes


@dataclass(frozen=True)
class Task:
    size: int = 1000  # bytes of an event
    types: int = 1  # channels, over which the events are spread
    consumers: int = 1  # members of the fabric, all in one process
    total: int = 200_000_000  # bytes, to all consumers together
    routing: str = "direct"
    offload: bool = False

    @property
    def rows(self) -> int:
        """Of a batch."""
        return max(1, min(BATCH, self.total // self.consumers // self.types) // self.size)

    @property
    def batches(self) -> int:
        """Of each channel."""
        return max(1, self.total // (self.consumers * self.types * self.rows * self.size))


def consume(pipe: Connection, address: str, key: str) -> None:
    while (task := pipe.recv()) is not None:
        with ExitStack() as stack:
            fabrics = [
                stack.enter_context(ab.connect(address, key, zone="west"))
                for _ in range(task.consumers)
            ]
            channels = [each.channel(f"type {n}") for each in fabrics for n in range(task.types)]
            streams = [each.subscribe(timeout=PATIENCE).batches() for each in channels]
            pipe.send("ready")
            missing = [0] * len(streams)
            for _ in range(task.batches):
                for n, stream in enumerate(streams):
                    missing[n] += task.rows
                    while missing[n] > 0:
                        missing[n] -= len(next(stream))
            pipe.send(not any(missing))
            pipe.recv()


def run(task: Task, fabric: ab.Fabric, sink: Worker) -> dict[str, float]:
    began = time.perf_counter()
    channels = [fabric.channel(f"type {n}", Load, routing=task.routing) for n in range(task.types)]
    suppliers = [each.supplier() for each in channels]
    sink.tell(task)
    sink.hear(10 * PATIENCE)
    if task.offload:
        suppliers[0].offload(to="east 0")
    fabric.channel("after all changes", object).close()
    relays = sum(len(each["relays"]) for each in fabric.status()["channels"])
    batch, ready = pa.table({"body": [bytes(task.size)] * task.rows}), time.perf_counter()
    for _ in range(task.batches):
        for supplier in suppliers:
            supplier.publish_batch(batch)
    if not sink.hear():
        raise SystemExit(f"the counts are wrong: {task}")
    seconds = time.perf_counter() - ready
    for each in (*channels, *suppliers):
        each.close()
    sink.tell("done")
    events = task.batches * task.rows * task.types * task.consumers
    return {
        "events/s": events / seconds,
        "relays": relays / task.types,
        "set up in s": ready - began,
    }


@contextmanager
def fabric_of(zones: Sequence[str], each: int) -> Iterator[Callable[[Task], dict[str, float]]]:
    key, address = ab.generate_key(), None
    with workers() as start:
        for zone, n in ((zone, n) for zone in zones for n in range(each)):
            own = start(f"{zone} {n}", broker, key, f"{zone} {n}", address, zone).hear()
            address = address or own
        sink = start("consumers", consume, address, key)
        with ab.connect(str(address), key, zone="east") as fabric:
            yield lambda task: run(task, fabric, sink)


def compared(
    pairs: dict[str, tuple[Task, Task]], measure: Callable[[Task], dict[str, float]], rounds: int
) -> list[dict[str, Any]]:
    """Each routed task by turns with the one that it is compared with; medians."""
    rows = []
    for name, (routed, other) in track(pairs.items(), "measuring", transient=True):
        runs = [(measure(routed), measure(other)) for _ in range(1 if routed.types > 1 else rounds)]
        row = {figure: median(ours[figure] for ours, _ in runs) for figure in runs[0][0]}
        ratio = median(theirs["events/s"] / ours["events/s"] for ours, theirs in runs)
        megabytes = row["events/s"] * routed.size / 1e6
        rows.append({"what": name, **row, "MB/s": megabytes, "times slower": ratio})
    return rows


def plot(path: Path, rates: dict[str, float]) -> None:
    with plotting(path) as axes:
        for what, (counts, papers) in EXPERIMENTS.items() if axes else ():
            shares = [rates[f"{count:,} {what}"] / rates["1 KB"] for count in counts]
            (line,) = axes.loglog([1, *counts], [1, *shares], "o-", label=what)
            if papers is not None:
                label = f"{what}, in the paper"
                axes.loglog([1, counts[-1]], [1, papers], ":", color=line.get_color(), label=label)
            axes.set(xlabel="KB, consumers or types", ylabel="events/s, in those with one")
            axes.legend(fontsize="small")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--json", type=Path, help="write the figures to this file")
    parser.add_argument("--plot", type=Path, default=FIGURES / "ceri-brokers.svg")
    options = parser.parse_args()
    tasks = {
        **{f"{n} KB": Task(size=n * 1000) for n in (1, *EXPERIMENTS["KB"][0])},
        **{f"{n} consumers": Task(consumers=n) for n in EXPERIMENTS["consumers"][0]},
        **{f"{n:,} types": Task(types=n) for n in EXPERIMENTS["types"][0]},
    }
    with fabric_of(["east", "west"], 2) as measure:
        pairs = {name: (replace(task, routing="zones"), task) for name, task in tasks.items()}
        rows = compared(pairs, measure, options.rounds)
    with fabric_of(["east"], 1) as measure:
        hop = Task(routing="hierarchical"), Task(offload=True)
        rows += compared({"a router, beside a relay": hop}, measure, 5 * options.rounds)
    table = Table(*rows[0], title="Routed by zones, beside direct")
    for row in rows:
        table.add_row(*(each if isinstance(each, str) else f"{each:,.2f}" for each in row.values()))
    Console().print(table)
    verdict(
        "a hop over a router, in hops over a relay", rows[-1]["times slower"], 1.2, at_most=True
    )
    if options.json:
        options.json.write_text(json.dumps(rows, indent=2))
    plot(options.plot, {row["what"]: row["events/s"] for row in rows})


if __name__ == "__main__":
    main()
