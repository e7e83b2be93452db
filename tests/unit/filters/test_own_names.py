"""The options of maps, tables, batches and async calls mean nothing in a plain filter class."""

import pytest

import activebroker as ab

NAMES = (
    *("map", "flat_map", "map_batches", "table", "tables", "function", "key_function", "zone"),
    *("concurrency", "timeout", "retries", "calls", "open", "close", "__aenter__", "__aexit__"),
    *("batch_size", "max_wait", "format", "fields", "where", "deleted"),
)


def refuse(*_):
    raise AssertionError("only the filter's own code may call this")


@pytest.mark.slow
@pytest.mark.parametrize("base", [ab.FIFOFilter, ab.KeyedFilter])
@pytest.mark.parametrize("value", [-1, refuse])
def test_a_filter_with_these_names_runs_and_moves(fabric, base, value):
    class Odd(base):
        key = "n"

        def enqueue(self, event):
            if event.content["n"] % 2:
                super().enqueue(event)

    for name in NAMES:
        setattr(Odd, name, value)
    numbers = fabric.channel("numbers", ab.Json)
    odd = numbers.derive(Odd, at="atlanta")
    with odd.subscribe() as events, numbers.supplier() as supplier:
        supplier.publish({"n": 1})
        odd.move(to="dallas")
        supplier.publish_batch([{"n": 2}, {"n": 3}])
        numbers.close()
        assert [event.content["n"] for event in events] == [1, 3]
    assert not list(odd.errors)
