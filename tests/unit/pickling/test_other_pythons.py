"""Pickled code runs under another version of Python, from its source."""

import subprocess
import sys

import pytest
from pythons_for_tests import as_if_another_python, other_python

from activebroker.core.errors import PayloadRefused
from activebroker.pickling.pickler import dump_code, dumps, loads

# Each function `case_…` returns a value that shows whether its constructs work.
CODE = '''
import asyncio, collections, contextlib, dataclasses, enum, functools, re, typing
from abc import ABC, abstractmethod

LIMIT = 3
type Pair[T] = tuple[T, T]

def factory(step):
    count = 0
    def counter(times=1, *more, scale=2, **rest):
        nonlocal count
        count += step * times * scale
        return count
    return counter

counter = factory(5)
twins = [lambda x: x + 1, lambda x: x * 2, lambda é="ü": lambda: (é,
    LIMIT)]

def case_closures():
    return counter(), counter(2, scale=1), twins[0](4), twins[1](4), twins[2]()()

class Base(ABC):
    __hidden = 4
    @abstractmethod
    def name(self): ...
    def size(self):
        return self.__hidden + sum(self.__hidden for _ in range(2))

class Child(Base):
    def name(self):
        return __class__.__name__
    def size(self):
        return super().size() + 1
    @property
    def twice(self):
        return 2 * self.size()
    @functools.cached_property
    def once(self):
        class Inner:
            def get(inner): return self.size()
        return Inner().get(), Inner.__qualname__
    @classmethod
    def make(cls): return cls()

def case_classes():
    child = Child.make()
    return child.name(), child.twice, child.once

@dataclasses.dataclass(frozen=True, order=True)
class Point:
    x: int
    y: int = 2
    tags: tuple = dataclasses.field(default_factory=tuple, compare=False, repr=False)

@dataclasses.dataclass(slots=True, kw_only=True)
class Scaled:
    unit: typing.ClassVar[str] = "m"
    size: float
    factor: dataclasses.InitVar[int] = 2
    seen: list = dataclasses.field(default_factory=list, init=False)
    def __post_init__(self, factor):
        self.size *= factor

@dataclasses.dataclass(frozen=True)
class Named(Point):
    name: str = "a"
    def __repr__(self): return "own"

def case_dataclasses():
    with contextlib.suppress(dataclasses.FrozenInstanceError):
        Point(1).z = 1
        return "not frozen"
    other = dataclasses.replace(Point(1), y=5)
    return (repr(other), other > Point(1), len({Point(1), Point(1, tags=(1,))}), Scaled(size=2),
        dataclasses.asdict(Named(1)), repr(Named(1)), Named(1) == Named(1), Scaled.unit)

Row = collections.namedtuple("Row", "a b", defaults=[7])

class Typed(typing.NamedTuple):
    a: int
    def double(self): return 2 * self.a

class Level(enum.IntEnum):
    LOW, HIGH = 1, 2
    def next(self): return Level(self + 1)

class Keys(typing.TypedDict):
    a: int

def case_records():
    return Row(1)._replace(a=2)._asdict(), Typed(3).double(), Level.LOW.next().name, Keys(a=1)

def logged(function):
    @functools.wraps(function)
    def wrapper(*args):
        return ["logged", function(*args)]
    return wrapper

@logged
@functools.lru_cache(maxsize=LIMIT)
def fib(n: int = (lambda: 1)()) -> "int":
    """A text
at the margin."""
    return n if n < 2 else fib(n - 1)[1] + fib(n - 2)[1]

@contextlib.contextmanager
def opened(log):
    try:
        yield log
    finally:
        log.append("closed")

@functools.singledispatch
def kind(value): return "any"

@kind.register
def _(value: int): return "int"

def first[T](pair: Pair[T]) -> T:
    return T.__name__, pair[0]

def case_decorators():
    with opened([]) as log:
        log.append(fib(10))
    return log, kind(1), kind(""), first((1, 2))

async def later(n):
    await asyncio.sleep(0)
    return [each async for each in count(n)]

async def count(n):
    for each in range(n):
        yield each

def case_statements():
    global LIMIT
    match {"a": [1, 2]}:
        case {"a": [one, *rest]} if (found := re.match("a+", "aab")):
            text = f"{one:>3}{rest!r}{found[0]}{"x"}"
    try:
        raise ExceptionGroup("", [KeyError(1)])
    except* KeyError:
        LIMIT += 0
    return text, asyncio.run(later(2))

def fails():
    value = 0
    return 1 / value

def case_lines():
    try:
        fails()
    except ZeroDivisionError as error:
        place = error.__traceback__.tb_next
        return place.tb_lineno, place.tb_frame.f_code.co_qualname
'''
WRITE = """
import sys, cases
from activebroker.pickling.pickler import dump_code
found = {name: each for name, each in vars(cases).items() if name.startswith("case_")}
open("cases.pickle", "wb").write(dump_code(found))
print({name: repr(each()) for name, each in found.items()})
"""
READ = """
import sys
from activebroker.pickling.pickler import dump_code, loads
found = loads(open("cases.pickle", "rb").read())
open("cases.pickle", "wb").write(dump_code(found))
print({name: repr(each()) for name, each in found.items()})
"""


@pytest.mark.parametrize("direction", [1, -1])
def test_code_passes_to_the_other_python_and_back_without_its_file(tmp_path, direction):
    def run(python, program):
        done = subprocess.run([python, "-c", program], cwd=tmp_path, capture_output=True, text=True)
        assert not done.returncode, done.stderr
        return eval(done.stdout)

    one, other = [sys.executable, other_python()][::direction]
    (tmp_path / "cases.py").write_text(CODE, encoding="utf-8")
    expected = run(one, WRITE)
    (tmp_path / "cases.py").unlink()
    assert len(expected) == 7
    assert run(other, READ) == expected
    assert run(one, READ) == expected


def scaler(factor):
    return [lambda x: x + factor, lambda x: x * factor]


@pytest.mark.fast
def test_a_lambda_that_shipped_code_makes_has_its_source(monkeypatch):
    shipped = loads(
        dump_code(scaler).replace(scaler.__code__.co_filename.encode(), b"x" * len(__file__))
    )
    assert shipped.__code__.co_filename != __file__
    state = dumps(shipped(3))
    as_if_another_python(monkeypatch)
    assert [each(4) for each in loads(state)] == [7, 12]


@pytest.mark.fast
@pytest.mark.parametrize("kind", ["function", "code"])
def test_only_code_without_source_is_refused(monkeypatch, kind):
    exec("async def hidden():\n    async with x as y:\n        yield y", names := {})
    data = dumps(names["hidden"] if kind == "function" else names["hidden"].__code__)
    assert loads(data)
    as_if_another_python(monkeypatch)
    with pytest.raises(PayloadRefused, match=r"hidden \(line 1 of <string>\) was compiled by"):
        loads(data)
