"""The source of `run --spool` without `--follow`, over a log that changes between runs."""

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from file_calls_for_tests import Reading, append, lines, packed, read

from activebroker.io.files.finisher import PeriodicSource

pytestmark = pytest.mark.fast


def run(path, before=None):
    return read(path, before and before.positions, kind=PeriodicSource)


@pytest.mark.parametrize("how", ["renamed", "truncated", "compressed"])
@pytest.mark.parametrize("new", [[], [3]])
def test_a_rotation_between_runs_loses_and_repeats_nothing(tmp_path, how, new):
    append(path := tmp_path / "app.log", lines(0, 1))
    first = run(path)
    append(path, lines(2))
    old = tmp_path / ("app.log.1.gz" if how == "compressed" else "app.log.1")
    if how == "renamed":
        path.rename(old)
    else:
        old.write_bytes(packed(path.read_bytes(), old))
    path.write_bytes(lines(*new))
    second = run(path, first)
    assert (first.numbers, second.numbers) == ([0, 1], [2, *new])
    append(path, lines(4))
    assert run(path, second).numbers == [4]
    with Reading(path, second.positions, follow=True) as following:
        assert following.settle() == [4]


def test_a_run_ends_though_its_file_grows_and_splits_no_line(tmp_path):
    data = lines(*range(200))
    append(path := tmp_path / "app.jsonl", data[:100])
    with Reading(path, kind=PeriodicSource) as first:
        while first.step(0.1) is not None:
            size = path.stat().st_size
            assert size < len(data)
            append(path, data[size : size + 101])
    append(path, data[path.stat().st_size : -1])
    assert first.numbers and first.numbers + run(path, first).numbers == [*range(200)]


@pytest.mark.parametrize("name", ["a.parquet", "a.json", "a.jsonl.gz", "a.csv"])
def test_a_complete_file_is_read_once(tmp_path, name):
    path = tmp_path / name
    if name == "a.parquet":
        pq.write_table(pa.table({"n": [1], "text": ["x"]}), path)
    else:
        texts = {"a.json": b"[%s]" % lines(1), "a.csv": b"n,text\n1,x"}
        path.write_bytes(packed(texts.get(name, lines(1)), name))
    first = run(path)
    assert first.numbers == [1]
    assert run(path, first).numbers == []
