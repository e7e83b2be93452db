"""Logs in an embedded fabric: what is kept, from where it is read, and what is refused."""

import asyncio
import time
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from gaps_for_tests import expects_gaps

import activebroker as ab
from activebroker import aio
from activebroker.core.errors import (
    DeadlineExceeded,
    EventRefused,
    InvalidFilter,
    InvalidName,
    InvalidSubscription,
    MoveFailed,
    NameTaken,
    PayloadRefused,
    UnknownField,
    UnknownPlace,
)
from activebroker.fabric.session.membership import Membership
from activebroker.protocol.specs import LogInfo
from activebroker.runtime import PublishBuffer

PATIENCE = 30.0


@dataclass(frozen=True)
class Trade:
    n: int


class Doubled(ab.FIFOFilter):
    def enqueue(self, event: ab.Event) -> None:
        super().enqueue(event)
        super().enqueue(event)


@pytest.fixture
def fabric() -> Iterator[ab.Fabric]:
    with ab.Fabric(brokers=["disk", "other"]) as fabric:
        yield fabric


@pytest.fixture
def trades(fabric: ab.Fabric, tmp_path: Path) -> ab.Channel:
    channel = fabric.channel("trades", Trade)
    channel.log(tmp_path / "trades", at="disk")
    return channel


def publish(channel: ab.Channel, *numbers: int, supplier: str = "A", **more: Any) -> None:
    with channel.supplier(supplier) as source:
        for number in numbers:
            source.publish(Trade(number))
        source.flush(PATIENCE, acknowledged=True)


def past(channel: ab.Channel, since: Any = 0, **more: Any) -> list[int]:
    events = channel.subscribe(since=since, follow=False, timeout=PATIENCE, **more)
    return [event.content.n for event in events]


def test_what_was_acknowledged_is_there_from_any_place_on(trades: ab.Channel) -> None:
    publish(trades, 0, 1, 2)
    now = datetime.now(UTC)
    publish(trades, 3, 4, supplier="B")
    assert trades.positions() == range(5)
    assert past(trades) == [0, 1, 2, 3, 4]
    assert past(trades, 3) == past(trades, now) == past(trades, now.astimezone()) == [3, 4]
    assert past(trades, datetime.now()) == past(trades, 5) == []
    assert past(trades, {"A": 2}) == [2, 3, 4]
    assert past(trades, {"A": 1, "B": 1}) == [1, 2, 4]
    assert [e.content.n for e in trades.subscribe(since=1, until=3, timeout=PATIENCE)] == [1, 2]


def test_the_past_and_the_present_join(trades: ab.Channel) -> None:
    with trades.supplier("A") as source:
        source.publish(Trade(0))
        source.flush(acknowledged=True)
        events = iter(trades.subscribe(since=0, timeout=PATIENCE))
        assert next(events).content == Trade(0)
        source.publish(Trade(1))
        assert next(events).content == Trade(1)


def test_a_log_is_continued_in_another_fabric(tmp_path: Path) -> None:
    """The same supplier's stream begins anew there, and is another one."""
    for run in range(3):
        with ab.Fabric(brokers=["disk"]) as fabric:
            channel = fabric.channel("trades", Trade)
            log = channel.log(tmp_path / "trades", at="disk")
            publish(channel, 10 * run, 10 * run + 1)
            assert past(log) == [n for each in range(run + 1) for n in (10 * each, 10 * each + 1)]


def test_the_log_of_what_a_filter_makes(fabric: ab.Fabric, tmp_path: Path) -> None:
    channel = fabric.channel("trades", Trade)
    doubled = channel.derive(Doubled, at="other")
    doubled.log(tmp_path / "doubled", at="disk")
    publish(channel, 1, 2)
    end = time.monotonic() + PATIENCE
    while len(doubled.positions()) < 4:
        assert time.monotonic() < end
        time.sleep(0.01)
    assert past(doubled) == [1, 1, 2, 2]
    with pytest.raises(InvalidSubscription, match="give since as a time"):
        doubled.subscribe(since={"A": 1})


def test_a_filter_may_take_from_a_log(trades: ab.Channel, fabric: ab.Fabric) -> None:
    doubled = fabric.channel("trades.log", Trade).derive(Doubled, at="other")
    events = doubled.subscribe(timeout=PATIENCE)
    publish(trades, 1)
    assert [next(iter(events)).content.n for _ in range(2)] == [1, 1]


def once(channel: ab.Channel, number: int, *rows: int) -> int:
    return channel.publish_once([Trade(n) for n in rows], supplier="sink", number=number)


