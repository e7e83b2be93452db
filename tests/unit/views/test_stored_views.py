"""A data directory with views of format 1 keeps opening. To store another format, run this file."""

import shutil
import sys
import tempfile
from pathlib import Path

import pytest

import activebroker as ab
from activebroker.views import step
from activebroker.windows import Count, CountDistinct, Max, Sum, Top

pytestmark = pytest.mark.fast

STORED = Path(__file__).with_name("stored")


def shop(fabric):
    orders = fabric.channel("orders", ab.Json).table(key="id", deleted="gone", name="all")
    shops = fabric.channel("shops", ab.Json).table(key="id", name="places")
    pairs = orders.filter(lambda order: order["n"] > 0).join(shops, on="shop")
    rows = pairs.map(lambda pair: {"town": pair.right["town"], "x": pair.left["n"] / 4})
    sums = {"n": Count(), "x": Sum("x"), "top": Max("x"), "kinds": CountDistinct("x")}
    rows.aggregate(key="town", best=Top(2, by="x", field="id"), name="towns", **sums)


def publish(fabric, channel, rows):
    with fabric.channel(channel).supplier() as supplier:
        supplier.publish_batch(rows)


@pytest.mark.slow
def test_stored_views_continue(tmp_path):
    shutil.unpack_archive(STORED / "format_1.tar.xz", tmp_path, filter="data")
    with ab.Fabric(data=tmp_path) as fabric:
        fabric.apply(shop)  # another Python needs the code
        towns = fabric.view("towns")
        assert list(towns["Bern"].values()) == ["Bern", [99, 98], 99, 1237.5, 24.75, 99]
        publish(fabric, "orders", [{"id": 99, "gone": True}])
        publish(fabric, "shops", [{"id": 1, "town": "Thun"}])
        assert list(towns["Thun"].values()) == ["Thun", [98, 97], 98, 1212.75, 24.5, 98]
        assert "Bern" not in towns


def test_a_newer_step_is_refused_as_newer():
    newer = step.ViewStep.configured("filter", "id", __view_format__=step.FORMAT + 1)
    with pytest.raises(ab.errors.PayloadRefused, match="Upgrade activebroker"):
        newer()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        with ab.Fabric(data=folder) as fabric:
            fabric.apply(shop)
            publish(fabric, "shops", [{"id": 1, "town": "Bern"}])
            publish(fabric, "orders", [{"id": n, "shop": 1, "n": n} for n in range(100)])
            fabric.view("towns").sync()
        sys.stdout.write(shutil.make_archive(STORED / f"format_{step.FORMAT}", "xztar", folder))
