"""Records that a source leaves out advance its offset, so that an absent subscription has a gap."""

import pytest

from activebroker.io import Records
from activebroker.io.driver.numbered import Numbered
from activebroker.records.tables import Mappings


@pytest.mark.parametrize(
    ("count", "seqs", "skipped", "after"),
    [
        (0, 10, 5, 15),  # a row group
        (0, 20, 5, 25),  # one of the next object
        (0, 20, 0, 10),  # only the position advances
        (2, 10, 3, 15),
        (2, [11, 14], 3, 18),
        (0, None, 1, 11),
        (2, None, 0, 12),
    ],
)
def test_the_next_number_is_after_them(count, seqs, skipped, after):
    records = Records("", Mappings([{}] * count), 1, seqs, skipped=skipped)
    assert Numbered.of(records, "s", 10, repeats=seqs is not None).after == after
