"""Batches grow where each subscriber wants little of them, within bounds of time and memory."""

from dataclasses import dataclass, make_dataclass
from itertools import count
from types import SimpleNamespace

import pyarrow as pa
import pytest

from activebroker.core.errors import DeadlineExceeded
from activebroker.core.limits import FLOW_CREDIT_BYTES, MAX_PUBLISH_BUFFER_BYTES
from activebroker.events import Batch, EventType
from activebroker.node.flows.outlet import Outlet
from activebroker.runtime import PublishBuffer
from activebroker.runtime.publish import buffer as publishing
from activebroker.runtime.publish import supplies
from activebroker.runtime.publish.batch_size import GROWN_BYTES, LONGEST, PART_BYTES, rows_wanted
from activebroker.runtime.publish.buffer import BATCH_BYTES, BATCH_ROWS


@dataclass(frozen=True)
class Tick:
    number: int


TICK = EventType.of(Tick)


def sizes(
    parts: int, share: float, fixed: float, each: float, width: int = 32, busy: float = 1
) -> list[int]:
    """The rows of batches in a flood, if a part takes `fixed` seconds of CPU time, and a row
    `each`, on a machine so `busy` that all takes that many times as long."""
    found, wanted = [], 0
    for _ in range(30):
        found.append(rows := max(1000, wanted))
        batch = Batch("A", TICK, None, rows, rows * width)
        used = parts * fixed + rows * each
        wanted = rows_wanted(wanted, batch, parts, int(rows * share), busy * used, used)
    return found


@pytest.mark.parametrize("fixed", [20e-6, 100e-6, 150e-6])
def test_for_thousands_they_grow_as_far_as_there_is_room(fixed: float) -> None:
    assert sizes(10_000, 1e-4, fixed, 0.3e-6)[-1] == GROWN_BYTES // 32


def test_on_a_slow_machine_they_grow_all_the_same() -> None:
    assert sizes(10_000, 1e-4, 200e-6, 0.3e-6)[-1] >= MAX_PUBLISH_BUFFER_BYTES // 32


@pytest.mark.parametrize("busy", [2, 5, 10])
def test_on_a_busy_machine_they_grow_as_far_as_time_allows(busy: float) -> None:
    rows = sizes(1000, 1e-3, 150e-6, 0.5e-6, busy=busy)[-1]
    assert LONGEST / 2 < rows * 0.5e-6 * busy <= LONGEST


@pytest.mark.parametrize("parts", [100, 500])
def test_their_bytes_go_with_the_number_of_subscribers(parts: int) -> None:
    assert max(sizes(parts, 1 / parts, 50e-6, 1e-8)) == parts * PART_BYTES // 32


@pytest.mark.parametrize("parts", [1, 10_000])
def test_nobody_gets_more_than_a_usual_batch(parts: int) -> None:
    assert max(sizes(parts, 1, 0, 1e-9)) == BATCH_ROWS
    assert max(sizes(parts, 0.5, 0, 1e-9, width=1024)) == 2 * BATCH_BYTES // 1024


@pytest.mark.parametrize(("parts", "share"), [(0, 0), (1, 0.01)])
def test_for_a_few_they_stay_within_the_credit_of_one(parts: int, share: float) -> None:
    assert max(sizes(parts, share, 50e-6, 1e-8)) == FLOW_CREDIT_BYTES // 32


@pytest.mark.parametrize("fixed", [0, 50e-6, 150e-6])
@pytest.mark.parametrize("each", [1e-5, 1e-4, 1e-3])
def test_dear_predicates_do_not_hold_the_node_for_long(fixed: float, each: float) -> None:
    assert max(sizes(10_000, 1e-4, fixed, each)) <= round(3 * LONGEST / each)


def test_only_a_slow_batch_makes_them_smaller_again() -> None:
    small = Batch("A", TICK, None, 1000, 32_000)
    assert rows_wanted(100_000, small, 1000, 1, 0.1, 0.1) == 100_000
    assert rows_wanted(100_000, small, 1000, 1, 5.0, 5.0) < 1000


