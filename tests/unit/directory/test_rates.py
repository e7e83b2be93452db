"""The rate of a stream, from looks of a second each."""

import pytest

from activebroker.directory.placement.measurements import Rate


def values(rates):
    rate = Rate()
    return [rate.add(each, 1.0, True) or rate.value for each in rates]


@pytest.mark.parametrize("trickle", [0, 10])
@pytest.mark.parametrize("period", [8, 30])
@pytest.mark.parametrize("length", [1, 2])
def test_bursts_count_between_them_too(trickle, period, length):
    rates = ([trickle] * (period - length) + [8000] * length) * 4
    assert min(values(rates)[2 * period :]) > sum(rates) / len(rates) / 3


@pytest.mark.parametrize(("before", "after"), [(10, 8000), (8000, 10), (100, 20), (8000, 0)])
def test_a_lasting_change_is_followed_within_a_few_looks(before, after):
    assert values([before] * 60 + [after] * 10)[-1] == pytest.approx(after, abs=before / 9)
