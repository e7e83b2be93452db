"""On Spark, a pure step is spared unwanted rows, and arrays are nested."""

from dataclasses import dataclass
from typing import Annotated

import numpy as np
import pytest

import activebroker as ab
from activebroker import spark as on_spark

pytestmark = [
    pytest.mark.slow,
    pytest.mark.spark,
    pytest.mark.timeout(300),  # the first one starts Spark, slow on a busy machine
    pytest.mark.filterwarnings("ignore:PySpark does not yet fully support pandas:FutureWarning"),
]


@dataclass(frozen=True)
class Level:
    id: int


@dataclass(frozen=True)
class Waves:
    level: int
    values: Annotated[np.ndarray, ab.Shape(None, 1, dtype="complex64")]


def test_a_pure_step_gets_only_the_wanted_rows(spark, tmp_path):
    def to_waves(row):
        (tmp_path / str(row.id)).touch()
        return Waves(row.id, np.full((row.id, 1), 1 + 2j, np.complex64))

    def pipeline(fabric):
        waves = fabric.channel("levels", Level).map(to_waves, pure=True)
        waves.derive(lambda each: each.level == 2, name="second")

    second = on_spark.run(pipeline, {"levels": spark.range(5)})["second"]
    assert second.dtypes[1] == ("values", "array<array<struct<real:float,imag:float>>>")
    assert [row.asDict(True) for row in second.collect()] == [
        {"level": 2, "values": [[{"real": 1.0, "imag": 2.0}]] * 2}
    ]
    assert [each.name for each in tmp_path.iterdir()] == ["2"]


def test_apply_reads_the_arrays_that_it_writes(spark):
    def to_waves(row):
        return [Waves(row.id, np.full((row.id, 1), 1j, np.complex64))]

    waves = on_spark.apply(spark.range(3), ab.FlatMap(to_waves, pure=True), event_type=Level)
    sums = ab.Map(lambda each: Level(int(each.values.sum().imag)), pure=True)
    assert sorted(row.id for row in on_spark.apply(waves, sums, event_type=Waves).collect()) == [
        0,
        1,
        2,
    ]
