"""A compressed log behaves as a plain one."""

import os

import pytest
from log_for_tests import TICK, crash, ended, flipped, placed, segments_of, stored, ticks, write_log

from activebroker.core.errors import Cause, LogDamaged, LogUnavailable
from activebroker.events import dump
from activebroker.log import Log, Reader, Skip, copy_log
from predicate_extract import Predicate

pytestmark = pytest.mark.fast

RECORDS = [ticks("a", 0, 1), ticks("b", 0, 20), ticks("a", 1, 10_000), ended("b", 21)]


def test_it_is_smaller_and_is_read_and_copied(tmp_path):
    write_log(tmp_path / "plain", [RECORDS])
    expected = write_log(tmp_path / "packed", [RECORDS], compression=True)
    copy_log(tmp_path / "packed", tmp_path / "copy")
    assert stored(tmp_path / "copy") == expected
    plain, packed = (segments_of(tmp_path / each)[0].read_bytes() for each in ("plain", "packed"))
    assert len(packed) < len(plain) / 20
    assert (plain[7], packed[7]) == (1, 2) and b"compressed" not in plain


def test_the_option_may_change(tmp_path):
    records = [ticks("a", 100 * n, 100) for n in range(4)]
    for record, option in zip(records, (False, True, True, False), strict=True):
        write_log(tmp_path, [[record]], compression=option)
    assert [each.read_bytes()[7] for each in segments_of(tmp_path)] == [1, 2, 1]
    assert stored(tmp_path) == placed(records)


def test_reads_and_blocks_are_bounded_by_the_size_in_memory(tmp_path):
    with Log.open(tmp_path, TICK, compression=True) as log:
        log.append([ticks("a", 10_000 * n, 10_000) for n in range(3)])
    with Reader(tmp_path, TICK) as reader:
        ((_, first),) = reader.read(most_bytes=100_000)
        assert first.buffers in (None, dump(first.batch))
        assert reader.select(Predicate.parse("number = 25000")) == [
            Skip(10_000, {"a": (1, 20_000)})
        ]


@pytest.mark.parametrize("lost", [9, 60])
def test_a_torn_tail_is_cut(tmp_path, lost):
    expected = write_log(tmp_path, [RECORDS[:2]], compression=True)
    log = Log.open(tmp_path, TICK, compression=True)
    log.append([RECORDS[2]])
    crash(log)
    (segment,) = segments_of(tmp_path)
    os.truncate(segment, segment.stat().st_size - lost)
    write_log(tmp_path, [[RECORDS[3]]], compression=True)
    assert stored(tmp_path) == expected + placed([RECORDS[3]], 21)


def test_a_newer_format_is_told_from_damage(tmp_path):
    write_log(tmp_path, [RECORDS[:1]], compression=True)
    (segment,) = segments_of(tmp_path)
    flipped(segment, 7)
    with pytest.raises(LogDamaged):
        stored(tmp_path)
    flipped(segment, 16)  # a later version seeds the checksum otherwise
    with pytest.raises(LogUnavailable) as refused:
        Log.open(tmp_path, TICK)
    assert refused.value.cause == Cause.NEWER_FORMAT
