"""Batches with only some fields."""

import pickle
from dataclasses import dataclass, field, make_dataclass
from pathlib import Path
from typing import TypedDict

import pytest
from msgspec import msgpack, structs

from activebroker.core.errors import FieldNotSent, ProtocolError
from activebroker.events import (
    EventType,
    TypeDescription,
    TypeRegistry,
    describe,
    dump,
    encode,
    json_batch,
    load,
)
from predicate_extract.algebra.projection import parse


@dataclass
class User:
    name: str
    age: int = 0


@dataclass
class Order:
    id: int
    user: User | None
    note: str = ""

    @property
    def twice(self):
        return 2 * self.id


class Row(TypedDict):
    a: int
    b: str


def batch_of(contents, cls=None):
    return encode(EventType.of(cls or type(contents[0])), contents, "s", 0, 0)


def sent(batch):
    return load(TypeRegistry().resolve(describe(batch.type)), "s", dump(batch))


ORDERS = batch_of([Order(n, User(f"é{n}", n) if n % 3 else None, "x") for n in range(40)])


@pytest.mark.parametrize("fields", [["id", "user.name"], ["user.other"], ["user"], []])
def test_a_slice_keeps_its_projection_on_the_wire(fields):
    narrow = ORDERS.slice(5, 20).project(parse(fields))
    assert sent(narrow) == narrow
    assert sent(narrow).take([1, 2]).projection == parse(fields)
    assert repr(sent(narrow).contents()) == repr(narrow.contents())
    assert sent(narrow).nbytes == narrow.nbytes < ORDERS.slice(5, 20).nbytes


def test_a_content_acts_as_its_class_and_raises_for_other_fields():
    some, none = ORDERS.slice(5, 2).project(parse(["id", "user.name"])).contents()
    assert isinstance(some, Order)
    assert (some.twice, some.user.name, none.user) == (10, "é5", None)
    assert pickle.loads(pickle.dumps(some)) == some
    with pytest.raises(FieldNotSent, match="'note'"):
        getattr(some, "note", None)
    with pytest.raises(FieldNotSent, match="'age'"):
        ORDERS.type.check(some, "orders")


@pytest.mark.parametrize("more", [None, ["user"], ["id"], ["user.age"]])
@pytest.mark.parametrize("batch", [ORDERS, json_batch([b"{}"], "s", 0, 0)])
def test_a_batch_cannot_be_widened(batch, more):
    with pytest.raises(FieldNotSent):
        batch.project(parse(["user.name"])).project(parse(more))


def test_another_version_gets_defaults_only_for_what_its_publisher_lacks():
    fields = [("name", str), ("age", int, field(default=0)), ("city", str, field(default="Oslo"))]
    narrow = sent(batch_of([User("a", 3)]).project(parse(["name", "city"])))
    adapted = TypeRegistry().conform(narrow, EventType.of(make_dataclass("User", fields)))
    assert vars(adapted.contents()[0]) == {"name": "a", "city": "Oslo"}


def test_json_keeps_every_spelling_of_a_path():
    texts = [b'{"a": {"b": 1, "c": 2}, "d": 3}', b'{"a.b": 1e999, "d": NaN}', b'{"a": [1]}', b"{"]
    _, events, unreadable = sent(json_batch(texts, "s", 0, 0).project(parse(["a.b"]))).read()
    assert [e.content for e in events] == [{"a": {"b": 1}}, {"a.b": 1e999}, {"a": [1]}]
    assert len(unreadable) == 1


@pytest.mark.parametrize(
    "batch", [batch_of([{"a": 1, "b": ""}], Row), json_batch([b'{"a": 1, "b": ""}'], "s", 0, 0)]
)
def test_a_strict_dict_tells_an_absent_key_from_one_that_was_not_sent(batch):
    paths = parse(["a", "c"])
    (content,) = batch.project(paths).as_type(batch.type.project(paths, True)).contents()
    assert (content, content.get("c")) == ({"a": 1}, None)
    for read in (content.get, content.__getitem__, content.__contains__):
        with pytest.raises(FieldNotSent):
            read("b")


def test_a_description_cannot_claim_the_fingerprint_of_another_projection():
    one, other = (describe(ORDERS.type.project(parse([name]))) for name in ("id", "note"))
    with pytest.raises(ProtocolError):
        TypeRegistry().resolve(structs.replace(one, fingerprint=other.fingerprint))


def test_stored_batches_open():
    data = (Path(__file__).parent / "stored/projected_1.msgpack").read_bytes()
    stored = msgpack.decode(data, type=list[tuple[TypeDescription, bytes]])
    read = [load(TypeRegistry().resolve(type), "s", [rows]).contents() for type, rows in stored]
    assert repr(read) == "[[Order(id=5, user=User(name='é5'))], [{'id': 5}]]"
