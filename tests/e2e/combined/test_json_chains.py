"""Generated chains over irregular JSON give the results and dead letters of plain Python.

`--rounds 1 --seed N` draws chain N again, and a failure prints its code.
"""

import json
import random
import time
import zlib
from contextlib import closing, suppress
from dataclasses import asdict, replace
from itertools import count, zip_longest
from threading import Thread

import psutil
import pyarrow as pa
import pytest
from brokers_for_tests import PATIENCE, until
from json_lines_for_tests import Lines
from json_oracle_for_tests import TABLES, Letter, Row, outcome, parsed
from json_steps_for_tests import OPAQUE, Author, Function, Window
from killable_for_tests import NAMES, Cluster

import activebroker as ab
from activebroker import windows
from activebroker.events import JSON, Batch
from activebroker.matching import Chunk, select
from activebroker.matching.interest import interest_of
from activebroker.node.effects import RunStage
from activebroker.simulation.model.rows import records_of
from activebroker.testing.harness import Harness
from activebroker.testing.script import STAGE, Script

SIZES = (5, 150, 400, 400, 600, 900)  # of the pieces in which the input file grows
CHANGES = ("subscribe", "branch", "move", "rewrite", "upgrade")
HUB, *PLACES = NAMES
VANDAL = Function("map", ("row['user'].clear()", "row['n'] = row['card'] = 0", "return row"))


class Reader(Thread):
    """Collects a channel's events. It is owed those of the lines from `since` on."""

    def __init__(self, channel, since=0):
        super().__init__(daemon=True)
        self.since, self.rows, self._events = since, [], channel.subscribe()
        self.start()

    def run(self):
        for event in self._events:
            if isinstance(content := event.content, dict):
                self.rows.append(Row(event.seq, json.dumps(content)))
                content.clear()  # no other reader may notice
            else:
                self.rows.append(Row(None, json.dumps(asdict(content))))

    def check(self, expected, what):
        self.join(PATIENCE)
        assert not self.is_alive(), f"{what} has not ended"
        owed = sum(row.seq is None or row.seq >= self.since for row in expected)
        assert_same(self.rows, expected[max(0, len(expected) - max(owed, len(self.rows))) :], what)


