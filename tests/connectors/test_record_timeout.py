"""A record that a timeout has ended has the same lines after a crash."""

from file_calls_for_tests import Reading

OPTIONS = {"pattern": r"^(?P<n>\d+) (?P<text>.*)", "multiline": r"\d+ ", "follow": True}


def test_late_lines_do_not_join_a_record_that_was_published(tmp_path):
    (path := tmp_path / "app.log").write_text("1 a\n2 é\n  c\n")
    with Reading(path, **OPTIONS, multiline_timeout=1e-9) as first:
        assert first.settle() == [1, 2]
    committed = [positions for positions, count in first.history if count == 1][-1]
    with path.open("a") as file:
        file.write("  late\n3 d\n")
    with Reading(path, committed, **OPTIONS, multiline_timeout=1e-9) as second:
        assert second.settle() == [2, 3]
    assert second.events[0] == first.events[1]
    assert [data for *_, data in second.bad] == [b"  late"]


def test_the_record_waits_until_its_end_is_committed(tmp_path):
    (path := tmp_path / "app.log").write_text("1 a\n")
    with Reading(path, **OPTIONS, multiline_timeout=1e-9) as reading:
        for _ in range(4):
            reading.source._feed._next_look = 0
            reading.step(commit=False)
        reading.source.commit(reading.history[0][0])
        assert reading.settle() == []
        reading.source.commit(reading.positions)
        assert reading.settle() == [1]
