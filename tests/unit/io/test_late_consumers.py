"""Each consumer that a program adds for its source gets all records, or is refused."""

import asyncio
import json
import time

import pytest
from brokers_for_tests import until

import activebroker as ab
from activebroker import aio
from activebroker.core.errors import InvalidOption
from activebroker.directory.connectors import joint_start, late_consumers
from activebroker.io.driver import start_gate
from activebroker.io.driver.start_gate import StartGate
from activebroker.windows import Aggregate, Count, Tumbling

COUNT = 100
PAUSE = 0.3  # in which a source that does not wait would read its file


@pytest.fixture
def file(tmp_path):
    (path := tmp_path / "orders.jsonl").write_text("".join(f'{{"n": {n}}}\n' for n in range(COUNT)))
    return path


@pytest.fixture
def orders(tmp_path):
    with ab.Fabric(["atlanta"]) as fabric:
        yield fabric.channel("orders", ab.Json)


@pytest.fixture
def patient(monkeypatch):
    """Only the program's wait starts a source, however slow this machine is."""
    for module in start_gate, late_consumers, joint_start:
        monkeypatch.setattr(module, "SOURCE_SETTLE_TIMEOUT", 30.0)


@pytest.fixture
def hasty(monkeypatch):
    for module in start_gate, late_consumers, joint_start:
        monkeypatch.setattr(module, "SOURCE_SETTLE_TIMEOUT", 0.05)


def column(path, name="n"):
    return [json.loads(line)[name] for line in path.read_text().splitlines()]


@pytest.mark.parametrize("at", [None, "atlanta"])
def test_consumers_after_the_source_get_all_records(orders, file, tmp_path, patient, at):
    source = orders.add_source(file, at=at)
    counts = orders.derive(Aggregate(Tumbling(50), time="n", count=Count()))
    time.sleep(PAUSE)
    sinks = [counts.add_sink(tmp_path / "counts.jsonl")]
    time.sleep(PAUSE)
    sinks.append(orders.filter(lambda order: order["n"] < 3).add_sink(tmp_path / "small.jsonl"))
    source.wait(20)
    orders.close()
    for sink in sinks:
        sink.wait(20)
    assert column(tmp_path / "counts.jsonl", "count") == [50, 50]
    assert column(tmp_path / "small.jsonl") == [0, 1, 2]


@pytest.mark.fast
def test_the_first_read_of_a_subscription_starts_the_source(orders, file, patient):
    orders.add_source(file)
    first = orders.subscribe(timeout=10)
    time.sleep(PAUSE)
    second = orders.subscribe(timeout=10)
    assert [next(iter(each)).content["n"] for each in (first, second)] == [0, 0]


def test_with_asyncio(file, patient):
    async def main():
        async with aio.open(ab.Fabric) as fabric:
            orders = await fabric.channel("orders", ab.Json)
            await orders.add_source(file)
            first = await orders.subscribe(timeout=10)
            await asyncio.sleep(PAUSE)
            second = await orders.subscribe(timeout=10)
            return [(await anext(aiter(each))).content["n"] for each in (first, second)]

    assert asyncio.run(main()) == [0, 0]


def test_a_source_begins_by_itself_once_no_consumer_comes(orders, file, tmp_path, hasty):
    source = orders.add_source(file)
    orders.add_sink(tmp_path / "all.jsonl")
    until(lambda: source.status()["read"] == COUNT, "it has read")


LATE = {
    "sink": lambda orders, folder: orders.map(dict).add_sink(folder / "late.jsonl"),
    "log": lambda orders, folder: orders.log(folder / "log", at="atlanta"),
    "table": lambda orders, folder: orders.table(key="n"),
}


@pytest.mark.parametrize("follow", [False, True])
@pytest.mark.parametrize("kind", LATE)
def test_what_comes_after_the_first_records_is_refused(orders, file, tmp_path, hasty, kind, follow):
    if not follow:  # a sink may join an endless source that was added last
        orders.add_sink(tmp_path / "all.jsonl")
    source = orders.add_source(file, follow=follow)
    orders.add_sink(tmp_path / "all.jsonl")
    state = "running" if follow else "finished"
    until(lambda: (now := source.status())["read"] and now["state"] == state, "it has read")
    with pytest.raises(InvalidOption, match=f"A new {kind} .* would miss records"):
        LATE[kind](orders, tmp_path)
    assert not (tmp_path / "late.jsonl").exists()
    orders.add_sink(tmp_path / "all.jsonl")  # which is only found again
    source.resume()
    LATE[kind](orders, tmp_path)


def counts_below(rows):
    return rows.map(dict).derive(Aggregate(Tumbling(10), time="n", count=Count()))


@pytest.fixture
def copies(file):
    return [file.copy(file.with_stem(name)) for name in "abc"]


@pytest.mark.parametrize("at", [None, "atlanta"])
def test_sources_above_a_window_begin_together(orders, copies, patient, at):
    counts = counts_below(orders)
    results, sources = counts.subscribe(timeout=20), []
    for each in copies:
        sources.append(orders.add_source(each, at=at))
        time.sleep(PAUSE)
    for each in sources:
        each.wait(20)
    orders.close()
    assert [each.content.count for each in results] == [30] * 10 and not counts.errors


def test_each_further_source_lets_the_earlier_ones_wait_longer(orders, copies, tmp_path):
    counts_below(orders).add_sink(out := tmp_path / "counts.jsonl")
    for each in copies:
        orders.add_source(each)
        time.sleep(0.6 * joint_start.SOURCE_SETTLE_TIMEOUT)
    until(lambda: out.exists() and len(column(out, "count")) >= 9, "they begin by themselves")
    assert column(out, "count")[:9] == [30] * 9


def test_the_sources_of_a_pipeline_begin_together(copies, tmp_path):
    def pipeline(fabric):
        rows = fabric.channel("rows", ab.Json)
        counts = rows.derive(Aggregate(Tumbling(10), time="n", count=Count()), name="counts")
        counts.add_sink(out, name="out")
        for each in copies:
            rows.add_source(each, name=each.stem)

    out = tmp_path / "counts.jsonl"
    with ab.Fabric(["atlanta"]) as fabric:
        fabric.apply(pipeline)
        until(lambda: out.exists() and len(column(out, "count")) >= 9, "the windows are written")
    assert column(out, "count")[:9] == [30] * 9


def test_a_trickle_of_subscribers_does_not_keep_a_source_from_beginning():
    now = 0
    gate = StartGate(settles=True, now=lambda: now)
    gate.note_demand(is_wanted=False)
    while now < 100:
        gate.note_demand(is_wanted=True)
        if gate.begin():
            break
        now += 1
    assert now == 30
