"""A stored sink of an embedded program writes only if the program's next run adds it again."""

import json
from contextlib import contextmanager
from pathlib import Path

import pytest
from brokers_for_tests import until

import activebroker as ab
from activebroker.core.errors import InvalidOption


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@contextmanager
def run(*numbers):
    with Path("in.jsonl").open("a") as file:
        file.writelines(f'{{"n": {n}}}\n' for n in numbers)
    with ab.Fabric(["atlanta"], data="state") as fabric:
        yield fabric, fabric.channel("rows", ab.Json)


def numbers(path):
    return [json.loads(line)["n"] for line in Path(path).read_text().splitlines()]


def positive(rows):
    return rows.filter(lambda row: row["n"] > 0)


@pytest.mark.parametrize(
    ("step", "discard"),
    [
        pytest.param(positive, False, marks=pytest.mark.slow),  # the fabric's close waits 10 s
        pytest.param(lambda rows: rows, True, marks=pytest.mark.slow),
    ],
)
def test_a_replaced_sink_gets_no_events_of_a_source(step, discard):
    with run(1) as (fabric, rows):
        old = step(rows).add_sink("old.jsonl").name
        rows.add_source("in.jsonl").wait()
    with run(2) as (fabric, rows):
        step(rows).add_sink("new.jsonl")
        source = rows.add_source("in.jsonl")
        until(lambda: numbers("new.jsonl"), "the source has begun")
        with pytest.raises(InvalidOption, match=rf"old\.jsonl.*connector\('{old}'\)\.close"):
            source.wait()
        if discard:
            fabric.connector(old).close(discard=True)
            source.wait()
    with run(3) as (fabric, rows):
        if not discard:
            fabric.connector(old).close()
        step(rows).add_sink("new.jsonl")
        rows.add_source("in.jsonl").wait()
    assert (numbers("old.jsonl"), numbers("new.jsonl")) == ([1], [2, 3])


@pytest.mark.slow
def test_a_supplier_is_refused_until_the_sink_is_added_again():
    with run() as (_, rows):
        rows.add_sink("out.jsonl")
    with run() as (_, rows), rows.supplier() as supplier:
        with pytest.raises(InvalidOption, match=r"out\.jsonl"):
            supplier.publish({"n": 1})
        with pytest.raises(InvalidOption, match=r"out\.jsonl"):
            supplier.publish_batch([{"n": 2}])
        rows.add_sink("out.jsonl")
        supplier.publish({"n": 3})
    assert numbers("out.jsonl") == [3]


@pytest.mark.slow
def test_a_sink_that_is_added_after_its_source_gets_all_events():
    for n in (1, 2):
        with run(n) as (_, rows):
            source = rows.add_source("in.jsonl")
            rows.add_sink("out.jsonl")
            source.wait()
    assert numbers("out.jsonl") == [1, 2]


@pytest.mark.slow
def test_sinks_of_brokers_and_of_pipelines_continue():
    def copy(fabric):
        fabric.channel("rows", ab.Json).add_sink("pipeline.jsonl")

    with run() as (fabric, rows):
        rows.add_sink("broker.jsonl", at="atlanta")
        fabric.apply(copy)
    with run() as (_, rows), rows.supplier() as supplier:
        supplier.publish({"n": 1})
        supplier.flush(acknowledged=True)
    assert numbers("broker.jsonl") == numbers("pipeline.jsonl") == [1]


@pytest.mark.slow
def test_a_sink_of_dead_letters_waits_for_its_program():
    for n in (1, 2, 3):
        with run(n) as (_, rows):
            failing = rows.filter(lambda row: row["missing"])
            failing.add_sink("out.jsonl")
            if n != 2:
                failing.errors.add_sink("letters.jsonl")
            rows.add_source("in.jsonl").wait()
        assert len(Path("letters.jsonl").read_text().splitlines()) == {1: 1, 2: 1, 3: 3}[n]
