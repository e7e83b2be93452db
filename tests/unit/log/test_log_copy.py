"""A copy of a log is a log: also one that is made while it is written, and shortened."""

import errno

import pytest
from log_for_tests import TICK, flipped, placed, segments_of, stored, ticks, write_log

from activebroker.core.errors import LogDamaged, LogUnavailable
from activebroker.log import Log, backup, copy_log

RECORDS = [ticks("A", n, 1) for n in range(400)]


def test_a_copy_has_what_is_committed_and_can_be_continued(tmp_path):
    with Log.open(tmp_path / "log", TICK, segment_bytes=1000) as log:
        log.append(RECORDS[:50])
        log.commit()
        log.append(RECORDS[50:51])
        log._tail._write()
        committed = log.committed
        assert copy_log(log.path, tmp_path / "new" / "copy") == range(committed)
    with Log.open(tmp_path / "new" / "copy", TICK) as copy:
        assert copy.next == committed < 51
        copy.append(RECORDS[committed:60])
    assert stored(copy.path) == placed(RECORDS[:60])


@pytest.mark.slow
@pytest.mark.parametrize("step", [1, 8, 100])
def test_retention_may_delete_segments_meanwhile(tmp_path, monkeypatch, step):
    copy_one = backup._copy
    with Log.open(tmp_path / "log", TICK, segment_bytes=1000, keep_bytes=8000) as log:
        log.append(RECORDS[:100])
        log.commit()

        def write_and_copy(*arguments):
            log.append(RECORDS[log.next : log.next + step])
            log.commit()
            copy_one(*arguments)

        monkeypatch.setattr(backup, "_copy", write_and_copy)
        first = log.first
        positions = copy_log(log.path, tmp_path / "copy")
    assert first < positions.start <= log.first
    assert positions.stop == 100
    assert stored(tmp_path / "copy") == placed(RECORDS)[positions.start : 100]


@pytest.mark.parametrize("harm", [lambda path: flipped(path, 900), lambda path: path.unlink()])
def test_damage_is_reported_and_leaves_no_copy(tmp_path, harm):
    write_log(tmp_path / "log", [RECORDS[:50]], segment_bytes=1000)
    harm(segment := segments_of(tmp_path / "log")[1])
    with pytest.raises(LogDamaged, match=segment.name):
        copy_log(tmp_path / "log", tmp_path / "copy")
    assert [each.name for each in tmp_path.iterdir()] == ["log"]


def test_a_full_disk_a_used_target_and_a_missing_log_are_errors(tmp_path, monkeypatch):
    written = write_log(tmp_path / "log", [RECORDS[:5]])
    with pytest.raises(LogUnavailable, match="There is no log"):
        copy_log(tmp_path / "none", tmp_path / "copy")
    with pytest.raises(LogUnavailable, match="not empty"):
        copy_log(tmp_path / "log", tmp_path / "log")

    def full(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(backup, "write", full)
    with pytest.raises(LogUnavailable, match="No space left"):
        copy_log(tmp_path / "log", tmp_path / "copy")
    assert [each.name for each in tmp_path.iterdir()] == ["log"]
    assert stored(tmp_path / "log") == written
