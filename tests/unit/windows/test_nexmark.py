"""Each query of Nexmark has DuckDB's final results."""

import pytest

from benchmarks.nexmark import events, in_activebroker, in_duckdb
from benchmarks.nexmark.queries import QUERIES


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    events.write(path := tmp_path_factory.mktemp("nexmark"), 25_000)
    return path


@pytest.mark.slow
@pytest.mark.parametrize("query", QUERIES)
def test_the_final_results_are_those_of_duckdb(query, folder, tmp_path):
    in_activebroker.run(query, folder, tmp_path, (batches := []).append)
    assert not in_duckdb.difference(query, folder, tmp_path / "output", batches)
