"""A search by time is not misled by the clock of one supplier, nor by that of the log."""

import pytest
from log_for_tests import TICK, ticks

from activebroker.log import Log, Reader

START, HOUR = 1_600_000_000 * 10**9, 3600 * 10**9


def write(path, rounds, log_lead=0, **options):
    """Append a round each hour: one event of each supplier, whose clock is some hours ahead."""
    now = START
    with Log.open(path, TICK, clock=lambda: now + log_lead * HOUR, **options) as log:
        for hour, leads in enumerate(rounds):
            now = START + hour * HOUR
            log.append([ticks(name, hour, 1, now + lead * HOUR) for name, lead in leads.items()])
    return Reader(path, TICK)


@pytest.mark.parametrize("segment_bytes", [1, 1 << 20])
@pytest.mark.parametrize("lead", [4, 900_000])
@pytest.mark.parametrize("wrong", [1, 10])
def test_older_events_behind_a_fast_clock_are_left_out(tmp_path, wrong, lead, segment_bytes):
    now = START + 10 * HOUR
    rounds = [{"fast": lead, "good": 0}] * wrong + [{"good": 0}] * (10 - wrong)
    with write(tmp_path, rounds, segment_bytes=segment_bytes) as reader:
        for hour in range(8):
            assert reader.position_of(START + hour * HOUR, now) == sum(map(len, rounds[:hour]))


@pytest.mark.parametrize("log_lead", [-400_000, -3, 3])
def test_a_wrong_clock_of_the_log_hides_no_event(tmp_path, log_lead):
    with write(tmp_path, [{"good": 0, "backlog": -50}] * 8, log_lead) as reader:
        now = START + (8 + log_lead) * HOUR
        for hour in range(8):
            assert reader.position_of(START + hour * HOUR, now) == 2 * hour
