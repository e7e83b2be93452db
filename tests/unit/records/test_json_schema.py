"""The JSON Schema of an event type describes what is written, and what is read."""

import json
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address
from typing import Annotated, Any, Literal, NotRequired, TypedDict
from uuid import UUID

import jsonschema_rs
import numpy as np
import pydantic
import pytest

import activebroker as ab
from activebroker.events import EventType, TypeRegistry, describe, dump, encode, load
from activebroker.records import JsonLines, json_messages
from activebroker.records.json_schema import json_schema
from predicate_extract import TRUE


class Side(Enum):
    BUY = "b"
    SELL = "s"


@dataclass
class Leg:
    side: Side
    size: int = 1


class Loose(TypedDict):
    a: int
    b: NotRequired[str]
    c: NotRequired[int | None]


class Aliased(pydantic.BaseModel):
    user_id: int = pydantic.Field(alias="userId")


# An annotation, a value, and JSON that does not fit.
FIELDS = [
    (int, 1, 1.5),
    (float, 1.5, "x"),
    (bool, True, 1),
    (str, "a", None),
    (str | None, None, 1),
    (bytes, b"\xff", 1),
    (Decimal, Decimal("1.5"), []),
    (datetime, datetime(2026, 1, 2), []),
    (Annotated[datetime, ab.Zone("UTC")], datetime(2026, 1, 2, tzinfo=UTC), "2026-01-02T00:00:00"),
    (date, date(2026, 1, 2), "x"),
    (time, time(1, 2), []),
    (timedelta, timedelta(hours=1), []),
    (UUID, UUID(int=1), "x"),
    (IPv4Address, IPv4Address("10.0.0.1"), "x"),
    (Side, Side.BUY, "x"),
    (Literal["a", "b"], "a", "c"),
    (Literal["a", 1, None], 1, "c"),
    (int | str, "a", []),
    (list[Leg], [Leg(Side.SELL)], [{"size": 1}]),
    (tuple[int, ...], (1, 2), ["a"]),
    (tuple[int, str], (1, "a"), [1]),
    (frozenset[int], frozenset([1]), 1),
    (dict[int, Leg | None], {1: None, 2: Leg(Side.BUY)}, {"1": 2}),
    (Loose, {"a": 1}, {"a": 1, "b": None}),
    (Loose, {"a": 1, "b": "x", "c": None}, {"b": "x"}),
    (Aliased, Aliased(userId=1), {}),
    (Annotated[np.ndarray, ab.Shape(1, 2)], np.zeros((1, 2)), [[1.0]]),
    (list[Any], [{"a": None}, 1], {}),
]


@pytest.mark.parametrize("has_class", [True, False])
@pytest.mark.parametrize(("annotation", "value", "unfit"), FIELDS, ids=range(len(FIELDS)))
def test_what_is_written_fits_the_schema_and_is_read(annotation, value, unfit, has_class):
    cls = dataclass(type("Row", (), {"__annotations__": {"x": annotation}}))
    type_ = EventType.of(cls)
    batch = encode(type_, [cls(value)], "a", 0, 0)
    if not has_class:
        type_ = TypeRegistry().resolve(describe(type_))
        batch = load(type_, "a", dump(batch))
    schema = jsonschema_rs.Draft202012Validator(json_schema(type_), validate_formats=True)
    (text,) = json_messages(batch)
    assert schema.is_valid(json.loads(text)) and not JsonLines(text).decode(type_, TRUE).bad
    for bad in ({"x": unfit}, {}):
        assert not schema.is_valid(bad)
        assert JsonLines(json.dumps(bad).encode()).decode(type_, TRUE).bad


def test_fields_with_defaults_are_not_required_also_without_the_class():
    @dataclass
    class Order:
        leg: Leg
        notes: list[str] = field(default_factory=list)

    for type_ in (own := EventType.of(Order), TypeRegistry().resolve(describe(own))):
        schema = json_schema(type_)
        assert (schema["required"], schema["properties"]["leg"]["required"]) == (["leg"], ["side"])
