"""Event classes of each library, defined in a program, at a broker that has never seen them."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from processes_for_tests import Programs

import activebroker as ab

KEY = ab.generate_key()
FIELDS = """
    id: UUID
    side: Side
    kind: Literal["web", "shop"]
    cents: int
    wait: timedelta
    extra: dict[str, int | str]
    part: Part
"""
CLASSES = {
    "pydantic": f"""
from pydantic import BaseModel, Field, field_validator
class Part(BaseModel):
    tags: set[str] = Field(default_factory=set)
class Order(BaseModel):{FIELDS}
    @field_validator("cents")
    @classmethod
    def in_cents(cls, euros):
        return euros * 100
""",
    "msgspec": f"""
import msgspec
class Part(msgspec.Struct, kw_only=True, rename="camel"):
    tags: set[str] = msgspec.field(default_factory=set)
class Base(msgspec.Struct, frozen=True):
    id: UUID
class Order(Base):{FIELDS}
    def __post_init__(self):
        msgspec.structs.force_setattr(self, "cents", self.cents * 100)
""",
    "attrs": f"""
import attrs
@attrs.define
class Part:
    tags: set[str] = attrs.Factory(set)
@attrs.frozen
class Order:{FIELDS.replace("cents: int", "cents: int = attrs.field(converter=lambda n: n * 100)")}
""",
    "NamedTuple": f"""
class Part(NamedTuple):
    tags: "set[str]"
class Order(NamedTuple):{FIELDS}
""",
    "TypedDict": f"""
class Part(TypedDict):
    tags: "NotRequired[set[str]]"
class Order(TypedDict):{FIELDS}
""",
}
IMPORTS = """
from datetime import timedelta
from enum import Enum
from itertools import islice
from typing import Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID

class Side(Enum):
    BUY = "b"
    SELL = "s"
"""
PROGRAM = """
def first(count, events):
    return [event.content for event in islice(events, count)]

def order(n, euros):
    return Order(
        id=UUID(int=n), side=Side.BUY, kind="web", cents=euros * FACTOR,
        wait=timedelta(n), extra={"a": n, "b": "x"}, part=Part(tags={"t"}),
    )

class Previous(ab.KeyedFilter):
    key = "id"
    last = None

    def enqueue(self, event):
        e = event.content
        if e.cents < 0:
            raise ValueError
        if self.last is not None:
            super().enqueue(event.replace(self.last))
        self.last = order(e.id.int, e.cents // 100)

def large(e):
    return e.kind == "web" and e.cents > 100 and e.side.value == "b" and e.extra["a"] == 1

address, folder = sys.argv[1:]
with ab.connect(address) as fabric:
    orders = fabric.channel("orders", Order)
    previous = orders.derive(Previous, at="atlanta", name="previous", keep=True)
    if not folder:
        say("derived again")
        sys.exit()
    orders.log(folder, at="atlanta")
    sent = [order(1, 1), order(2, 2), order(1, -1), order(1, 3), order(2, 4)]
    with previous.subscribe(timeout=60) as events, orders.supplier("shop") as shop:
        shop.publish_batch(sent[:3])
        previous.errors.wait(1)
        previous.move(to="dallas")
        shop.publish_batch(sent[3:])
        assert first(2, events) == sent[:2]
        assert [letter.event.content for letter in previous.errors] == [sent[2]]
        shop.flush(acknowledged=True)
    previous.move(to="atlanta")
    assert first(1, orders.derive(large, since=0).subscribe(timeout=60)) == [sent[3]]
    with orders.subscribe(name="group", key="id", since=0, timeout=60) as events:
        assert first(5, events) == sent
    say(ab.predicate_of(large, Order))
"""


@pytest.fixture
def programs(tmp_path: Path) -> Iterator[Programs]:
    with Programs(tmp_path, KEY) as programs:
        yield programs


@pytest.mark.slow
@pytest.mark.parametrize("library", CLASSES)
def test_filters_state_logs_groups_and_dead_letters(programs, tmp_path, library):
    _, address = programs.broker("atlanta")
    programs.broker("dallas", join=address)
    program = PROGRAM.replace("FACTOR", "1" if library.islower() else "100")
    if library == "TypedDict":
        for name in ("id", "side", "kind", "cents", "extra"):
            program = program.replace(f" e.{name}", f" e['{name}']").replace(
                f"(e.{name}", f"(e['{name}']"
            )
    text = IMPORTS + CLASSES[library] + program
    first = programs.run(text, address, str(tmp_path / "log"))
    assert (first.line() or first.finish()[2]) == (
        "kind = 'web' AND cents > 100 AND side = ENUM 'Side.BUY' AND item(extra, 'a') = 1"
    )
    second = programs.run(text, address, "")
    assert (second.line() or second.finish()[2]) == "derived again"
    with ab.connect(address, KEY) as fabric:
        orders = fabric.channel("orders")
        where = "cents > 300 AND str(id) = '00000000-0000-0000-0000-000000000002'"
        content = next(iter(orders.subscribe(since=0, where=where, timeout=60))).content
        fields = content if library == "TypedDict" else vars(content)
        assert (fields["id"].int, fields["extra"]) == (2, {"a": 2, "b": "x"})
