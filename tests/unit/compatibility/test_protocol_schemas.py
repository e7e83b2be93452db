"""Messages and stored formats change only as `protocol/versions.py` allows."""

import json
from typing import Literal

import msgspec
import pytest
from schemas_for_tests import FOLDER, changes, formats, schemas

from activebroker.core.release import __version__
from activebroker.protocol import versions
from activebroker.protocol.versions import ADDITIONS, OLDEST_PROTOCOL, PROTOCOL_VERSION, Added

pytestmark = pytest.mark.fast

RECORDED = [n for e in FOLDER.iterdir() if (n := int(e.stem)) >= OLDEST_PROTOCOL]


@pytest.mark.parametrize("version", RECORDED)
def test_a_peer_of_an_earlier_protocol_is_sent_only_what_it_can_read(version):
    recorded = json.loads((FOLDER / f"{version}.json").read_text())
    added, broken = changes(recorded["schemas"], schemas())
    assert not broken
    added += [f"{file}={n}" for file, n in formats().items() if recorded["formats"].get(file) != n]
    listed = {name for name, each in ADDITIONS.items() if version < each.version}
    assert set(added) == listed, "list each change in ADDITIONS, with the next protocol version"
    assert all(each.version <= PROTOCOL_VERSION for each in ADDITIONS.values())


def test_the_oldest_protocol_is_recorded():
    assert OLDEST_PROTOCOL in RECORDED


def test_a_new_protocol_does_not_have_the_name_of_a_release():
    """Brokers that name one release share the directory's log, which needs the same code."""
    is_released = (FOLDER.parent / "api" / f"{__version__}.json").exists()
    assert is_released == (PROTOCOL_VERSION in RECORDED), "set the version in core/release.py"


def order(*fields):
    return msgspec.defstruct("Order", fields, array_like=True)


FIRST = ("id", int), ("kind", Literal["a"], "a")


@pytest.mark.parametrize(
    ("fields", "added", "broken"),
    [
        (FIRST, [], ""),
        ((*FIRST, ("more", int, 0)), ["Order.more"], ""),
        ((FIRST[0], ("kind", Literal["a", "b"], "a")), ["Order.kind=b"], ""),
        ((FIRST[0], ("more", int), FIRST[1]), ["Order.more"], "no default"),
        ((FIRST[0], ("more", int, 0), FIRST[1]), ["Order.more"], "other places"),
        ((("id", str), FIRST[1]), [], "id was int"),
        ((FIRST[0], ("kind", Literal["a", "b"], "b")), [], "kind was"),
        (FIRST[:1], [], "kind was"),
    ],
)
def test_each_kind_of_change_is_found(fields, added, broken):
    found = changes(schemas([order(*FIRST)]), schemas([order(*fields)]))
    assert found[0] == added
    assert broken in " ".join(found[1]) and bool(broken) == bool(found[1])


def test_a_message_needs_the_version_of_what_it_uses(monkeypatch):
    new = PROTOCOL_VERSION + 1
    own = {"Order.more": Added(new), "Order.hint": Added(new, True), "Order.kind=b": Added(new)}
    monkeypatch.setattr(versions, "PROTOCOL_VERSION", new)
    monkeypatch.setattr(versions, "ADDITIONS", own)
    cls = order(("kind", str, "a"), ("more", list, []), ("hint", int, 0))
    assert versions.beyond({"": [cls(hint=1)]}, new - 1) is None
    assert versions.beyond({"": [cls(more=[1])]}, new - 1) == ("Order.more", new)
    assert versions.beyond(cls("b"), new - 1) == ("Order.kind=b", new)
    assert versions.beyond(cls("b"), new) is None
    own["Order.kind=c"] = Added(new, passing=True)
    assert versions.beyond(cls("c"), new - 1, spoken=new - 1) == ("Order.kind=c", new)
    assert versions.beyond(cls("c"), new - 1, spoken=new) is None
    assert versions.beyond(cls("c", [1]), new - 1, spoken=new) == ("Order.more", new)
