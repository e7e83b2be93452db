"""A step of a pipeline may name a SparkPlace."""

import os
from itertools import islice

import pytest

import activebroker as ab
from activebroker.spark import SparkPlace

pytestmark = [pytest.mark.spark, pytest.mark.slow, pytest.mark.timeout(300)]


def test_the_step_runs_on_spark_after_each_revision(fabric, spark):
    def shop(fabric, factor=2):
        def scaled(each):
            return {"n": factor * each["n"], "pid": os.getpid()}

        numbers = fabric.channel("numbers", ab.Json)
        numbers.map(scaled, stateless=True, at=SparkPlace(), name="scaled")

    fabric.apply(shop)
    numbers = fabric.channel("numbers", ab.Json)
    with fabric.channel("scaled").subscribe(timeout=120) as events, numbers.supplier() as supplier:
        for factor in (2, 3):
            fabric.apply(lambda each, factor=factor: shop(each, factor), name="shop")
            supplier.publish_batch([{"n": n} for n in range(10)])
            got = [each.content for each in islice(events, 10)]
            assert [each["n"] for each in got] == [factor * n for n in range(10)]
            assert os.getpid() not in {each["pid"] for each in got}
