"""`activebroker run` with maps and key functions, on records whose type it infers."""

from pathlib import Path

import pytest
from test_run_command import lines, parsed, run  # noqa: F401 - a fixture

FILTERS = """
import activebroker as ab
from activebroker.windows import Aggregate, Count, Tumbling

by_item = ab.Map(lambda o: {"euros": o["cents"] / 100} if o["cents"] > 100 else None)
by_attribute = ab.Map(lambda o: {"euros": o.cents / 100} if o.cents > 100 else None)
parts = ab.FlatMap(lambda o: o["parts"])
typed_parts = ab.FlatMap(lambda o: o.parts)
odd = Aggregate(Tumbling(10), key=lambda o: o["cents"] % 2, time="at", n=Count())
typed_odd = Aggregate(Tumbling(10), key=lambda o: o.cents % 2, time="at", n=Count())

async def large(o):
    return o.cents > 100

class Asks:
    async def __call__(self, o):
        return {"euros": o["cents"] / 100} if o["cents"] > 100 else None

asked = ab.Async(ab.Map(Asks), concurrency=2)

@ab.Map
def marked(order):
    order["seen"] = True
    return order
"""
ORDERS = [{"at": 1, "cents": 50, "parts": []}, {"at": 2, "cents": 250, "parts": [{"n": 1}] * 2}]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "expected"),
    [
        *((name, [{"euros": 2.5}]) for name in ("by_item", "by_attribute")),
        *((name, [{"n": 1}] * 2) for name in ("parts", "typed_parts")),
        *((name, [{"key": 0, "start": 0, "end": 10, "n": 2}]) for name in ("odd", "typed_odd")),
        ("large", ORDERS[1:]),
        ("asked", [{"euros": 2.5}]),
        ("marked", [each | {"seen": True} for each in ORDERS]),
    ],
)
def test_a_function_reads_items_or_attributes(run, name, expected):  # noqa: F811
    Path("f.py").write_text(FILTERS)
    Path("orders.jsonl").write_text(lines(ORDERS))
    assert parsed(run(f"f.py:{name}", "--from", "orders.jsonl")[0]) == expected
