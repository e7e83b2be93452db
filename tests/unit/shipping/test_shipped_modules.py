"""The user's modules that a function imports are shipped, and others are checked."""

import importlib
import sys
from contextlib import contextmanager
from pathlib import Path
from textwrap import dedent

import msgspec
import pytest
from running_for_tests import KEY, batch, contents

import activebroker as ab
from activebroker.events import ANY
from activebroker.pickling.imports import MAGIC, imports_after
from activebroker.pickling.pickler import modules_in
from activebroker.runners.choice import make_runner
from activebroker.shipping.analysis.predicates import analyse
from activebroker.shipping.envelopes.signed_envelope import Envelope, verify
from activebroker.shipping.filter_spec import FilterSpec
from activebroker.shipping.packer import pack
from activebroker.shipping.payload import unpack
from activebroker.shipping.upgrades.next_version import version_of

STORED = Path(__file__).parents[1] / "compatibility/filters/modules-10.envelope"


@contextmanager
def project(folder, **files):
    """Modules that only this process has, and only meanwhile. `a__b` is the file a/b.py."""
    for name, text in files.items():
        file = folder / f"{name.replace('__', '/').replace('INIT', '__init__')}.py"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(dedent(text))
    sys.path.insert(0, str(folder))
    importlib.invalidate_caches()
    try:
        yield
    finally:
        sys.path.remove(str(folder))
        for name in [name for name in sys.modules if name.startswith("shop")]:
            del sys.modules[name]
        for file in folder.rglob("*.py*"):
            file.unlink()


def packed(filter):
    spec = filter if isinstance(filter, FilterSpec) else FilterSpec.of(filter)
    return pack(spec, ANY, analyse(spec, ANY), key=KEY, named=True)


def started(envelope):
    return make_runner(unpack(envelope, KEY), envelope, "derived")


def results(runner, *given):
    result = runner.run([batch(*given, cls=object)])
    assert not result.failures
    return contents(result)


def gross(order):
    from shop_rates import RATE

    return {"n": order["n"] * RATE}


class Model:
    def __init__(self):
        import shop_rates

        self.rate = shop_rates.RATE

    def __call__(self, batch):
        return {"n": batch["n"] * self.rate}


class Gross(ab.FIFOFilter):
    parameters = ("fee",)
    fee = 0

    def enqueue(self, event):
        self.forward({"n": gross(event.content)["n"] + self.fee})


PACKAGE = {
    "shop__INIT": "from .tax import rate",
    "shop__tax__INIT": "__all__ = ['table']\ndef rate():\n from ..base import TWO\n return TWO",
    "shop__tax__table": "import threading\nfrom .. import base\nLOCK = threading.Lock()\nTWO = 2",
    "shop__base": "from .tax import *\nTWO = 2",
    "shop__unused": "raise SystemExit",
    "shop_loose__deep__rates": "TWO = 2",
}


@pytest.mark.parametrize(
    "lines",
    [
        "import shop; return shop.rate()",
        "import shop.tax.table; return shop.tax.table.TWO",
        "import shop.tax.table as t; return t.base.TWO",
        "from .tax import table; return table.TWO",
        "from . import base; return base.table.TWO",
        "from shop_loose.deep import rates; return rates.TWO",
        "def inner():\n  from .base import TWO\n  return TWO\n return inner()",
    ],
)
def test_every_form_of_import_is_shipped(lines, tmp_path):
    with project(tmp_path, **PACKAGE, shop__main=f"def two(_):\n {lines}"):
        envelope = packed(ab.Map(importlib.import_module("shop.main").two, output=object))
        assert "shop.base" not in sys.modules
    assert "shop.unused" not in imports_after(envelope.body).sources
    assert results(started(envelope), 0) == [2]
    assert not [name for name in sys.modules if name.startswith("shop")]
    assert results(started(packed(unpack(envelope, KEY).spec)), 0) == [2]  # as in reconfigure


KINDS = """
    import enum
    class Mode(enum.Enum):
        ON = 1
    NAMES = {Mode.ON: "on"}
"""
KEEPS = """
    {}
    kept = []
    def name(_):
        import shop_kinds
        kept.append(({}Mode.ON, shop_kinds))
        return shop_kinds.NAMES[kept[0][0]], kept[0][1] is shop_kinds, len(kept)
"""


@pytest.mark.parametrize("how", [("", "shop_kinds."), ("from shop_kinds import Mode", "")])
def test_a_class_is_the_same_in_the_code_the_state_and_the_module(how, tmp_path):
    with project(tmp_path, shop_kinds=KINDS, shop=KEEPS.format(*how)):
        envelope = packed(ab.Map(importlib.import_module("shop").name))
    here, there = started(envelope), started(envelope)
    assert results(here, 0) == [("on", True, 1)]
    there.restore(here.snapshot())
    assert results(there, 0) == [("on", True, 2)]