@pytest.fixture
def buffer(monkeypatch: pytest.MonkeyPatch) -> PublishBuffer:
    """Its usual batch has 10 rows, and it knows their size."""
    for name, value in {"BATCH_ROWS": 10, "BATCH_BYTES": 240, "ROOM_ROWS": 40}.items():
        monkeypatch.setattr(publishing, name, value)
    made = PublishBuffer("ticks", "A", TICK)
    made.put(Tick(0), 0)
    made.take()
    return made


@pytest.mark.parametrize(("wanted", "lengths"), [(0, [10] * 4), (5, [10] * 4), (50, [50] * 2)])
@pytest.mark.parametrize("tables", [False, True])
def test_a_buffer_has_room_for_two_of_them(
    buffer: PublishBuffer, tables: bool, wanted: int, lengths: list[int]
) -> None:
    buffer.want(wanted)
    with pytest.raises(DeadlineExceeded):
        for n in range(1, 1000):
            if tables:  # whose schemas differ in what they say of nulls
                buffer.put_table(
                    pa.record_batch({"number": [n]}, TICK.schema if n % 2 else None), 0
                )
            else:
                buffer.put(Tick(n), 0)
    batches = list(iter(buffer.take, None))
    assert list(map(len, batches)) == lengths
    came = [(event.seq, event.content) for batch in batches for event in batch.events()]
    assert came == [(n, Tick(n)) for n in range(1, sum(lengths) + 1)]


@pytest.mark.slow
def test_a_buffer_has_room_for_one_that_is_larger_than_its_usual_room(
    buffer: PublishBuffer,
) -> None:
    rows = 2 * MAX_PUBLISH_BUFFER_BYTES // 24
    table = pa.record_batch({"number": range(rows // 1000)})
    buffer.want(rows // 1000 * 1000)
    for _ in range(1000):
        buffer.put_table(table, 0)
    with pytest.raises(DeadlineExceeded):
        buffer.put_table(table, 0)


@pytest.mark.parametrize("ready", [True, False])
def test_they_are_as_usual_once_the_outlet_has_to_wait(
    buffer: PublishBuffer, ready: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supplies, "rows_wanted", lambda *_: 500)
    taking, outlet = supplies.Supplies(), Outlet(1, "ticks", "A", lambda *_: None)
    taking.buffers[1] = buffer
    buffer.put(Tick(1), 0)
    for _ in taking.take(1, outlet):
        outlet.awaited = {} if ready else {"a subscriber": None}
    assert buffer.wanted == (500 if ready else 0)


@pytest.mark.parametrize(("seconds", "batches"), [(0.0, 4), (0.6 * LONGEST, 2)])
def test_all_else_has_a_turn_however_much_waits(
    buffer: PublishBuffer, seconds: float, batches: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = SimpleNamespace(monotonic=count(step=seconds).__next__, thread_time=float)
    monkeypatch.setattr(supplies, "time", clock)
    taking = supplies.Supplies()
    taking.buffers[1] = buffer
    for n in range(40):
        buffer.put(Tick(n), 0)
    assert len(list(taking.take(1, Outlet(1, "ticks", "A", lambda *_: None)))) == batches
    assert list(taking.filled) == ([] if buffer.empty else [1])


def test_rows_that_become_wider_do_not_make_a_batch_larger() -> None:
    buffer = PublishBuffer("blobs", "A", EventType.of(make_dataclass("Blob", [("data", bytes)])))
    buffer.put_table(pa.record_batch({"data": [b""]}), 0)
    buffer.take()
    buffer.want(BATCH_ROWS)
    for _ in range(30):
        buffer.put_table(pa.record_batch({"data": [bytes(100_000)]}), 0)
    assert max(batch.nbytes for batch in iter(buffer.take, None)) <= BATCH_BYTES
