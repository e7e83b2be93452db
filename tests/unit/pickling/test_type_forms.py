"""Aliases, type parameters and annotations are the same in a process that lacks their module."""

import subprocess
import sys
from dataclasses import dataclass

import pyarrow as pa
import pytest

from activebroker.events import EventType

MODULE = """
import abc, functools, typing
from collections.abc import Callable
if typing.TYPE_CHECKING:
    from nowhere import Thing

type Row = dict[str, int]
type Tree = dict[str, Tree] | int
type Pair[K, V] = tuple[V, K]
type Checked = list[Thing]
Old = typing.ParamSpec("Old")

class Plain:
    a: int
    b: Row

class Box[K, V = int]: ...

class Rule(abc.ABC):
    @functools.cache
    def go(self, x: int) -> int:
        return x + 1

def logged[**P, R](call: Callable[P, R], *a: P.args, **k: P.kwargs) -> R: return call(*a, **k)
def old(call: Callable[Old, int]): return call()
def first[*Ts](*all: *Ts): return all[0]
def bound[T: Thing](x: T, y: Checked = None): return x

def facts():
    type Local = set[int]
    return repr([
        Row.__value__,
        typing.get_args(typing.get_args(Tree.__value__)[0])[1] is Tree,
        Pair[int, str],
        Pair.__value__,
        Local.__value__,
        typing.get_type_hints(Plain),
        typing.get_args(Box[str]),
        (Rule().go(1), Rule.go.__annotate__(1)),
        (logged(abs, -1), old(int), first(1, 2), bound(3)),
    ]).replace("~", "")
"""
SENDER = """
import subprocess, sys
from activebroker.pickling.pickler import dumps
from {} import facts
receiver = "import sys; from activebroker.pickling.pickler import loads; "
receiver += "print(loads(sys.stdin.buffer.read())())"
subprocess.run([sys.executable, "-c", receiver], input=dumps(facts), cwd="/", check=True)
print(facts())
"""


@pytest.mark.parametrize("home", ["__main__", "forms"])
def test_they_travel_by_value(tmp_path, home):
    (tmp_path / "forms.py").write_text(MODULE)
    (tmp_path / "main.py").write_text(MODULE * (home == "__main__") + SENDER.format(home))
    printed = subprocess.check_output([sys.executable, "main.py"], cwd=tmp_path, text=True)
    there, here = printed.splitlines()
    assert there == here


type Maybe[X] = X | None
type Same[X] = X
type Swapped[K, V] = dict[V, K]


def test_a_field_may_have_a_generic_alias():
    @dataclass
    class Aliased:
        a: Maybe[int]
        b: Same[str]
        c: Swapped[float, str]

    @dataclass
    class Spelt:
        a: int | None
        b: str
        c: dict[str, float]

    assert pa.schema(EventType.of(Aliased).schema) == pa.schema(EventType.of(Spelt).schema)
