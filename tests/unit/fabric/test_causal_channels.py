"""Channels with causal order, as users meet them."""

import asyncio
from dataclasses import dataclass, make_dataclass
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

import activebroker as ab
from activebroker import aio
from activebroker.core import errors
from activebroker.directory.topology.channels import Root
from activebroker.directory.topology.names import check_place
from activebroker.events import ANY, describe
from activebroker.shipping.system_envelopes import pack_sequencer

pytestmark = pytest.mark.fast

PATIENCE = 60.0


@dataclass(frozen=True)
class Message:
    number: int


class Both(ab.FIFOFilter):
    output = object

    def enqueue(self, event: ab.Event) -> None:
        super().enqueue(event.replace((event.channel, event.content.number)))


class Keyed(ab.KeyedFilter):
    key = "number"

    def enqueue(self, event: ab.Event) -> None:
        super().enqueue(event)


@pytest.fixture
def chat(fabric: ab.Fabric) -> ab.Channel:
    return fabric.channel("chat", Message, order="causal")


def talk(chat: ab.Channel, first: int = 0) -> list[int]:
    """Two suppliers take turns, each when the other was heard. Returns the numbers."""
    with (
        chat.subscribe(timeout=PATIENCE) as ear,
        chat.supplier("Ada") as ada,
        chat.supplier("Bob") as bob,
    ):
        numbers = [first]
        for supplier, count in zip([ada, bob] * 3, (1, 40, 2, 1, 20, 3), strict=True):
            supplier.publish_batch([Message(numbers[-1] + 1 + n) for n in range(count)])
            numbers += [each.content.number for each in islice(ear, count)]
    return numbers[1:]


def numbers_of(events: Any) -> list[int]:
    return [each.content.number for each in events]


def test_all_ways_to_take_events_have_the_order(fabric: ab.Fabric, chat: ab.Channel) -> None:
    called: list[ab.Event] = []
    calling = chat.subscribe(called.append)
    plain, batches, few = chat.subscribe(), chat.subscribe(), chat.subscribe(where="number > 30")
    odd = chat.derive(lambda message: message.number % 2 == 1, at="dallas").subscribe()
    keyed = chat.derive(Keyed, at="consumer").subscribe()
    each = chat.derive_each({"all": lambda message: True}, at="atlanta").subscribe()
    said = talk(chat)
    chat.move(to="dallas")
    said += talk(chat, said[-1])
    chat.close()
    calling.join(PATIENCE)
    assert said == list(range(1, 135))
    assert numbers_of(plain) == numbers_of(called) == numbers_of(keyed) == said
    assert [n for one in batches.batches() for n in one.columns["number"].to_pylist()] == said
    assert numbers_of(few) == said[30:] and numbers_of(odd) == said[::2]
    assert [event.content.content.number for event in each] == said


def test_what_is_acknowledged_has_its_place(chat: ab.Channel) -> None:
    with chat.subscribe() as events:
        suppliers = [chat.supplier(), chat.supplier()]
        for number in range(20):
            suppliers[number % 2].publish(Message(number))
            suppliers[number % 2].flush(acknowledged=True)
        chat.close()
        assert numbers_of(events) == list(range(20))


def test_events_and_names_are_as_without_it(fabric: ab.Fabric, chat: ab.Channel) -> None:
    small = chat.derive(lambda message: message.number < 9)
    assert (small.name, small.parent, small.order) == ("chat.<lambda>", "chat", "causal")
    with chat.subscribe() as events, small.subscribe() as few, chat.supplier("Ada") as ada:
        ada.publish_batch([Message(7), Message(8)])
        small.close()  # after what was published
        assert numbers_of(few) == [7, 8]
        assert events.channel == "chat"
        assert [(each.supplier, each.seq) for each in islice(events, 2)] == [("Ada", 0), ("Ada", 1)]
    (told,) = (each for each in fabric.status()["channels"] if each["name"] == "chat.sequencer")
    assert (told["consumers"], told["at"]) == (0, "atlanta")


