"""A task of Spark cannot fetch blocks, so a filter that moves there takes all its keys along."""

import pytest
from stored_keys_for_tests import Tally, Visit, visit_all

import activebroker as ab


@pytest.mark.slow
def test_a_filter_with_a_state_store_moves_to_spark_and_back(spark):
    class Large(Tally):
        def on_start(self):
            self.padding = str(self.key) * 1000

    with ab.Fabric(["atlanta"]) as fabric:
        visits = fabric.channel("visits", Visit)
        tallies = visits.derive(Large, at="atlanta")
        with tallies.subscribe() as events, visits.supplier("web") as web:
            for seen, to in enumerate(["spark", "atlanta", "consumer"], 1):
                assert visit_all(web, events, 1000) == {seen}
                tallies.move(to, timeout=120)
        assert not tallies.errors
