"""Operators and states that an earlier release has stored continue. Never write a file again."""

from dataclasses import dataclass
from io import BytesIO
from pathlib import Path

import msgspec
import pytest
from block_store_for_tests import BlockStore
from driving_for_tests import Run, type_of

from activebroker.pickling.namespace import Namespace
from activebroker.shipping.portable import _Omitted, _PortableUnpickler
from activebroker.state.format import _HEAD, dumps, loads
from activebroker.windows import (
    Aggregate,
    Collect,
    Count,
    CountDistinct,
    First,
    Hopping,
    IntervalJoin,
    Last,
    Max,
    Mean,
    Min,
    Session,
    Sum,
    Tumbling,
)
from derivation.protocol import InBlocks

STORED = Path(__file__).with_name("stored") / "format-1.msgpack"
IN_BLOCKS = STORED.with_name("format-2.msgpack")


@dataclass(frozen=True)
class Payment:
    card: str
    at: int
    cents: int
    rate: float


def cases():
    """By name: an operator, its inputs, and its events."""
    payments = [Payment("abc"[at % 3], at, at * 7 % 5, at / 4) for at in range(40)]
    events = [("", "s", each) for each in payments]
    kinds = Count, CountDistinct, First, Last, Max, Mean, Min, Sum
    own = {f"{kind.__name__}_{f}": kind(f) for kind in kinds for f in ("cents", "rate")}
    own |= {"key": "card", "time": "at", "where": "cents > 0"}
    windows = {"tumbling": Tumbling(9), "hopping": Hopping(9, 4), "session": Session(4)}
    found = {
        name: (Aggregate(each, all=Collect("cents"), **own), Payment, events)
        for name, each in windows.items()
    }
    partial, final = Aggregate(Session(4), partial=True, **own).halves(type_of(Payment))
    sent = Run(partial, Payment).all(events)
    found["partial"] = partial, Payment, events
    found["final"] = final, sent.output.cls, [("", "s", each) for each in sent.results]
    join = IntervalJoin(key="card", time="at", between=(0, 4), how="full")
    found["join"] = join, {"l": Payment, "r": Payment}, [("lr"[e.at % 2], "s", e) for e in payments]
    return found


class WithoutCode(_PortableUnpickler):
    """Reads the state that is in one pickle with its operator's bytecode."""

    def find_class(self, module, name):
        if name == "_make_skeleton_class":
            return lambda _, name, *rest: Payment if name == "Payment" else _Omitted()
        return super().find_class(module, name)


def halfway(operator, inputs, events):
    found = Run(operator, inputs)
    found.feed(events[:22])
    return found


@pytest.mark.parametrize("name", ["tumbling", "hopping", "session", "partial", "final", "join"])
def test_a_stored_operator_continues_its_stored_state(name):
    operator, inputs, events = cases()[name]
    data = msgspec.msgpack.decode(STORED.read_bytes())[name]
    if name in ("final", "join"):  # these have bytecode of Python 3.11, and are deployed again
        _, state = WithoutCode(BytesIO(data[_HEAD:]), None).load()
        stored = operator
    else:
        stored, state = loads(data)
    resumed = halfway(stored, inputs, events)
    resumed.evaluation = stored.evaluation(resumed.context)
    resumed.evaluation.restore(state)
    assert stored.layout() == operator.layout() and resumed.evaluation.keys()
    found, wanted = resumed.all(events[22:]), Run(operator, inputs).all(events)
    assert found.ranks == wanted.ranks and found.results == wanted.results


def upgraded(name):
    """A run that has gained an aggregate, if it can; its checkpoints; and the events to come."""
    operator, inputs, events = cases()[name]
    run, store = Run(operator, inputs), BlockStore(100, [Payment])
    run.feed(events[:19])
    if isinstance(operator, Aggregate):
        (more := cases()[name][0]).aggregates["added"] = Count()
        run.upgrade(more)
    for event in events[19:22]:
        run.feed([event])
        store.save(run.evaluation)
    return run, store, events[22:]


def write():
    found = {name: upgraded(name) for name in cases()}
    with Namespace([Payment]).in_use():
        stored = {n: (dumps(r.operator), s.state, s.blocks) for n, (r, s, _) in found.items()}
    with IN_BLOCKS.open("xb") as file:
        file.write(msgspec.msgpack.encode(stored))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["tumbling", "hopping", "session", "partial", "final", "join"])
def test_a_state_in_blocks_continues(name):
    (resumed, store, rest), wanted = upgraded(name), upgraded(name)[0]
    form = dict[str, tuple[bytes, InBlocks, dict[str, bytes]]]
    code, store.state, store.blocks = msgspec.msgpack.decode(IN_BLOCKS.read_bytes(), type=form)[
        name
    ]
    with Namespace([Payment]).in_use():
        resumed.evaluation = store.load(loads(code).evaluation(resumed.context))
    assert resumed.evaluation.keys() and resumed.all(rest).results == wanted.all(rest).results