@pytest.mark.parametrize("content", [Message(1), {"any": "object"}])
def test_a_fabric_without_brokers_has_it_too(content: Any) -> None:
    with ab.Fabric() as fabric:
        chat = fabric.channel("chat", Message if content == Message(1) else object, order="causal")
        with chat.subscribe() as events:
            chat.supplier().publish(content)
            chat.close()
            assert [each.content for each in events] == [content]


def test_the_sequencer_keeps_the_fields_of_a_newer_class(
    fabric: ab.Fabric, chat: ab.Channel
) -> None:
    fields: list[Any] = [("number", int), ("mood", str, "")]
    newer = make_dataclass("Message", fields, frozen=True)
    again = fabric.channel("chat", newer)
    with again.subscribe(timeout=PATIENCE) as events:
        again.supplier().publish(newer(1, "glad"))
        assert next(iter(events)).content.mood == "glad"


def test_a_log_has_the_order(chat: ab.Channel, tmp_path: Path) -> None:
    log = chat.log(tmp_path, at="dallas")
    assert chat.log(tmp_path, at="dallas").name == log.name == "chat.log"
    with chat.subscribe(since=0, timeout=PATIENCE) as events:
        said = talk(chat)
        assert numbers_of(islice(events, len(said))) == said
    assert numbers_of(chat.subscribe(since=1, follow=False)) == said[1:]
    with pytest.raises(errors.InvalidSubscription, match="causal order, one for all suppliers"):
        chat.subscribe(since={"Ada": 1})
    with pytest.raises(errors.InvalidOption, match="publish with a supplier"):
        chat.publish_once([Message(0)], supplier="job", number=0)


def test_it_may_be_one_of_several_parents(fabric: ab.Fabric, chat: ab.Channel) -> None:
    both = fabric.derive([chat, fabric.channel("other", Message)], Both)
    assert (both.parent, both.order) == ("chat", "supplier")
    with both.subscribe() as events:
        said = talk(chat)
        chat.close()
        fabric.channel("other").close()
        assert [each.content for each in events] == [("chat", number) for number in said]


def test_all_processes_agree_on_the_order(fabric: ab.Fabric, chat: ab.Channel) -> None:
    assert fabric.channel("chat").order == fabric.channel("chat", Message).order == "causal"
    assert fabric.channel("plain", Message).order == "supplier"
    with pytest.raises(errors.InvalidOption, match="has the order 'causal', not 'supplier'"):
        fabric.channel("chat", Message, order="supplier")
    with pytest.raises(errors.InvalidOption, match="has the order 'supplier', not 'causal'"):
        fabric.channel("plain", Message, order="causal")
    with pytest.raises(errors.InvalidOption, match=r"got 'casual'.*causal"):
        fabric.channel("new", Message, order="casual")  # type: ignore[arg-type]
    chat.close()
    assert fabric.channel("chat", Message).order == "supplier"


def test_what_would_break_the_order_is_refused(fabric: ab.Fabric, chat: ab.Channel) -> None:
    with pytest.raises(errors.InvalidFilter, match="sequencer of channel 'chat' is one for all"):
        chat.move(to="supplier")
    with pytest.raises(errors.NameTaken, match="is the sequencer of channel 'chat'"):
        fabric.channel("chat.sequencer")
    with chat.subscribe() as events:
        with pytest.raises(errors.InvalidSubscription, match="a switch would not keep"):
            events.switch(lambda message: message.number > 3)
        said = talk(chat)
        chat.close()
        assert numbers_of(events) == said


def test_spark_jobs_are_refused() -> None:
    chat = Root("chat", describe(ANY), order="causal")
    with pytest.raises(errors.InvalidFilter, match="which Spark jobs do not keep"):
        check_place(pack_sequencer(ANY, key=b"k"), chat, "spark")


def test_with_asyncio() -> None:
    async def main() -> None:
        async with aio.open(ab.Fabric, ["atlanta"]) as fabric:
            chat = await fabric.channel("chat", Message, order="causal")
            assert chat.order == "causal"
            async with chat.subscribe() as events:
                said = await asyncio.to_thread(talk, chat.sync)
                await chat.close()
                assert [each.content.number async for each in events] == said

    asyncio.run(asyncio.wait_for(main(), PATIENCE))
