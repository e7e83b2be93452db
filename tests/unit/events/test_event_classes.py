"""pydantic models, msgspec Structs, attrs classes, NamedTuples and TypedDicts as event types."""

import subprocess
import sys
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from enum import Enum
from typing import Annotated, Generic, Literal, NamedTuple, NotRequired, TypedDict, TypeVar

import attrs
import msgspec
import pandas as pd
import pyarrow as pa
import pydantic
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, ConfigDict, Field

import activebroker as ab
from activebroker.core.errors import EventRefused, EventTypeError
from activebroker.events import (
    EventType,
    Misfit,
    TypeRegistry,
    describe,
    differences,
    dump,
    encode,
    from_table,
    load,
)

pytestmark = pytest.mark.fast

T = TypeVar("T")


class Side(Enum):
    BUY = "b"
    SELL = "s"


def travelled(type_, contents, there=None):
    batch = encode(type_, [type_.check(each, "c") for each in contents], "s", 0, 0)
    return load(there or type_, "s", dump(batch)).contents()


def published(cls, rows):
    return from_table(EventType.of(cls), rows, "c", "s", 0, 0)[0].contents()


class Model(BaseModel):
    name: str
    size: int = 1


class Struct(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    size: int = 1


@attrs.frozen(cache_hash=True)
class Attrs:
    name: str
    size: int = 1


class Named(NamedTuple):
    name: str
    size: int = 1


class Typed(TypedDict):
    name: str
    size: NotRequired[int]


CLASSES = [Model, Struct, Attrs, Named, Typed]


@pytest.mark.parametrize("rows", [2, 20])
@pytest.mark.parametrize("cls", CLASSES)
def test_objects_come_back_equal_and_of_their_class(cls, rows):
    outer = msgspec.defstruct("Outer", [("one", cls | None), ("many", list[cls])])
    contents = [cls(name="a"), cls(name="b", size=2)] * (rows // 2)
    for type_, given in ((cls, contents), (outer, [outer(None, contents), outer(contents[0], [])])):
        back = travelled(EventType.of(type_), given)
        assert back == given
        assert repr(back) == repr(given)
    if cls.__hash__:
        assert hash(travelled(EventType.of(cls), contents)[0]) == hash(contents[0])


@pytest.mark.parametrize("cls", CLASSES)
def test_a_process_without_the_class_reads_and_publishes(cls):
    type_ = EventType.of(cls)
    there = TypeRegistry().resolve(describe(type_))
    assert there.generic
    (content,) = travelled(type_, [cls(name="a", size=2)], there)
    assert (content if cls is Typed else vars(content)) == {"name": "a", "size": 2}
    assert travelled(there, [content], type_) == [cls(name="a", size=2)]


@pytest.mark.parametrize("cls", CLASSES)
def test_records_and_tables_become_objects(cls):
    type_ = EventType.of(cls)
    assert type_.raw_fields == {"name": "name", "size": "size"}
    assert type_.convert({"name": "a", "new": 1}) == cls(name="a")
    with pytest.raises(Misfit, match="field 'size': expected int, got bool"):
        type_.convert({"name": "a", "size": True})
    for form in (list, pa.Table.from_pylist, pd.DataFrame):
        assert published(cls, form([{"name": "a"}])) == [cls(name="a")]
        with pytest.raises(EventRefused, match=r"field 'nam'.*no such field"):
            published(cls, form([{"name": "a", "nam": "a"}]))
        with pytest.raises(EventRefused, match="field 'name'"):
            published(cls, form([{"size": 1}]))


class Doubling(BaseModel):
    n: int
    tags: list[str]
    _seen: int = 7

    @pydantic.field_validator("n")
    @classmethod
    def double(cls, n):
        return 2 * n

    def model_post_init(self, context):
        self.tags.append("x")


class DoublingStruct(msgspec.Struct):
    n: int
    tags: list[str]

    def __post_init__(self):
        assert self.n % 2
        self.n *= 2
        self.tags.append("x")


@attrs.define(slots=False)
class DoublingAttrs:
    n: int = attrs.field(converter=lambda n: 2 * n)
    tags: list[str]

    def __attrs_post_init__(self):
        self.tags.append("x")


@dataclass
class DoublingData:
    n: int
    tags: list[str] = field(default_factory=list)

    def __post_init__(self):
        self.n *= 2
        self.tags.append("x")


@dataclass
class OwnInit:
    n: int
    tags: list[str]

    def __init__(self, n, tags):
        self.n, self.tags = 2 * n, [*tags, "x"]


@pydantic.dataclasses.dataclass
class ValidatedData:
    n: Annotated[int, pydantic.AfterValidator(lambda n: 2 * n)]
    tags: Annotated[list[str], pydantic.AfterValidator(lambda tags: [*tags, "x"])]


class OwnNew(NamedTuple("Plain", [("n", int), ("tags", list[str])])):
    def __new__(cls, n, tags):
        return super().__new__(cls, 2 * n, [*tags, "x"])


VALIDATING = [Doubling, DoublingStruct, DoublingAttrs]


@pytest.mark.parametrize("cls", [*VALIDATING, DoublingData, OwnInit, ValidatedData, OwnNew])
def test_validators_change_a_value_once(cls):
    type_ = EventType.of(cls)
    assert type_.raw_fields == {}
    (back,) = travelled(type_, [type_.convert({"n": 1, "tags": []})])
    assert (type(back), back.n, back.tags) == (cls, 2, ["x"])
    assert back == cls(n=1, tags=[])


@pytest.mark.parametrize("form", [list, pa.Table.from_pylist, pd.DataFrame])
@pytest.mark.parametrize("cls", VALIDATING)
def test_the_rows_of_a_table_are_validated_once(cls, form):
    assert published(cls, form([{"n": 1, "tags": ["a"]}])) == [cls(n=1, tags=["a"])]
    outer = dataclass(type("Outer", (), {"__annotations__": {"inner": cls}}))
    (back,) = published(outer, form([{"inner": {"n": 1, "tags": ["a"]}}]))
    assert back.inner == cls(n=1, tags=["a"])


class Stripped(BaseModel):
    model_config = ConfigDict(str_strip_whitespace=True)
    name: str


class Order(BaseModel):
    id: int = Field(alias="orderId", gt=0)
    side: Side
    at: pydantic.AwareDatetime
    code: Annotated[str, pydantic.StringConstraints(to_upper=True)] = ""
    tags: Annotated[list[str], pydantic.BeforeValidator(lambda text: text.split(","))] = []
    city: str = Field("", validation_alias=AliasChoices("town", AliasPath("places", 0)))
    owner: Stripped | None = None
    plain: Model | None = None


ORDER = {"orderId": 1, "side": "b", "at": "2024-05-01T12:00:00Z"}


def test_pydantic_aliases_constraints_and_validators_count():
    type_ = EventType.of(Order)
    assert type_.raw_fields == {"id": "orderId", "side": "side", "at": "at", "plain": "plain"}
    assert EventType.of(Stripped).raw_fields == {}
    record = ORDER | {"code": "x", "tags": "a,b", "places": ["Rome"], "owner": {"name": " a "}}
    assert type_.convert(record) == Order.model_validate(record)
    assert type_.convert(record).at == datetime(2024, 5, 1, 12, tzinfo=UTC)
    assert published(Order, pa.Table.from_pylist([ORDER])) == [Order.model_validate(ORDER)]
    with pytest.raises(Misfit, match=r"field 'orderId'.*greater than 0"):
        type_.convert(ORDER | {"orderId": 0})
    with pytest.raises(EventRefused, match=r"row 1.*greater than 0"):
        published(Order, pa.Table.from_pylist([ORDER, ORDER | {"orderId": 0}]))


def test_a_validator_of_the_whole_model_leaves_no_field_raw():
    class Wrapped(BaseModel, extra="allow"):
        n: int

        @pydantic.model_validator(mode="before")
        @classmethod
        def unwrap(cls, record):
            return record.get("data", record)

    class After(BaseModel):
        n: int

        @pydantic.model_validator(mode="after")
        def shift(self):
            self.n += 1
            return self

    class Peeking(BaseModel):
        n: int
        m: int

        @pydantic.field_validator("m")
        @classmethod
        def peek(cls, m, info):
            info.data["n"] = m
            return m

    assert [EventType.of(cls).raw_fields for cls in (Wrapped, After, Peeking)] == [{}] * 3
    assert EventType.of(Wrapped).convert({"data": {"n": 1, "new": 2}}) == Wrapped(n=1)
    with pytest.raises(EventRefused, match=r"field 'new'.*no such field"):
        EventType.of(Wrapped).check(Wrapped(n=1, new=2), "c")


def test_enum_values_in_place_of_members():
    class Values(BaseModel, use_enum_values=True):
        sides: list[Side | None]

    content = Values(sides=[Side.BUY, None])
    assert travelled(EventType.of(Values), [content]) == [content]


def test_msgspec_renames_and_constraints_count():
    class Trip(msgspec.Struct, rename="camel"):
        first_day: date
        seats: Annotated[int, msgspec.Meta(gt=0)] = 1
        at: Annotated[datetime, msgspec.Meta(tz=True)] | None = None

    type_ = EventType.of(Trip)
    assert type_.raw_fields == {"first_day": "firstDay", "seats": "seats", "at": "at"}
    assert type_.convert({"firstDay": "2024-05-01", "at": 0}) == Trip(
        date(2024, 5, 1), 1, datetime(1970, 1, 1, tzinfo=UTC)
    )
    with pytest.raises(Misfit, match=r"field 'seats'.*>= 1"):
        type_.convert({"firstDay": "2024-05-01", "seats": 0})


def test_attrs_converters_take_the_outside_value():
    @attrs.define
    class Reading:
        level: int = attrs.field(converter=lambda text: int(text, 16))
        _unit: str = attrs.field(default="m", validator=attrs.validators.in_(["m", "ft"]))

    @attrs.define
    class Meddling:
        a: int
        b: int = attrs.field(validator=[lambda self, _, b: object.__setattr__(self, "a", b)])

    type_ = EventType.of(Reading)
    assert type_.raw_fields == {"_unit": "unit"}
    assert EventType.of(Meddling).raw_fields == {}
    assert travelled(type_, [type_.convert({"level": "ff", "unit": "ft"})]) == [Reading("ff", "ft")]
    with pytest.raises(Misfit, match="must be in"):
        type_.convert({"level": "ff", "unit": "x"})


def test_a_key_that_is_absent_is_not_none():
    keys = TypedDict("Keys", {"from": str | None, "x-id": int, "body": ab.Json}, total=False)
    type_ = EventType.of(keys)
    contents = [{}, {"from": None, "body": None}, {"from": "a", "x-id": 1, "body": [1]}]
    assert travelled(type_, contents) == contents
    assert travelled(type_, contents, TypeRegistry().resolve(describe(type_))) == contents
    for wrong in ({"x-id": None}, {"to": "a"}, Named("a")):
        with pytest.raises(EventRefused):
            type_.check(wrong, "c")


def test_a_typed_dict_is_no_version_of_a_class():
    other = dataclass(type("Typed", (), {"__annotations__": {"name": str}}))
    assert differences(describe(EventType.of(Typed)), describe(EventType.of(other)))


class Animal(BaseModel):
    kind: str
    side: Side


class Cat(Animal):
    kind: Literal["cat"] = "cat"
    lives: int


class AnimalStruct(msgspec.Struct):
    kind: str
    side: Side


class CatStruct(AnimalStruct):
    kind: Literal["cat"]
    lives: int


@attrs.frozen
class AnimalAttrs:
    kind: str
    side: Side


@attrs.frozen
class CatAttrs(AnimalAttrs):
    lives: int


@pytest.mark.parametrize("cls", [Cat, CatStruct, CatAttrs])
def test_an_unknown_subtype_is_an_instance_of_the_known_class(cls):
    type_, parent = EventType.of(cls), EventType.of(cls.__base__)
    content = cls(kind="cat", side=Side.BUY, lives=9)
    assert parent.concrete(parent.check(content, "c")) is type_
    assert TypeRegistry().resolve(describe(type_)) == type_
    registry = TypeRegistry()
    registry.register(parent)
    (back,) = travelled(type_, [content], registry.resolve(describe(type_)))
    assert isinstance(back, cls.__base__)
    assert (back.kind, back.side, back.lives) == ("cat", Side.BUY, 9)


def test_what_cannot_be_an_event_type_is_refused():
    class Box(BaseModel, Generic[T]):
        item: T

    class Tree(BaseModel):
        children: list[Tree]

    class IntBox(Box[int]):
        pass

    for cls, why in (
        (Box[int], "declare a subclass"),
        (Tree, "contain itself"),
        (pydantic.RootModel[int], "subclass|RootModel"),
        (attrs.make_class("Bare", ["a"]), "Bare.a has no annotation"),
        (TypedDict("Dotted", {"a.b": int}), "no dot"),
    ):
        with pytest.raises(EventTypeError, match=why):
            EventType.of(cls)
    assert travelled(EventType.of(IntBox), [IntBox(item=1)]) == [IntBox(item=1)]


@pytest.mark.slow
def test_no_library_is_imported_for_other_classes():
    program = (
        "import sys, typing, activebroker as ab\n"
        "ab.predicate_of(lambda e: e.a > 1, typing.NamedTuple('N', [('a', int)]))\n"
        "assert not {'pydantic', 'attr', 'attrs'} & set(sys.modules)"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
