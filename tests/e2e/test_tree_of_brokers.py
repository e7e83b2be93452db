"""A supplier's tree of relays, in real processes."""

from __future__ import annotations

import os
import signal
from contextlib import ExitStack
from itertools import islice
from typing import Any

import pytest
from brokers_for_tests import until

import activebroker as ab
from activebroker.core.errors import InvalidName, InvalidOption, UnknownPlace


def test_a_broker_in_the_middle_dies(brokers: Any, joined: ab.Fabric) -> None:
    numbers = joined.channel("numbers in a tree", object)
    supplier = numbers.supplier("S")

    def relays() -> dict[str, str]:
        (ours,) = (each for each in joined.status()["channels"] if each["name"] == numbers.name)
        return {each["node"]: each["feeder"] for each in ours["relays"]}

    with ExitStack() as stack:
        others = [stack.enter_context(ab.connect(brokers.address, brokers.key)) for _ in range(3)]
        events = [each.channel(numbers.name, object).subscribe(timeout=60) for each in others]
        supplier.offload(to="dallas")
        supplier.publish_batch(list(range(100)))
        supplier.distribute(["houston", "dallas"], fan_out=2)
        assert relays() == {"dallas": joined.node, "houston": "dallas"}
        dallas = brokers.pid("dallas")
        supplier.publish_batch(list(range(100, 200)))
        os.kill(dallas, signal.SIGKILL)
        supplier.publish_batch(list(range(200, 300)))
        for each in events:
            assert [event.content for event in islice(each, 300)] == list(range(300))
        until(lambda: len(relays()) == 2, "the tree has grown again")
        numbers.close()
        assert not any(list(each) for each in events)
    brokers.pid("dallas")  # it is back, for other tests


@pytest.mark.parametrize(
    ("given", "error", "text"),
    [
        ({"fan_out": 1}, InvalidOption, "from 2 on, got 1"),
        ({"fan_out": 2.5}, InvalidOption, "fan_out is a whole number"),
        *(({"max_brokers": each}, InvalidOption, "max_brokers") for each in (-1, "", 0.0, [])),
        ({"timeout": 0}, InvalidOption, "timeout is in seconds"),
        ({"brokers": 3}, InvalidOption, "Did you mean max_brokers"),
        ({"brokers": [None]}, InvalidName, "broker: expected a text"),
        ({"brokers": "atlanto"}, UnknownPlace, "atlanta"),
    ],
)
def test_mistakes(fabric: ab.Fabric, given: Any, error: type[Exception], text: str) -> None:
    with pytest.raises(error, match=text):
        fabric.channel("numbers", object).supplier().distribute(**given)
