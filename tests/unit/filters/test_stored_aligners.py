"""The optional parts of an aligned filter's stored state. The fixtures are never made again."""

from pathlib import Path

import msgspec
from merging_for_tests import Driven, Hit
from test_wrong_clocks import MINUTES, YEARS, Clocked

from activebroker.windows import Aggregate, Count, Tumbling

STORED = Path(__file__).with_name("stored")


def window(where):
    return Aggregate(Tumbling(10), key="page", time="at", lateness=100, where=where, n=Count())


def restored(driven, name):
    assert not driven.move(msgspec.msgpack.decode((STORED / f"{name}.msgpack").read_bytes()))
    assert dict(driven.snapshot())[""][4] == int(name[-1])  # the format
    return driven


def test_a_guard_knows_the_fast_clock():
    driven = restored(Clocked(MINUTES), "guard_1")
    assert driven.send("good", 70, 71).fast_clocks == ("bad",)
    driven.end()
    assert (driven.windows(), driven.windows(0)) == ([(0, 2), (60, 2)], [(YEARS, 2)])


def test_an_unreported_gap_is_reported():
    assert restored(Driven(window("page = 1")), "unwanted_1").run().unwanted == {"a": (0, 1)}


def test_the_verdicts_of_an_earlier_where_count():
    driven = restored(Driven(window("page = 2")), "verdicts_2")
    driven.publish("a", [Hit(1, 4)])
    assert [(each.page, each.n) for each in driven.end()] == [(1, 2), (2, 1)]
