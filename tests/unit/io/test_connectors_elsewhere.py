"""Adding a source or a sink again with another place says that it has not moved."""

import re

import pytest
from memory_for_tests import Order, System, orders

import activebroker as ab

KINDS = pytest.mark.parametrize("kind", ["source", "sink"])


@pytest.fixture
def channel():
    with ab.Fabric(["a", "b"]) as fabric:
        yield fabric.channel("orders", Order)


@pytest.fixture
def add(channel, kind):
    system = System(orders(3), ends=False)
    return lambda **options: getattr(channel, f"add_{kind}")(getattr(system, kind)(), **options)


@KINDS
def test_another_place_is_reported_until_it_has_moved(add, caplog):
    for at in "aab":
        kept = add(at=at, name="kept")
    assert kept.status()["at"] == "a"
    kept.move(to="b")
    add(at="b", name="kept")
    (warning,) = caplog.messages
    assert re.search(r"'kept' .* stays at 'a', although at='b'.*move\(to='b'\)", warning)


@pytest.mark.slow
@KINDS
@pytest.mark.parametrize("other", ["b", None])
def test_without_a_name_the_first_one_is_named(add, caplog, other):
    first, _, _ = add(at="a"), add(at="a"), add(at="b", name="meant")
    assert add(at=other).name != first.name
    (warning,) = caplog.messages
    assert f"{first.name!r} has the same URL, and continues at 'a'" in warning


def test_a_local_file_is_another_one_at_each_place(channel, caplog, tmp_path):
    (path := tmp_path / "orders.jsonl").touch()
    for name in (None, "kept"):
        for at in "ab":
            channel.add_source(path, at=at, name=name)
    (warning,) = caplog.messages
    assert re.search("'kept' .* stays at 'a'.* close it, and add it again", warning)
