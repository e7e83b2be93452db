"""Upgrades and reconfigurations while events wait for a watermark."""

from dataclasses import dataclass

import pytest
from brokers_for_tests import until

import activebroker as ab
from activebroker.core.errors import InvalidFilter


@dataclass(frozen=True)
class Reading:
    site: str
    at: int
    level: int


class Above(ab.KeyedFilter):
    key, time, shared, lateness = "site", "at", True, 10
    watermark = ab.Watermark()
    parameters, limit = ("limit",), 1

    def enqueue(self, event):
        if event.content.level > self.limit:
            super().enqueue(event)


@pytest.mark.slow(sample=2, ci=True)
@pytest.mark.parametrize("at", ["atlanta", ["atlanta", "dallas"]])
def test_another_predicate_for_waiting_events_is_reported(fabric, caplog, at):
    readings = fabric.channel("readings", Reading)
    high = readings.derive(Above, at=at, name="high")
    with high.subscribe(timeout=30) as events:
        with readings.supplier() as supplier:
            supplier.publish_batch([Reading("oslo", level, level) for level in (1, 2, 3)])
            supplier.flush(acknowledged=True)
            high.reconfigure(limit=2)
        until(lambda: "'high' selects other events now. 2 events" in caplog.text, "the warning")
        readings.close()
        assert [event.content.level for event in events] == [3]


def test_rules_in_time_order_say_how_they_can_change(fabric):
    plain = {"oslo": lambda reading: reading.site == "oslo"}
    matches = fabric.channel("readings", Reading).derive_each(plain | {"high": Above}, at="atlanta")
    with pytest.raises(InvalidFilter, match="has to keep one keyed rule"):
        matches.upgrade(plain)
    with pytest.raises(InvalidFilter, match="give the changed rules to upgrade"):
        matches.reconfigure(lateness=50)
