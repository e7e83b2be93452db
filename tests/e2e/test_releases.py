"""A revision says what runs: its package, its data files and its model, on any Python."""

import shutil
import sys
import threading
import time
from collections import Counter, defaultdict
from contextlib import contextmanager
from itertools import groupby

import pytest
from brokers_for_tests import until
from pythons_for_tests import other_python
from releases_for_tests import NAMES, Brokers, install, train

import activebroker as ab
from activebroker.pickling import file_cache, origins


@contextmanager
def flowing(fabric, source, results, content):
    """Publish numbered events steadily. Gives the contents that arrive, which are all in the
    end."""
    got, sent, stop = [], [0], threading.Event()
    subscription = fabric.channel(results).subscribe(lambda event: got.append(event.content))

    def publish():
        with fabric.channel(source).supplier("till") as supplier:
            while not stop.wait(0.02):
                sent[0] += 1
                supplier.publish(content(sent[0]))

    (thread := threading.Thread(target=publish)).start()
    try:
        yield got
    finally:
        stop.set()
        thread.join()
    until(lambda: len(got) >= sent[0], "all results have come", 60)
    subscription.close()
    assert [each["n"] for each in got] == [*range(1, sent[0] + 1)]


def more(got):
    count = len(got)
    until(lambda: len(got) > count + 20, "results keep coming", 90)


def place_of(fabric, name):
    (row,) = (each for each in fabric.status()["channels"] if each["name"] == name)
    return row["stages"][0]["node"]


@pytest.mark.promise
@pytest.mark.timeout(400)
def test_each_event_has_the_result_of_one_revision_of_a_package_and_its_model(tmp_path):
    model, site = tmp_path / "model.joblib", install(tmp_path, "0.1", bonus=100, vat=19)
    train(model, 1000)
    with Brokers(tmp_path) as brokers, brokers.connect() as fabric:

        def apply(message, code=0):
            given = {"MODEL": str(model), "PYTHONPATH": str(site), "GITHUB_ACTOR": "release-job"}
            done = brokers.command("apply", "shop.job:shop", "-m", message, **given)
            assert done.returncode == code, done.stdout + done.stderr
            return done.stdout + done.stderr

        apply("First")
        with flowing(fabric, "orders", "scored", lambda n: {"n": n}) as got:
            more(got)
            install(tmp_path, "0.2", bonus=200, vat=7)
            said = apply("A new release")
            for part in (
                "package shop: 0.1 -> 0.2",
                "constant BONUS: 100 -> 200",
                "data files of shop",
            ):
                assert part in said
            more(got)
            train(model, 2000)
            assert "file model.joblib" in apply("A new model")
            more(got)
            model.write_bytes(b"half a download")
            assert "self.model = joblib.load(path)" in " ".join(apply("Broken", 2).split())
            more(got)
            model.unlink()
            shutil.rmtree(site)
            fabric.rollback("shop", message="The old model was better")
            more(got)
            brokers.stop(place_of(fabric, "scored"), kill=True)
            more(got)
        terms = (divmod(each["score"], 1000) for each in got)
        seen = [(slope // e["n"], rest) for (slope, rest), e in zip(terms, got, strict=True)]
        assert [each for each, _ in groupby(seen)] == [(1, 119), (1, 207), (2, 207), (1, 207)]
        assert not list(fabric.channel("scored").errors)
        history = fabric.pipelines()
    assert [each["message"][:9] for each in history] == [
        "First",
        "A new rel",
        "A new mod",
        "The old m",
    ]
    assert history[1]["author"] == "release-job" and "BONUS" in history[1]["changes"][0]


@pytest.fixture
def shop(tmp_path, monkeypatch):
    """The pipeline of an installed release. No process but this one has its package."""
    monkeypatch.syspath_prepend(site := install(tmp_path, "0.1", bonus=100, vat=19))
    (site / "shop" / tmp_path.name).touch()  # so that no other test has these contents
    train(tmp_path / tmp_path.name, 1000)
    monkeypatch.setenv("MODEL", str(tmp_path / tmp_path.name))
    monkeypatch.setattr(origins, "_claimed", {})
    from shop.job import shop

    yield shop
    for name in [each for each in sys.modules if each.partition(".")[0] == "shop"]:
        del sys.modules[name]


def forget_copies():
    """As if the other processes were on other machines."""
    while file_cache._captured:
        shutil.rmtree(file_cache._captured.popitem()[1][1].content.path.parents[1])


@pytest.mark.ray
@pytest.mark.slow
def test_the_step_runs_on_ray_actors(ray_fabric, shop):
    from ray_deploy import RayPlace

    ray_fabric.apply(shop)
    forget_copies()
    with flowing(ray_fabric, "orders", "scored", lambda n: {"n": n}) as got:
        ray_fabric.channel("scored").move(to=RayPlace(cpus=0), timeout=90)
        assert place_of(ray_fabric, "scored") not in NAMES
        more(got)
    assert all(each["score"] == 1000 * each["n"] + 119 for each in got)
    ray_fabric.apply(lambda fabric: None, name="shop", prune=True)
    ray_fabric.channel("orders").close()


@pytest.mark.spark
@pytest.mark.slow
def test_the_step_runs_on_spark_and_a_broken_model_fails_the_query(spark, shop, tmp_path):
    from activebroker.spark import run

    def scores():
        rows = spark.createDataFrame([('{"n": 1}',), ('{"n": 2}',)], "value string")
        scored = run(shop, inputs={"orders": rows})["scored"]
        forget_copies()
        return sorted(str(each) for each in scored.collect())

    first, second = scores()
    assert "1119" in first and "2119" in second
    (tmp_path / tmp_path.name).write_bytes(b"half a download")
    with pytest.raises(Exception, match=r"(?s)FilterStopped.*joblib"):
        scores()


class Totals(ab.KeyedFilter):
    key = "card"

    def __init__(self):
        self.seen = defaultdict(lambda: STEP)

    def enqueue(self, event):
        order = event.content
        self.seen[order["n"] % 2] += order["n"]
        self.forward({"n": order["n"], "total": self.seen[order["n"] % 2]})


STEP = 5


def payments(tag):
    def payments(fabric):
        totals = fabric.channel("orders", ab.Json).derive(Totals, name="totals")
        totals.map(lambda row: row | {"tag": tag.title()}, name="tagged")

    return payments


@pytest.mark.promise
@pytest.mark.timeout(400)
def test_brokers_pass_to_another_python_one_by_one(tmp_path):
    with Brokers(tmp_path) as brokers, brokers.connect() as fabric:
        fabric.apply(payments("one"))
        fabric.apply(payments("two"))
        with flowing(fabric, "orders", "tagged", lambda n: {"n": n, "card": n % 3}) as got:
            for name in NAMES:
                more(got)
                brokers.stop(name)
                brokers.start(name, python=other_python())
                until(lambda: is_whole(fabric), "all copies are current", 60)
            more(got)
            assert fabric.rollback("payments").summary == "1 changed"
            more(got)
    totals, expected = Counter(), []
    for n in range(1, len(got) + 1):
        totals[n % 3, n % 2] += n
        expected.append(STEP + totals[n % 3, n % 2])
    assert [each["total"] for each in got] == expected
    assert [tag for tag, _ in groupby(each["tag"] for each in got)] == ["Two", "One"]


def is_whole(fabric):
    time.sleep(0.5)
    return [each["state"] for each in fabric.status()["data"]["copies"]].count("absent") == 0