class Chain:
    def __init__(self, seed, fabric, folder, cluster=None):
        self.fabric, self.folder, self.cluster = fabric, folder, cluster
        self.draw = draw = random.Random(seed)
        self.steps, self.input, self.lines = Author(draw).chain(), Lines(draw), []
        self.versions = [{0: step} for step in self.steps]  # by the first line that each gets
        self.files, self.branches = count(), []
        self.tables = {
            name: fabric.table(rows, key="id", type=ab.Json)
            for name, rows in TABLES.items()
            if any(name in str(step) for step in self.steps)
        }
        self.places = [PLACES[draw.random() < 0.1] for _ in self.steps]
        self.root, self.channels = fabric.channel("lines", ab.Json), []
        for index, (step, at) in enumerate(zip(self.steps, self.places, strict=True)):
            parent = self.channels[-1] if index else self.root
            self.channels.append(
                parent.derive(self.built(step), at=at, name=f"step{index}", keep=True)
            )
        self.readers = [(len(self.steps) - 1, Reader(self.channels[-1]))]
        # An inexact condition does not run, and so cannot fail, on events that nobody wants.
        for index, step in enumerate(self.steps[:-1]):
            if getattr(step, "kind", "") == "derive" and not self.channels[index].extraction.exact:
                self.subscribe(index)
        self.sink = self.channels[-1].add_sink(folder / "out.jsonl", at=PLACES[0], shared=True)
        (folder / "in.jsonl").touch()
        options = {
            "at": draw.choice((HUB, PLACES[0])),
            "shared": True,
            "keep": True,
            "paused": True,
        }
        self.source = self.root.add_source(folder / "in.jsonl", **options)

    def built(self, step):
        return built(step, self.folder / f"step{next(self.files)}.py", self.tables)

    def play(self, changes):
        self.feed()
        for change in changes:
            self.source.wait(PATIENCE)
            index = self.draw.randrange(len(self.steps) - 1)
            print(f"# {change} at step {index}, after {len(self.lines)} lines")
            self.feed()
            time.sleep(self.draw.choice((0, 0.02, 0.1)))  # where in the traffic the change falls
            getattr(self, change)(index)
        self.source.wait(PATIENCE)
        self.feed()
        self.source.wait(PATIENCE)
        self.root.close()
        self.sink.wait(PATIENCE)
        self.check()

    def feed(self):
        self.lines += (lines := self.input.take(self.draw.choice(SIZES)))
        with (self.folder / "in.jsonl").open("a", encoding="utf-8") as file:
            file.write("\n".join(lines) + "\n")
        self.source.resume()

    # The changes of a step

    def subscribe(self, index):
        self.readers.append((index, Reader(self.channels[index], len(self.lines))))

    def branch(self, index):
        """A second step in the same place changes its input."""
        branch = self.channels[index].derive(self.built(VANDAL), at=self.places[index])
        self.branches.append((index, Reader(branch, len(self.lines))))

    def move(self, index):
        to = PLACES[self.place(index) == PLACES[0]]
        self.channels[index].move(to=to, timeout=PATIENCE)
        self.places[index] = to

    def rewrite(self, index):
        """An upgrade that changes no result may take effect at any event."""
        self.install(index, self.steps[index].rewritten())

    def upgrade(self, index):
        """The new version reads a field that the chain may not have needed, and drops events."""
        if not isinstance(step := self.steps[index], Function):
            return self.rewrite(index)
        self.source.wait(PATIENCE)
        guard = "if row.get('note') == 'tea' or row.get('n') == 1:", "    return None"
        self.install(index, replace(step, body=(*guard, *step.body)))
        self.versions[index][len(self.lines)] = self.steps[index]

    def kill(self, index):
        """The hub, which has the only copy of the directory, is spared."""
        victim = PLACES[self.place(index) == PLACES[1]]
        self.cluster.kill(victim)
        self.cluster.start(victim)

    def kill_workers(self, index):
        for template in psutil.Process(self.cluster.pid(self.place(index))).children():
            for worker in template.children():
                with suppress(psutil.NoSuchProcess):
                    worker.kill()

    def install(self, index, step):
        if getattr(step, "kind", "") == "derive" and OPAQUE in str(step):  # it becomes inexact
            self.subscribe(index)
        self.steps[index] = step
        self.fabric.channel(f"step{index}").upgrade(self.built(step), timeout=PATIENCE)

    def place(self, index):
        def stages():
            channels = self.fabric.status(timeout=PATIENCE)["channels"]
            return next(own["stages"] for own in channels if own["name"] == f"step{index}")

        return until(stages, f"step {index} runs")[0]["node"]

    # The checks

    def check(self):
        rows = parsed(self.lines)
        for index, versions in enumerate(self.versions):
            inputs, rows, letters = rows, [], []
            for first, end in zip_longest(versions, list(versions)[1:], fillvalue=len(self.lines)):
                results, failed = outcome(
                    versions[first], [r for r in inputs if first <= r.seq < end]
                )
                rows += results
                letters += failed
            print(f"# step {index}: {len(rows)} results and {len(letters)} dead letters")
            self.check_letters(index, letters)
            for reader in (reader for at, reader in self.readers if at == index):
                reader.check(rows, f"a subscription to step {index}")
            for reader in (reader for at, reader in self.branches if at == index):
                reader.check(outcome(VANDAL, rows)[0], f"a branch of step {index}")
            assert not self.channels[index].gaps()
        self.check_file([row.text for row in rows])

    def check_letters(self, index, expected):
        found = [
            Letter(
                letter.seq,
                letter.error.partition(":")[0],
                letter.event and json.dumps(letter.event.content),
            )
            for letter in self.channels[index].errors
        ]
        if isinstance(self.steps[index], Window):
            # It gets only some fields, finds late events first, and also reports unfit results.
            found = sorted(letter[:2] for letter in found if letter.text)
            expected = sorted(letter[:2] for letter in expected)
        assert_same_letters(found, expected, index)

    def check_file(self, expected):
        path = self.folder / "out.jsonl"
        found = [json.dumps(json.loads(line)) for line in path.read_bytes().splitlines()]
        if isinstance(self.steps[-1], Window):  # a sink's rules for a typed float, here a mean
            finite = (text for text in expected if "Infinity" not in text)
            expected = [text.replace(": NaN", ": null") for text in finite]
        assert_same(found, expected, "the sink's file")


