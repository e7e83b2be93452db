"""A program that waits for its own subscription, which it does not read; and its many suppliers."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
import time
from dataclasses import dataclass

import pyarrow as pa
import pytest

import activebroker as ab
from activebroker import aio
from activebroker.core.errors import DeadlineExceeded
from activebroker.fabric.session import membership
from activebroker.fabric.session import stall_detection as stalls
from activebroker.runtime import Runtime
from activebroker.runtime.publish import buffer as publishing

ROWS = 2000
REMEDY = "own subscription to channel .* is not read. Read it in another thread"
PATIENCE = 60.0


@dataclass(frozen=True)
class Blob:
    text: str


MANY = pa.table({"text": ["x" * 10_000] * ROWS})  # five times the credit of a flow


@pytest.fixture(autouse=True)
def soon(monkeypatch):
    monkeypatch.setattr(stalls, "UNREAD_SUBSCRIPTION_TIMEOUT", 0.05)
    monkeypatch.setattr(publishing, "LOOK", 0.02)


@pytest.fixture
def blobs():
    with ab.Fabric(["a"]) as fabric:
        yield fabric.channel("blobs", Blob)


def count(events):
    return sum(map(len, events.batches()))


def warned(caplog):
    return [each for each in caplog.messages if "is not read" in each]


def wait_for_warning(caplog):
    end = time.monotonic() + PATIENCE
    while not warned(caplog) and time.monotonic() < end:
        time.sleep(0.005)


@pytest.mark.slow(sample=3, ci=True)
@pytest.mark.parametrize("at", [None, "supplier", "a"])
def test_a_channel_closes_before_its_events_are_read(blobs, at):
    mine = blobs if at is None else blobs.derive(lambda blob: blob.text != "", at=at)
    with mine.subscribe(timeout=PATIENCE) as events, blobs.supplier() as supplier:
        supplier.publish_batch(MANY)
        blobs.close()
        assert [seq for batch in events.batches() for seq in batch.seqs] == list(range(ROWS))


def test_a_thread_that_starts_late_gets_all_after_one_warning(blobs, caplog):
    counts = []
    with blobs.subscribe(timeout=PATIENCE) as events, blobs.supplier() as supplier:
        late = threading.Thread(
            target=lambda: (wait_for_warning(caplog), time.sleep(0.1), counts.append(count(events)))
        )
        late.start()
        supplier.publish_batch(MANY)
        supplier.flush()
        blobs.close()
        late.join(PATIENCE)
    assert counts == [ROWS] and len(warned(caplog)) == 1


def test_a_task_that_starts_late_gets_all_after_one_warning(caplog):
    async def read(events):
        await asyncio.to_thread(wait_for_warning, caplog)
        return sum([len(batch) async for batch in events.batches()])

    async def program():
        async with aio.open(ab.Fabric) as fabric:
            blobs = await fabric.channel("blobs", Blob)
            reading = asyncio.create_task(read(await blobs.subscribe()))
            supplier = await blobs.supplier()
            for _ in range(3):
                await supplier.publish_batch(MANY)
            await blobs.close()
            return await reading

    assert asyncio.run(program()) == 3 * ROWS and len(warned(caplog)) == 1


def test_a_timeout_names_the_subscription_and_loses_nothing(blobs):
    with blobs.subscribe(timeout=PATIENCE) as events, blobs.supplier() as supplier:
        supplier.publish_batch(MANY)
        with pytest.raises(DeadlineExceeded, match=REMEDY):
            supplier.flush(1.0)
        blobs.close()
        assert count(events) == ROWS


@pytest.mark.slow
def test_a_slow_reader_gets_no_warning(blobs, caplog, monkeypatch):
    monkeypatch.setattr(stalls, "UNREAD_SUBSCRIPTION_TIMEOUT", 1.0)
    with blobs.subscribe(timeout=PATIENCE) as events, blobs.supplier() as supplier:
        supplier.publish_batch(MANY)
        flushing = threading.Thread(target=lambda: (supplier.flush(), blobs.close()))
        flushing.start()
        for _ in zip(range(40), events, strict=False):  # less than gives credit back
            time.sleep(0.05)
        assert count(events) == ROWS - 40
        flushing.join(PATIENCE)
    assert not warned(caplog)


ALONE = """
import sys, pyarrow as pa, activebroker as ab
many = pa.table({"text": ["x" * 10_000] * 2000})
with ab.Fabric(["a"]) as fabric:
    blobs = fabric.channel("blobs", many.schema)
    events = blobs.derive(lambda blob: blob.text != "", at=sys.argv[1]).subscribe()
    supplier = blobs.supplier()
    try:
        exec(sys.argv[2])
    except ab.errors.DeadlineExceeded as error:
        print(error.cause, error.details["channel"], sep=",")
    blobs.close()
    print(sum(map(len, events.batches())) == supplier.published)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("at", "call"),
    [
        ("supplier", "while True: supplier.publish({'text': 'x' * 1000}, timeout=1000)"),
        ("a", "supplier.publish_batch(many); supplier.flush(1000)"),
        ("consumer", "supplier.publish_batch(many); supplier.close()"),
        ("a", "while supplier.publish_batch(many[:50]): supplier.flush(1000, acknowledged=True)"),
    ],
)
def test_a_program_with_one_thread_gets_an_error(at, call):
    command = [sys.executable, "-c", ALONE, at, call]
    said = subprocess.check_output(command, text=True, timeout=PATIENCE)
    assert said.splitlines() == ["unread_subscription,blobs.<lambda>", "True"]


def test_closing_takes_as_long_as_the_directory_answers(monkeypatch):
    request, answered = Runtime.request, []

    def distant(runtime, body, patience):
        time.sleep(0.02)
        if patience < 0.02:
            raise DeadlineExceeded("The answer is still on its way.")
        result = request(runtime, body, patience)
        answered.append(type(body).__name__)
        return result

    fabric = ab.Fabric()
    for number in range(15):
        channel = fabric.channel(f"c{number}", object)
        channel.subscribe()
        channel.supplier().publish(number)
    monkeypatch.setattr(membership, "CLOSE_TIMEOUT", 1.25)  # a fifth of it is for closing suppliers
    monkeypatch.setattr(Runtime, "request", distant)
    fabric.close()
    assert answered.count("Unsubscribe") == answered.count("CloseSupplier") == 15
