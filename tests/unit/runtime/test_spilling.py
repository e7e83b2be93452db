"""A table of bytes with little of it in memory."""

from __future__ import annotations

from contextlib import closing

import pytest
from hypothesis import given
from hypothesis import strategies as st

from activebroker.runtime import spilling
from activebroker.runtime.spilling import Spilling


@given(st.lists(st.tuples(st.sampled_from("abcde"), st.none() | st.binary(max_size=12))))
def test_it_is_a_dict_with_a_bound_on_its_memory(steps: list[tuple[str, bytes | None]]) -> None:
    model: dict[str, bytes] = {}
    with closing(Spilling(in_memory=10)) as table:
        for name, data in steps:
            for each in (model, table):
                if data is None:
                    each.pop(name, None)
                else:
                    each[name] = data
            assert dict(table) == model and sum(map(len, table._near.values())) <= 10


def test_without_room_on_disk_entries_stay_in_memory(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    file = spilling._open()
    file.execute("PRAGMA max_page_count = 8")  # as a full disk does, it fails an insert
    monkeypatch.setattr(spilling, "_open", lambda: file)
    blocks = {str(number): bytes([number]) * 30_000 for number in range(10)}
    with closing(Spilling(in_memory=0)) as table:
        table.update(blocks)
        assert dict(table) == blocks and table._far and table._near
    assert caplog.text.count("stay in memory") == 1
