"""Filters that are loaded side by side may import the same packages, in any order."""

import subprocess
import sys

import pytest
from processes_for_tests import Programs

import activebroker as ab

PACKAGE = """
import time
time.sleep(0.3)  # the other thread begins with the module meanwhile
RATE = 2
from shop.prices import doubled
"""
MODULE = """
from shop import RATE
def doubled(n):
    return RATE * n
"""
PROGRAM = """
import sys, time
import activebroker as ab

def by_package(row):
    import shop
    return {"n": shop.doubled(row["n"])}

def by_module(row):
    time.sleep(0.1)
    from shop.prices import doubled
    return {"n": doubled(row["n"])}

with ab.Fabric(["hub"]) as fabric:
    from concurrent.futures import ThreadPoolExecutor
    with ThreadPoolExecutor() as threads:
        print([each["n"] for each in threads.map(lambda f: f({"n": 4}), [by_package, by_module])])
"""
PIPELINE = """
import sys
import activebroker as ab
from activebroker.windows import Aggregate, Count, Sum, Tumbling

def plant(fabric):
    clean = fabric.channel("readings", ab.Json).map(lambda row: row | {"v": row["raw"] * 2})
    clean.derive(Aggregate(Tumbling(5), key="pump", time="at", total=Sum("v")), name="sums")
    orders = fabric.channel("orders", ab.Json).table(key="id")
    orders.filter(lambda row: row["cents"] % 3).aggregate(key="region", n=Count(), name="totals")

with ab.connect(sys.argv[1]) as fabric:
    fabric.apply(plant, at=ab.Auto())
print("applied")
"""


def test_one_thread_begins_with_a_package_and_another_with_its_module(tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").write_text(PACKAGE)
    (tmp_path / "shop/prices.py").write_text(MODULE)
    (tmp_path / "main.py").write_text(PROGRAM)
    printed = subprocess.check_output([sys.executable, "main.py"], cwd=tmp_path, text=True)
    assert printed == "[8, 8]\n"


@pytest.mark.slow
def test_a_fresh_broker_takes_a_window_beside_a_view(tmp_path):
    with Programs(tmp_path, ab.generate_key()) as programs:
        _, address = programs.broker("hub")
        assert programs.run(PIPELINE, address).line() == "applied"
