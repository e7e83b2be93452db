"""Windows that Spark computes by itself have the results and losses of plain Python."""

import math
import subprocess
import sys
from dataclasses import asdict, dataclass
from datetime import timedelta
from random import Random

import pyarrow.parquet as pq
import pytest
from dataframes_for_tests import (
    in_one_query,
    is_native,
    read_columns,
    settings,
    shown,
    table_of,
)
from pyspark.errors import SparkRuntimeException
from tricky_filters_for_tests import rows

from activebroker import windows as w
from activebroker.events import type_of
from activebroker.spark import apply
from activebroker.testing import run_filter

pytestmark = [
    pytest.mark.spark,
    pytest.mark.timeout(600),
    pytest.mark.filterwarnings("ignore:PySpark does not yet fully support pandas:FutureWarning"),
]

TABLE = rows(120).drop_columns(["r", "tags", "q"])
FIELDS = ["i", "k", "f", "e", "g", "s", "m", "d", "at", "seen", "b", "y"]
SHAPES = {
    "k": [w.Tumbling(5, offset=-2), w.Hopping(7, 3)],
    "i": [w.Hopping(2**59, 2**58, offset=1), w.Tumbling(timedelta(seconds=4))],
    "f": [w.Tumbling(0.1), w.Hopping(2.5, 0.75, offset=0.1)],
    "e": [w.Hopping(0.3, 0.1), w.Tumbling(100)],
    "at": [w.Tumbling(1800), w.Hopping(86400, 36000, offset=0.5)],
    "seen": [w.Hopping(7200, 3600), w.Tumbling(timedelta(days=7), offset=-3600)],
}


@pytest.fixture(scope="module")
def frame(spark, tmp_path_factory):
    pq.write_table(TABLE, path := tmp_path_factory.mktemp("windows") / "rows.parquet")
    return spark.read.parquet(str(path))


def drawn(time, shape):
    draw = Random(f"{time} {shape}")
    kinds = [w.Count, w.Min, w.Max, draw.choice([w.CountDistinct, w.First, w.Last])]
    values = {f"a{n}": kind(draw.choice(FIELDS)) for n, kind in enumerate(kinds)}
    values |= {"sum": w.Sum(draw.choice("ijjkb")), "mean": w.Mean(draw.choice("ijjtb"))}
    values |= {"count": w.Count(), "last": w.Last(draw.choice(FIELDS), skip_none=True)}
    where = draw.choice([None, "t > 0", lambda row: row.u != "É"])
    key = tuple(draw.sample(FIELDS, draw.randrange(3))) or None
    return w.Aggregate(shape, key=key, time=time, where=where, **values)


def in_python(window):
    def time(row):
        value = row[window.time]
        return (0, 0) if value is None or value != value else (1, value)

    cls = type_of(TABLE.schema).cls
    return run_filter(window, [cls(**row) for row in sorted(TABLE.to_pylist(), key=time)])


@pytest.mark.slow
@pytest.mark.parametrize("ansi", [False, True])
def test_generated_windows(spark, frame, ansi):
    windows = [drawn(time, shapes[ansi]) for time, shapes in SHAPES.items()]
    losses = [spark.sparkContext.accumulator(0) for _ in windows]
    with settings(spark, ansi):
        pairs = zip(windows, losses, strict=True)
        frames = [apply(frame, window, on_error="skip", lost=lost) for window, lost in pairs]
        assert all(is_native(df) and "number" not in read_columns(df) for df in frames)
        found = in_one_query(frames)
    for window, lost, results in zip(windows, losses, found, strict=True):
        expected = in_python(window)
        assert results == shown(map(asdict, expected.contents)), window.describe()
        assert results and lost.value == len(expected.errors), window.describe()


def test_a_window_reads_its_columns_and_runs_no_python(frame):
    df = apply(frame, w.Aggregate(w.Tumbling(5), key="s", time="k", where="t > 0", n=w.Sum("i")))
    assert is_native(df) and read_columns(df) == {"s", "k", "t", "i"}


@pytest.mark.slow
def test_both_ways_have_one_schema(frame):
    for time in ("k", "f", "at", "seen"):
        given = {"key": ("s", "t"), "time": time, "n": w.Count(), "x": w.Max("g"), "y": w.Mean("b")}
        window = w.Aggregate(w.Tumbling(5), **given)
        assert apply(frame, window).schema == apply(frame, window, order_by="number").schema


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shape", "options", "read"),
    [
        (w.Tumbling(50), {"x": w.Sum("f")}, "f"),
        (w.Tumbling(50), {"x": w.Count(), "where": lambda row: math.sin(row.k or 0) > 0}, "k"),
        (w.Tumbling(50), {"x": w.Count(), "key": lambda row: str(row.s).title()}, "s"),
        (w.Tumbling(86400, zone="Asia/Kolkata"), {"x": w.Count("s")}, "s"),
        (w.Tumbling(months=1, offset=50), {"x": w.Count("s")}, "s"),
        (w.Hopping(86400, 3600, zone="Asia/Kolkata"), {"x": w.Count("s")}, "s"),
        (w.Sliding(50, bounds="range"), {"x": w.Quantile("k", 0.5)}, "k"),
        (w.Session(2), {"x": w.Collect("u")}, "u"),
    ],
)
def test_other_windows_get_their_columns_in_python(frame, shape, options, read):
    df = apply(frame, window := w.Aggregate(shape, time="number", **options))
    assert not is_native(df) and read_columns(df) == {"number", read}
    assert shown(table_of(df).to_pylist()) == shown(map(asdict, in_python(window).contents))


@dataclass
class Strict:
    number: int
    s: str


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "type_", "said"),
    [
        ({"time": "k"}, None, "no time that Aggregate can use in 'k'.*\"k\":null"),
        ({"time": "number", "key": "s"}, Strict, "field 's': expected str, got null"),
        ({"time": "number", "key": "j", "x": w.Sum("j")}, None, r"too large \(x\)"),
    ],
)
def test_what_would_be_lost_fails_the_job(frame, options, type_, said):
    df = apply(frame, w.Aggregate(w.Tumbling(500), n=w.Count(), **options), event_type=type_)
    with pytest.raises(SparkRuntimeException, match=f"{said}.*on_error='skip'"):
        df.count()


def test_a_local_session_has_a_shuffle_partition_for_each_core(spark):
    assert spark.conf.get("spark.sql.shuffle.partitions") == "2"


@pytest.mark.slow
def test_the_users_shuffle_partitions_stay(tmp_path, monkeypatch):
    (tmp_path / "spark-defaults.conf").write_text("spark.sql.shuffle.partitions 200\n")
    monkeypatch.setenv("SPARK_CONF_DIR", str(tmp_path))
    program = "from activebroker.spark import session\n"
    program += "assert session().conf.get('spark.sql.shuffle.partitions') == '200'"
    subprocess.run([sys.executable, "-c", program], check=True)
