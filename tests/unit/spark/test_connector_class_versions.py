"""The connector reads a log whose event class has grown, or fails: no value is changed."""

from dataclasses import field, make_dataclass

import pyarrow as pa
import pytest
from test_connector import scene  # noqa: F401

from activebroker.core.errors import EventRefused


def order(amount, *place):
    where = make_dataclass("Place", [*place, ("city", str)], kw_only=True)
    return make_dataclass("Order", [("amount", amount), ("place", where)])


Old, New = order(int), order(float | None, ("zip", str, field(default="")))
ROME = {"city": "Rome"}


def test_a_query_has_the_grown_schema(scene):  # noqa: F811
    scene.logged("orders", Old).publish_once([{"amount": 1, "place": ROME}], supplier="a", number=0)
    newer = [{"amount": each, "place": {"zip": "1", **ROME}} for each in (1.5, None)]
    scene.fabric.channel("orders", New).publish_once(newer, supplier="b", number=0)
    first = {"amount": 1.0, "place": {"zip": "", **ROME}}
    assert scene.read(path="orders").to_pylist() == [first, *newer]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("amount", "error"), [(2.0, None), (2.5, pa.ArrowInvalid), (None, EventRefused)]
)
def test_a_query_that_was_planned_before_reads_what_it_can_hold(amount, error, scene):  # noqa: F811
    scene.logged("orders", Old)
    source = scene.source(path="orders")
    reader = source.reader(source.schema())
    row = {"amount": amount, "place": {"zip": "1", **ROME}}
    scene.fabric.channel("orders", New).publish_once([row], supplier="b", number=0)
    rows = (r for each in reader.partitions() for b in reader.read(each) for r in b.to_pylist())
    if error is None:
        assert list(rows) == [{"amount": 2, "place": ROME}]
    else:
        with pytest.raises(error):
            list(rows)