def test_a_module_is_part_of_the_version_without_its_comments(tmp_path):
    versions = []
    for text in "RATE = 2", "RATE = 2  # twice", "RATE = 3":
        with project(tmp_path, shop_rates=text):
            versions.append(version_of(packed(ab.Map(gross))))
    versions.append(version_of(packed(ab.Map(gross))))  # as it was stored without the module
    assert [each.is_same(versions[0]) for each in versions] == [True, True, False, True]


def test_a_helper_in_a_folder_of_rules_is_shipped(fabric, tmp_path):
    rule = "def rule(event):\n from shop.rates import RATE\n return event['n'] > RATE"
    logs = fabric.channel("logs", ab.Json)
    with project(tmp_path, rules__aws__large=rule, rules__shop__rates="RATE = 2"):
        alerts = logs.derive_each(ab.load_rules(tmp_path / "rules"), at="atlanta")
    with alerts.subscribe(timeout=30) as events, logs.supplier() as gate:
        gate.publish_batch([{"n": 2}, {"n": 3}])
        assert next(iter(events)).content.content == {"n": 3}


def test_a_module_with_a_syntax_error_is_refused(tmp_path):
    refused = pytest.raises(ab.errors.InvalidFilter, match=r"shop_rates\.py, line 1")
    with project(tmp_path, shop_rates="RATE ="), refused:
        packed(ab.Map(gross))


def test_a_value_that_the_program_has_set_in_a_module_is_refused(fabric, tmp_path):
    with project(tmp_path, shop_rates="RATE = 2\nOTHER = 1"):
        importlib.import_module("shop_rates").RATE = 3
        with pytest.raises(ab.errors.InvalidFilter, match=r"in which shop_rates\.RATE has"):
            fabric.channel("orders", ab.Json).map(gross)


def test_stored_modules_are_read_and_newer_ones_refused():
    envelope = msgspec.msgpack.decode(STORED.read_bytes(), type=Envelope)
    verify(envelope, KEY)
    assert (envelope.version, modules_in(envelope.body).find("shop_rates", "RATE")) == (10, 2)
    with pytest.raises(ab.errors.PayloadRefused) as refused:
        imports_after(envelope.body.replace(b"\1" + MAGIC, b"\3" + MAGIC))
    assert refused.value.cause == "newer-format"


class Importing(ab.FIFOFilter):
    def enqueue(self, event):
        import always.inner  # noqa: F401

        if event.content:
            self.helper()
        try:
            import optional
        except ImportError:
            import fallback as optional
        import after

        self.forward((optional, after))

    def helper(self):
        import winreg  # noqa: F401

        with open(self):  # noqa: PTH123
            import sometimes  # noqa: F401

    def plot(self):
        import never  # noqa: F401


async def awaited(_):
    import always

    return always


def test_other_modules_are_told_apart_by_how_surely_they_are_needed():
    found = imports_after(packed(Importing).body)
    assert (found.required, found.possible) == (("always",), ("after", "always.inner", "sometimes"))
    assert imports_after(packed(awaited).body).required == ("always",)


@pytest.mark.slow
@pytest.mark.parametrize("brokers", ["plain"], indirect=True)
@pytest.mark.parametrize("filter", [ab.Map(gross), Gross, ab.MapBatches(Model, format="numpy")])
def test_filters_and_versions_have_their_own_module_of_one_name(joined, filter, tmp_path):
    orders = joined.channel(tmp_path.name, ab.Json)
    channels = []
    for rate in 2, 3:
        with project(tmp_path, shop_rates=f"RATE = {rate}"):
            channels.append(orders.derive(filter, at="atlanta"))
    readers, shop = [iter(each.subscribe(timeout=60)) for each in channels], orders.supplier()

    def next_results():
        shop.publish({"n": 1})
        return [next(each).content["n"] for each in readers]

    assert next_results() == [2, 3]
    with project(tmp_path, shop_rates="RATE = 5"):
        assert channels[0].upgrade(filter)
        assert not channels[0].upgrade(filter)
    channels[1].move(to="dallas")
    if filter is Gross:
        channels[1].reconfigure(fee=0)
    assert next_results() == [5, 3]
    orders.close()


@pytest.mark.spark
@pytest.mark.slow
def test_spark_gets_the_module(spark, tmp_path):
    from activebroker.spark import apply

    def is_large(row):
        import shop_rates

        return row.id > shop_rates.RATE

    with project(tmp_path, shop_rates="RATE = 2"):
        large = apply(spark.range(5), is_large)
    assert sorted(row.id for row in large.collect()) == [3, 4]