def test_the_highest_number_of_a_batch_passes_logs_and_filters(trades: ab.Channel) -> None:
    odd = trades.derive(lambda trade: sorted([trade.n % 2]) == [1], at="other", keep=True)
    with odd.subscribe(timeout=PATIENCE) as events:
        assert [once(trades, (1 << 30) - 2, 1, 2, 3) for _ in "12"] == [3, 0]
        trades.close()
        assert [each.content.n for each in events] == [1, 3]


@expects_gaps("overtaken")  # batch 4 comes after batch 5
def test_a_batch_that_is_published_again_comes_once(trades: ab.Channel) -> None:
    """Also to consumers beside the log, and whatever rows it has the second time."""
    live = trades.subscribe(timeout=PATIENCE)
    assert [once(trades, 0, *rows) for rows in ([1, 2], [2, 1], [7, 8, 9])] == [2, 0, 0]
    assert [once(trades, 1), once(trades, 5, 3), once(trades, 4, 6)] == [0, 1, 0]
    assert past(trades) == [1, 2, 3]
    trades.close()
    assert [(e.content.n, e.seq) for e in live] == [(1, 1 << 32), (2, 2**32 + 1), (3, 6 << 32)]


def test_the_log_drops_a_batch_that_was_still_on_its_way_when_it_was_asked(
    trades: ab.Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    once(trades, 0, 1, 2)
    with monkeypatch.context() as patch:
        patch.setattr(Membership, "find_log", lambda *_: patch.undo() or LogInfo(0, 0))
        once(trades, 0, 2, 1)
    once(trades, 1, 3)
    assert past(trades) == [1, 2, 3]


def test_an_attempt_that_published_nothing_does_not_count(
    trades: ab.Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):
        patch.setattr(PublishBuffer, "put_batches", lambda *_: 1 / 0)
        once(trades, 0, 1, 2)
    assert once(trades, 0, 1, 2) == 2
    assert past(trades) == [1, 2]


@pytest.mark.parametrize("at", ["supplier", "other"])
def test_the_log_of_a_filter_has_all_batches_that_were_published_once(
    trades: ab.Channel, tmp_path: Path, at: str
) -> None:
    """A filter counts its events from the begin of each stream, and a log goes by these counts."""
    log = trades.derive(Doubled, at=at).log(tmp_path / "doubled", at="disk")
    for number in (0, 1, 1, 2):
        once(trades, number, number)
    events = log.subscribe(since=0, until=6, timeout=PATIENCE)
    assert [event.content.n for event in events] == [0, 0, 1, 1, 2, 2]


def test_the_name_of_an_ordinary_supplier_is_refused_for_numbered_batches(
    trades: ab.Channel,
) -> None:
    """The log would take them for older than what it has, and drop them."""
    publish(trades, 1, supplier="sink")
    with pytest.raises(NameTaken, match="choose another name"):
        once(trades, 0, 2)


def test_a_large_batch_comes_into_a_log_in_one_piece(trades: ab.Channel) -> None:
    trades.publish_once(pa.table({"n": range(400_000)}), supplier="sink", number=0)
    batches = trades.subscribe(since=0, follow=False, timeout=PATIENCE).batches()
    assert [len(batch) for batch in batches] == [400_000]


def test_a_consumer_of_a_log_says_which_events_it_wants(trades: ab.Channel) -> None:
    publish(trades, *range(6))
    assert past(trades, where="n > 3 OR n = 1") == [1, 4, 5]
    assert past(trades, where=ab.predicate_of(lambda trade: trade.n % 3 == 0, Trade)) == [0, 3]


def test_an_untyped_channel_has_a_log(fabric: ab.Fabric, tmp_path: Path) -> None:
    channel = fabric.channel("objects", object)
    channel.log(tmp_path / "objects", at="disk")
    with channel.supplier("A") as source:
        source.publish({"a": 1})
        source.flush(PATIENCE, acknowledged=True)
    events = channel.subscribe(since=0, follow=False, timeout=PATIENCE)
    assert [event.content for event in events] == [{"a": 1}]


def test_a_subscription_that_ends_with_the_past_leaves_nothing(
    trades: ab.Channel, fabric: ab.Fabric
) -> None:
    publish(trades, 1)
    with trades.subscribe(since=0, follow=False, timeout=PATIENCE) as events:
        assert len(list(events)) == 1
    (log,) = [each for each in fabric.status()["channels"] if each["name"] == "trades.log"]
    assert log["consumers"] == 0


def test_flush_waits_for_the_acknowledgement_no_longer_than_it_is_told(
    fabric: ab.Fabric, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from activebroker.log import Log

    channel = fabric.channel("trades", Trade)
    channel.log(tmp_path / "trades", at="disk")
    commit = Log.commit
    monkeypatch.setattr(Log, "commit", lambda log: time.sleep(0.5) or commit(log))
    with channel.supplier("A") as source:
        source.publish(Trade(1))
        with pytest.raises(DeadlineExceeded, match="acknowledged within"):
            source.flush(0.1, acknowledged=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("do", "error", "text"),
    [
        (lambda c, p: c.log(p / "x", at="supplier"), UnknownPlace, "is none: name one"),
        (lambda c, p: c.log(p / "x", at="dsk"), UnknownPlace, "Did you mean 'disk'"),
        (lambda c, p: c.log(p / "x", at="other"), NameTaken, "exists already"),
        (lambda c, p: c.log(p / "trades", at="disk", name="b"), PayloadRefused, "is open"),
        (lambda c, p: c.log("/proc/x", at="disk", name="b"), PayloadRefused, "could not be opened"),
        (lambda c, p: c.log(p, at="disk", segment_bytes=1), InvalidFilter, "4,096 bytes"),
        (lambda c, p: c.log(p, at="disk", keep_seconds=0), InvalidFilter, "positive"),
        (lambda c, p: c.subscribe(since="yesterday"), InvalidSubscription, "a datetime"),
        (lambda c, p: c.subscribe(since=True), InvalidSubscription, "got True"),
        (lambda c, p: c.subscribe(since=-1), InvalidSubscription, "got -1"),
        (lambda c, p: c.subscribe(since={"A": "1"}), InvalidSubscription, "sequence"),
        (lambda c, p: c.subscribe(until=3), InvalidSubscription, "give since"),
        (lambda c, p: c.subscribe(follow=False), InvalidSubscription, "give since"),
        (lambda c, p: c.subscribe(until=1), InvalidSubscription, "give since, too"),
        (lambda c, p: c.subscribe(since=0, until="3"), InvalidSubscription, "got '3'"),
        (lambda c, p: c.subscribe(since=0, where=Doubled), InvalidSubscription, "predicate_of"),
        (lambda c, p: c.subscribe(since=0, where="nn > 1"), UnknownField, "Did you mean 'n'"),
        (lambda c, p: once(c, -1, 1), InvalidName, "got -1"),
        (lambda c, p: once(c, (1 << 30) - 1, 1), InvalidName, "from 0 to 1,073,741,822"),
        (lambda c, p: once(c, 0, "one"), EventRefused, "field 'n'"),
    ],
)
def test_what_cannot_be_is_refused_with_what_to_do(
    trades: ab.Channel, tmp_path: Path, do: Any, error: type[Exception], text: str
) -> None:
    with pytest.raises(error, match=text):
        do(trades, tmp_path)


def test_a_channel_without_a_log_says_how_to_get_one(fabric: ab.Fabric) -> None:
    channel = fabric.channel("unlogged", Trade)
    with pytest.raises(InvalidSubscription, match=r"channel.log\(path, at=broker\)"):
        channel.subscribe(since=0)
    with pytest.raises(InvalidSubscription, match=r"channel.log\(path, at=broker\)"):
        channel.positions()


def test_a_log_is_found_again_and_stays(
    trades: ab.Channel, fabric: ab.Fabric, tmp_path: Path
) -> None:
    log = trades.log(tmp_path / "trades", at="disk")
    assert log.name == "trades.log"
    with pytest.raises(MoveFailed, match="it stays at 'disk'"):
        log.move("other")
    log.close()
    assert trades.log(tmp_path / "trades", at="disk").positions() == range(0)


def test_events_of_another_type_are_refused(tmp_path: Path, fabric: ab.Fabric) -> None:
    @dataclass(frozen=True)
    class Other:
        text: str

    fabric.channel("trades", Trade).log(tmp_path / "log", at="disk").close()
    with pytest.raises(PayloadRefused, match="Trade"):
        fabric.channel("others", Other).log(tmp_path / "log", at="disk")


def test_logs_for_asyncio(tmp_path: Path) -> None:
    """Also there, a wait for what comes next may be cancelled, and loses nothing."""

    async def take() -> list[int]:
        async with aio.open(ab.Fabric, brokers=["disk"]) as fabric:
            channel = await fabric.channel("trades", Trade)
            await channel.log(tmp_path / "t", at="disk")
            got: list[int] = []
            async with channel.supplier("A") as source, channel.subscribe(since=0) as events:
                for n in range(5):
                    with pytest.raises(TimeoutError):
                        await asyncio.wait_for(anext(events), 0.01)
                    await source.publish(Trade(n))
                    got.append((await asyncio.wait_for(anext(events), PATIENCE)).content.n)
                await source.flush(PATIENCE, acknowledged=True)
            async with channel.subscribe(since=1, follow=False) as events:
                assert [event.content.n async for event in events] == got[1:]
            return got

    assert asyncio.run(take()) == [0, 1, 2, 3, 4]