def built(step, path, tables):
    print(step)
    path.write_text(f"{step}\n", "utf-8")
    names = {"__name__": path.stem, "zlib": zlib, "w": windows, "KeyedFilter": ab.KeyedFilter}
    names |= tables
    exec(compile(str(step), path, "exec"), names)
    wrapper = {"map": ab.Map, "flat_map": ab.FlatMap}.get(getattr(step, "kind", ""))
    return wrapper(names["step"], output=ab.Json) if wrapper else names["step"]


def assert_same_letters(found, expected, index):
    """Letters are ordered by sequence number, which the items of one flat map's event share."""
    what = f"the dead letters of step {index}"
    assert_same(sorted(found, key=repr), sorted(expected, key=repr), what)
    assert_same([seq for seq, *_ in found], [seq for seq, *_ in expected], f"the order of {what}")


def assert_same(found, expected, what):
    for number, (got, due) in enumerate(zip_longest(found, expected)):
        if got != due:
            counts = f"{len(found)} items for {len(expected)}"
            pytest.fail(f"{what}: {counts}; number {number} is\n{got}, not\n{due}")


def pytest_generate_tests(metafunc):
    first, rounds = map(metafunc.config.getoption, ("seed", "rounds"))
    name, seeds = metafunc.function.__name__, rounds or 3
    seeds = max(1, seeds // 10) if "brokers" in name else seeds * (5 if "batch" in name else 1)
    metafunc.parametrize("seed", range(first, first + seeds))


def run_step(filter, batches):
    """Select and run batches as a broker does, and leave the output as the step has made it."""
    script = Script(filter, [], ab.Json, end=False)
    interest = interest_of(script.envelope)
    chunks = [select(Chunk(batch, upto=(0, len(batch))), interest) for batch in batches]
    work = RunStage(STAGE, tuple(chunk.batch for chunk in chunks if chunk), pins=script.pins)
    with closing(Harness(script)) as harness:
        (done,) = harness._stage._executor.carry_out(work)
    return done.result


@pytest.mark.slow
def test_a_batch_that_passes_from_step_to_step_equals_plain_python(seed, tmp_path):
    """Without a fabric, many more expressions can be tried."""
    draw = random.Random(f"batch {seed}")
    rows = parsed(lines := Lines(draw).take(400))
    seqs = pa.array([row.seq for row in rows])
    columns = [seqs, seqs, *JSON.codec.columns([lines[row.seq].encode() for row in rows])]
    batches = [Batch("file", JSON, pa.RecordBatch.from_arrays(columns, schema=JSON.batch_schema))]
    tables = {name: ab.load_table(own, key="id", type=ab.Json) for name, own in TABLES.items()}
    outputs = []
    for index, step in enumerate(s for s in Author(draw).chain() if not isinstance(s, Window)):
        result = run_step(built(step, tmp_path / f"step{index}.py", tables), batches)
        batches, (rows, letters) = result.batches, outcome(step, rows)
        print(f"# {len(result.failures)} failures, such as {result.failures[:1]}")
        outputs.append((index, result, rows, letters))
    for index, result, rows, letters in outputs:  # only now, since reading a batch fills its caches
        events = [event for batch in result.batches for event in batch.events()]
        assert_same([Row(e.seq, json.dumps(e.content)) for e in events], rows, f"step {index}")
        texts = [json.dumps(row) for batch in result.batches for row in records_of(batch)]
        assert_same(texts, [row.text for row in rows], f"the text of step {index}")
        failed = [(failure.seq, failure.error.partition(":")[0]) for failure in result.failures]
        assert_same_letters(failed, [letter[:2] for letter in letters], index)


@pytest.mark.slow
def test_a_chain_in_one_process_equals_plain_python(seed, tmp_path):
    draw = random.Random(f"changes {seed}")
    with ab.Fabric(NAMES, data=draw.choice((None, tmp_path / "data"))) as fabric:
        Chain(seed, fabric, tmp_path).play(draw.sample(CHANGES, 2))


@pytest.mark.slow
def test_a_chain_in_the_workers_of_killed_brokers_equals_plain_python(seed, tmp_path):
    draw = random.Random(f"kills {seed}")
    changes = ["kill", "kill_workers", *draw.sample(CHANGES, 2)]
    draw.shuffle(changes)
    with closing(Cluster(tmp_path, data=True, replicated=False, workers=True)) as cluster:
        cluster.found()
        with ab.connect(cluster.address, cluster.key) as fabric:
            Chain(f"brokers {seed}", fabric, tmp_path, cluster).play(changes)
