"""A state refers to the user's classes and functions by name, and is read with newer ones."""

import sys
import types
from dataclasses import replace

import pytest

from activebroker.core.errors import PayloadRefused
from activebroker.events import ANY, encode
from activebroker.runners.choice import make_runner
from activebroker.shipping.analysis.predicates import analyse
from activebroker.shipping.filter_spec import FilterSpec
from activebroker.shipping.packer import pack
from activebroker.shipping.payload import unpack

HEAD = """
import enum, activebroker as ab
from collections import defaultdict
from dataclasses import dataclass, field
from typing import NamedTuple
"""
FILTER = """
class {name}(ab.FIFOFilter):
    output = object
    def enqueue(self, event):
        if not hasattr(self, "kept"):
            self.kept = {kept}
        super().enqueue(event.replace({shown}))
"""


def runner_of(text, module, former=None):
    """Of the filter in a file that is gone, as a broker has it."""
    sys.modules[module] = made = types.ModuleType(module)
    try:
        exec(compile(HEAD + text, module, "exec", dont_inherit=True), vars(made))
    finally:
        del sys.modules[module]
    spec = FilterSpec.of(vars(made).get("New") or made.Old)
    envelope = pack(spec, ANY, analyse(spec, ANY), key=b"k")
    payload = unpack(envelope, b"k")
    if former is not None:
        payload = replace(payload, namespace=payload.namespace.after(former._payload.namespace))
    return make_runner(payload, envelope, "c")


def forwarded(runner):
    result = runner.run([encode(ANY, [0], "A", 0, 0)])
    assert not result.failures
    return [each for batch in result.batches for each in batch.contents()]


def carried(old, new, kept, shown="repr(self.kept)", new_kept=None, with_old=False):
    """What new code shows of the state of the old."""
    first = runner_of(old + FILTER.format(name="Old", kept=kept, shown=0), "first")
    forwarded(first)
    state = first.snapshot()
    assert b"CodeType" not in state["A"]
    text = new + FILTER.format(name="New", kept=new_kept or kept, shown=shown)
    second = runner_of(text, "second", first if with_old else None)
    second.restore(state)
    (made,) = forwarded(second)
    return made


def test_the_new_classes_and_functions_take_over():
    code = "class Box:\n def size(self): return {0}\ndef make(): return {0}\n"
    shown = "(self.kept[0].size(), self.kept[1][0], isinstance(self.kept[2], New))"
    kept = "Box(), defaultdict(make), self"
    assert carried(code.format(1), code.format(2), kept, shown) == (2, 2, True)


HEADS = [
    *("@dataclass\nclass V:", "@dataclass(slots=True)\nclass V:"),
    *("@dataclass(frozen=True, slots=True)\nclass V:", "class V(NamedTuple):"),
]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new"), [(old, new) for old in HEADS for new in HEADS if old == new or "@" in new]
)
def test_fields_go_by_name_and_new_ones_have_their_defaults(old, new):
    before = "\n a: int\n gone: int\n b: int\n"
    default = "field(default_factory=list)" if "@" in new else "[]"
    after = f"\n b: int\n a: int\n c: list = {default}\n"
    assert carried(old + before, new + after, "V(1, 2, 3)") == "V(b=3, a=1, c=[])"
    assert carried(old + before, new + before, "V(1, 2, 3)") == "V(a=1, gone=2, b=3)"


def test_a_member_goes_by_its_name():
    old, new = (f"State = enum.Enum('State', {each!r})\n" for each in ("NEW PAID", "A NEW PAID"))
    assert carried(old, new, "State.PAID") == "<State.PAID: 3>"
    with pytest.raises(PayloadRefused, match=r"refers to what is not here.*A"):
        carried(new, old, "State.A")


def test_a_class_that_the_new_code_lacks_is_named_or_taken_from_the_old_code():
    old = "@dataclass\nclass Visit:\n at: int\n"
    with pytest.raises(PayloadRefused, match="the class Visit of first") as refused:
        carried(old, "", "Visit(1)", new_kept="None")
    assert refused.value.cause == "unknown-name"
    assert carried(old, "", "Visit(1)", new_kept="None", with_old=True) == "Visit(at=1)"


def test_classes_of_one_name_are_not_mixed_up():
    text = """
def made(n):
    class Box:
        size = n
    return Box
Small, Large = made(1), made(2)
""" + FILTER.format(name="Old", kept="Small(), Large()", shown="[e.size for e in self.kept]")
    first, second = runner_of(text, "first"), runner_of(text, "first")
    forwarded(first)
    second.restore(first.snapshot())
    assert forwarded(second) == [[1, 2]]


@pytest.mark.parametrize(
    "helper",
    [
        "numbers = [0]\ndef helper():\n numbers[0] += 1\n return numbers[0]\n",
        "n = 0\ndef inner():\n global n\n n += 1\n return n\ndef helper(): return inner()\n",
    ],
)
def test_a_function_in_an_attribute_keeps_its_variables(helper):
    text = helper + FILTER.format(name="Old", kept="helper", shown="self.kept()")
    first, second = runner_of(text, "first"), runner_of(text, "first")
    assert forwarded(first) == [1]
    second.restore(first.snapshot())
    assert forwarded(second) == [2]


def test_a_function_that_has_changed_its_variables_takes_them_along():
    text = "seen = []\ndef Old(n):\n seen.append(n)\n return len(seen) == 2\n"
    first, second = runner_of(text, "first"), runner_of(text, "first")
    assert forwarded(first) == []
    second.restore(first.snapshot())
    assert forwarded(second) == [0]
