"""The stored state of a keyed filter in a streaming query outlives releases, and is never run as
bytecode of another Python."""

import pickle
import re
import sys
from dataclasses import dataclass
from datetime import datetime
from functools import lru_cache
from typing import Annotated

import checkpoints_for_tests
import msgspec
import pytest
from checkpoints_for_tests import AFTER, BEFORE, EXPECTED, PYTHON, STORED, Bucket, Code, Plain

import activebroker as ab
from activebroker.core.errors import PayloadRefused
from activebroker.spark.dataframe.checkpoints import FORMAT

FILES = sorted(each.stem for each in STORED.glob("*-format*.state"))


def state_of(filter):
    bucket = Bucket(filter)
    bucket.run(BEFORE)
    return bucket.get[0]


def test_each_format_is_stored():
    assert {name.split("-")[1] for name in FILES} == {f"format{n}" for n in range(FORMAT + 1)}


@pytest.mark.slow
@pytest.mark.parametrize("name", FILES)
def test_a_stored_state_continues_unless_it_has_code_of_another_python(name):
    kind, format, python = name.split("-")
    python = python.removeprefix("python")
    filter = getattr(checkpoints_for_tests, kind.title())
    bucket = Bucket(filter, (STORED / f"{name}.state").read_bytes())
    if kind == "plain" or python == PYTHON:
        assert bucket.run(AFTER[:1]) + bucket.run(AFTER[1:]) == EXPECTED
        return
    whose = "another Python" if format == "format0" else f"Python {python}"
    with pytest.raises(PayloadRefused, match=f"compiled by {whose}, and this is Python {PYTHON}"):
        bucket.run(AFTER)


@dataclass
class Visit:
    at: Annotated[datetime, ab.Zone("UTC")] | None = None


class Rich(Code):
    """Has the user's own classes in its state, and the filter itself."""

    def on_start(self):
        super().on_start()
        self.more = Visit(), Plain, lru_cache(lambda: 0)


def test_code_of_this_python_in_format_0_is_recognised():
    _, _, snapshots, *_ = msgspec.msgpack.decode(state_of(Rich))
    assert Bucket(Rich, msgspec.msgpack.encode(snapshots)).run(AFTER) == EXPECTED


def test_a_state_does_not_name_our_classes():
    state = state_of(Rich)
    assert not re.search(rb"activebroker\.\w", state)
    assert Bucket(Rich, state).run(AFTER) == EXPECTED
    assert b"activebroker.events" in pickle.dumps(ab.Event)  # other pickles are as ever


def test_a_state_says_for_which_python_it_is():
    assert msgspec.msgpack.decode(state_of(Code))[:2] == [FORMAT, [*sys.version_info[:2]]]


@pytest.mark.parametrize(
    ("state", "words"),
    [
        (msgspec.msgpack.encode([FORMAT + 1, "anything"]), "newer than this release.*Upgrade"),
        (msgspec.msgpack.encode([FORMAT, "anything"]), "is damaged"),
        (b"\x94\x01", "is damaged"),
    ],
)
def test_a_newer_state_is_told_from_a_damaged_one(state, words):
    with pytest.raises(PayloadRefused, match=words):
        Bucket(Plain, state).run(AFTER)
