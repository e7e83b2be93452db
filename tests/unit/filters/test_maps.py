"""`map` and `flat_map`: results, their type, predicates, and mistakes."""

import asyncio
import dataclasses
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import islice, product
from pkgutil import resolve_name
from typing import NamedTuple, Optional

import pytest

import activebroker as ab
from activebroker import aio
from activebroker.core.errors import InvalidFilter, UnknownField
from activebroker.events import type_of
from activebroker.shipping.filter_spec import FilterSpec
from activebroker.testing import check_snapshots, run_filter

pytestmark = pytest.mark.fast


@dataclass(frozen=True)
class Item:
    n: int


@dataclass(frozen=True)
class Gift(Item):
    to: str = ""


class Pair(NamedTuple):
    a: int
    b: float


@dataclass
class Order:
    n: int
    note: str | None = None
    items: list[Item] = field(default_factory=list)


def returning(annotation):
    def function(order):
        return [order].pop()

    function.__annotations__ = {"order": "Undefined", "return": annotation}
    return function


def scaled(factor, order) -> Item:
    return Item(order.n * factor)


def by_name(order):
    item = Item(order.n)
    return item


def large_items(order):
    if order.n > 1:
        for item in order.items:
            yield Item(6 // item.n)


class Counter:
    count = 0

    def __call__(self, order) -> Item:
        self.count += 1
        return Item(self.count)


@pytest.mark.parametrize(
    ("filter", "output"),
    [
        (ab.Map(returning(Item), output=Pair), Pair),
        (ab.Map(returning("Item | None")), Item),
        (ab.Map(returning(Optional["Item"])), Item),
        (ab.Map(returning(Gift | Item)), Item),
        (ab.Map(returning(dict[str, int])), ab.Json),
        (ab.Map(returning(int | str)), object),
        (ab.Map(partial(scaled, 2)), Item),
        (ab.Map(Counter()), Item),
        (ab.Map(by_name), Item),
        (ab.Map(dataclasses.asdict), ab.Json),
        (ab.Map(lambda o: scaled(2, o)), Item),
        (ab.Map(lambda o: Pair(1, 2) if o.n else None), Pair),
        (ab.Map(lambda o: o if o.n else None), Order),
        (ab.Map(lambda o: dataclasses.replace(o, n=1)), Order),
        (ab.Map(lambda o: f"{o.n}"), object),
        (ab.Map(lambda o: o.n), object),
        (ab.Map(lambda o: o.n / 100), object),
        (ab.FlatMap(returning(Iterator[Item])), Item),
        (ab.FlatMap(returning("tuple[Item, ...] | None")), Item),
        (ab.FlatMap(large_items), Item),
        (ab.FlatMap(lambda o: o.items), Item),
        (ab.FlatMap(lambda o: [each for each in o.items if each.n]), Item),
        (ab.FlatMap(lambda o: [o, o]), Order),
    ],
)
def test_the_output_type(filter, output):
    assert FilterSpec.of(filter).output_type(type_of(Order)).cls is output


@pytest.mark.slow
@pytest.mark.parametrize(
    ("filter", "predicate"),
    [
        (ab.Map(lambda o: Item(o.n) if o.n > 1 else None), "n > 1"),
        (ab.Map(lambda o: o.note), "note IS NOT NULL"),
        (ab.Map(lambda o: o.n > 1), "TRUE"),  # False is a result
        (ab.Map(lambda o: {} if o.n == 2 else None), "n = 2"),
        (ab.Map(lambda o: o if 1 / o.n > 1 else None), None),
        (ab.Map(lambda o: o.note and o.n, output=object), None),
        (ab.Map(lambda o: Gift(1) if o.n else Item(2)), "TRUE"),
        (ab.Map(lambda o: Pair(o.n, o.n)), "TRUE"),  # an int is converted
        (ab.FlatMap(lambda o: [o, None, o] if o.n == 2 else []), "n = 2"),
        (ab.FlatMap(lambda o: (each for each in o.items if each.n > 1)), None),
        (ab.FlatMap(large_items), None),
        (ab.FlatMap(lambda o: o.items), "items"),
    ],
)
def test_the_results_are_those_of_a_loop(fabric, filter, predicate):
    lists = [], [Item(1), Item(2)], [Item(3), Item(0)]
    orders = [Order(*each) for each in product(range(4), (None, "", "a"), lists)]
    results, lost = [], []
    for seq, order in enumerate(orders):
        try:
            made = filter.function(order)
            made = list(made) if isinstance(filter, ab.FlatMap) else [made]
            results += [(seq, each) for each in made if each is not None]
        except ZeroDivisionError:
            lost.append(seq)
    found = run_filter(filter, orders)
    assert [(each.seq, each.content) for each in found.events] == results
    assert [each.seq for each in found.errors] == lost
    assert predicate in (None, str(ab.predicate_of(filter, Order)))
    channel = fabric.channel("orders", Order)
    with channel.derive(filter).subscribe() as events, channel.supplier() as shop:
        shop.publish_batch(orders)
        channel.close()
        assert [(each.seq, each.content) for each in events] == results


@pytest.mark.parametrize(
    ("make", "text"),
    [
        (lambda: ab.Map(3), "takes a function"),
        (lambda: ab.Map(lambda: 1), "cannot be called"),
        (lambda: ab.Map(lambda o: None), "returns nothing"),
        (lambda: ab.Map(large_items), "use flat_map"),
        (lambda: ab.Map(returning("Unknown")), "cannot be resolved.*output="),
        (lambda: ab.Map(returning(Item | Pair)), "Item and Pair"),
        (lambda: ab.Map(by_name, output=list[Item]), "is a class"),
        (lambda: ab.Map(by_name, on_error="end"), "on_error"),
        (lambda: ab.Map(lambda o: Item(o.m)), "field 'm'"),
        (lambda: ab.FlatMap(returning(str)), "use map"),
        (lambda: {"rule": ab.Map(by_name)}, "cannot be a rule"),
    ],
)
def test_what_cannot_work_is_refused(make, text):
    with pytest.raises((InvalidFilter, UnknownField), match=text):
        run_filter(make(), [], Order)


@pytest.mark.parametrize(
    ("kind", "result", "text"),
    [
        *((ab.FlatMap, e, "use map") for e in ("", "ab", b"a", {}, {"a": 1}, 0, Pair(1, 2))),
        (ab.FlatMap, {1, 2}, "fixed order"),
        (ab.Map, b"1", "output=object"),
        (ab.Map, Item(b"1"), "output=Item"),
    ],
)
def test_a_result_of_the_wrong_kind_is_a_dead_letter(kind, result, text):
    found = run_filter(kind(lambda o: result), [Order(1)])
    assert not found.events and text in found.errors[0].error


def test_on_error_stop():
    found = run_filter(ab.Map(lambda o: Item(1 // o.n), on_error="stop"), map(Order, (1, 0, 1)))
    assert found.stopped and found.contents == [Item(1)]


def test_the_state_of_a_function_is_restored():
    seen = []

    def count(order):
        seen.append(order.n)
        return Item(len(seen))

    for function in (count, Counter()):
        check_snapshots(ab.Map(function), [Order(1)] * 3)


def through_a_copy(order):
    row = order.copy()
    row["n"] = 2
    return row


def changed_in_place(order):
    order["n"] = 2
    return order


class ToRow:
    def __call__(self, order):
        return {"n": order.n}


def through_a_local(order):
    row = {"n": order.n}
    return row


@pytest.mark.parametrize(
    "function",
    [
        lambda o: vars(o) | {"n": 2},
        through_a_local,
        lambda o: {"n": o.n},
        by_name,
        returning(Item),
        lambda o: dataclasses.replace(o),
        lambda o: dataclasses.asdict(o),
        lambda o: {"n": o.n} if o.n else False,
        lambda o: o.n > 0 and {"n": o.n},
        lambda o: through_a_local(o),
        returning(dict[str, int]),
        through_a_copy,
        changed_in_place,
        ToRow(),
        ToRow().__call__,
    ],
)
def test_derive_refuses_a_function_that_returns_a_content(function):
    with pytest.raises(InvalidFilter, match=r"channel\.map"):
        run_filter(function, [Order(1)])


@pytest.mark.parametrize(
    "function",
    [
        lambda o: o if o.n else None,
        lambda o: o.items,
        returning(Item | None),
        lambda o: bool(through_a_local(o)),
    ],
)
def test_derive_accepts_a_condition(function, recwarn):
    passed = run_filter(function, [Order(1)]).contents
    assert passed == list(filter(function, [Order(1)]))
    assert not recwarn.list


@pytest.fixture
def fabric():
    with ab.Fabric(brokers=["a", "b"]) as fabric:
        yield fabric


@pytest.mark.parametrize("count", [1, 40])
def test_a_function_may_change_its_input(fabric, count):
    def emptied(order):
        order.items.clear()
        order.n += 1
        return order

    orders = fabric.channel("orders", Order)
    channels = orders.map(emptied), orders.map(emptied), orders
    subscriptions = [each.subscribe() for each in channels]
    with orders.supplier() as shop:
        shop.publish_batch([Order(1, None, [Item(1)])] * count)
    orders.close()
    found = [[event.content for event in each] for each in subscriptions]
    assert found == [[Order(2)] * count] * 2 + [[Order(1, None, [Item(1)])] * count]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("at", "to"), [("supplier", "a"), ("a", "consumer"), (["a", "b"], ["b"])], ids=str
)
@pytest.mark.parametrize("many", [False, True])
def test_a_map_moves_and_is_upgraded(fabric, at, to, many):
    def version(factor, least):
        def items(order):
            if order.n >= least:
                yield Item(order.n * factor)

        return items if many else lambda o: Item(o.n * factor) if o.n >= least else None

    orders = fabric.channel("orders", Order)
    made = (orders.flat_map if many else orders.map)(version(1, 10), at=at)
    wanted = made.derive(lambda item: item.n != 20, at="consumer")  # a map passes this upstream
    with wanted.subscribe(timeout=60) as events, orders.supplier() as shop:
        shop.publish_batch([*map(Order, range(50))])
        made.move(to)
        made.upgrade((ab.FlatMap if many else ab.Map)(version(2, 0)))
        shop.publish_batch([*map(Order, range(50))])
        expected = [n for n in (*range(10, 50), *range(0, 100, 2)) if n != 20]
        assert [each.content.n for each in islice(events, len(expected))] == expected


def test_an_upgrade_replaces_a_function_that_has_state(fabric):
    orders = fabric.channel("orders", Order)
    made = orders.map(Counter(), at="a", deterministic=False)
    with made.subscribe(timeout=60) as events, orders.supplier() as shop:
        shop.publish(Order(7))
        made.move("b")
        shop.publish(Order(7))
        made.upgrade(ab.Map(by_name))
        shop.publish(Order(7))
        assert [each.content.n for each in islice(events, 3)] == [1, 2, 7]


def test_several_brokers_need_a_function_without_state(fabric):
    orders = fabric.channel("orders", Order)
    with pytest.raises(InvalidFilter, match="stateless"):
        orders.map(Counter(), at=["a", "b"])
    for _ in range(2):  # the same call finds it again
        orders.map(Counter(), at=["a", "b"], stateless=True, name="counts", keep=True)


@pytest.mark.parametrize("result", [Item(1), {"n": 1}, Gift(1)])
def test_the_results_of_a_tombstone_are_tombstones(fabric, result):
    class Deleting(ab.FIFOFilter):
        def enqueue(self, event):
            super().enqueue(event.replace(event.content, tombstone=event.seq == 1))

    orders = fabric.channel("orders", Order)
    made = orders.derive(Deleting).flat_map(lambda order: [result] * 2, output=Item)
    with made.subscribe() as events, orders.supplier() as shop:
        shop.publish_batch([Order(0), Order(1)])
        orders.close()
        assert [each.tombstone for each in events] == [False, False, True, True]


def test_asyncio():
    async def main():
        async with aio.open(ab.Fabric) as fabric:
            orders = await fabric.channel("orders", Order)
            items = await orders.flat_map(lambda order: order.items)
            dicts = await items.map(lambda item: {"n": item.n})
            async with dicts.subscribe() as events, orders.supplier() as shop:
                await shop.publish(Order(1, None, [Item(1), Item(2)]))
                await orders.close()
                return [each.content async for each in events]

    assert asyncio.run(main()) == [{"n": 1}, {"n": 2}]


def test_a_generator_may_change_an_item_and_yield_it_again():
    @dataclass
    class Step:
        n: int

    def steps(item):
        for n in range(3):
            getattr(item, "__dict__", item)["n"] = n
            yield item

    async def later(item):
        for step in steps(item):
            yield step

    for function in steps, later:
        for make, output in (dict, ab.Json), (Step, Step):
            result = run_filter(ab.FlatMap(function, output=output), [make(n=9)])
            assert result.contents == [make(n=n) for n in range(3)]


@pytest.mark.parametrize("maker", ["pandas:DataFrame", "polars:DataFrame", "pyarrow:table"])
def test_flat_map_refuses_a_frame(maker):
    frames = ab.FlatMap(lambda columns: resolve_name(maker)(columns), output=object)
    assert "list of its rows" in run_filter(frames, [{"a": [1]}]).errors[0].error
