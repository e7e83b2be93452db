"""A stored class keeps the parameters that it declares as `modulated`; a new one is refused."""

from dataclasses import dataclass

import pytest

import activebroker as ab
from activebroker.core.errors import InvalidFilter
from activebroker.shipping import filter_spec
from predicate_extract import extract

pytestmark = pytest.mark.fast


@dataclass(frozen=True)
class Bid:
    price: int


class Above(ab.FIFOFilter):
    modulated = ("limit",)
    limit = 0

    def enqueue(self, event):
        if event.content.price > self.limit:
            super().enqueue(event)


def test_a_stored_class_keeps_its_parameters(fabric, monkeypatch):
    bids = fabric.channel("bids", Bid)
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(filter_spec, "stored_parameters", lambda _: ())
        bids.derive(Above, at="atlanta", name="above", keep=True)
    above = fabric.channel("above")
    events = above.subscribe(timeout=30)
    above.reconfigure(limit=5)
    bids.supplier().publish_batch([Bid(5), Bid(6)])
    assert next(iter(events)).content.price == 6


@pytest.mark.parametrize("filter", [Above, Above()])
def test_a_new_class_is_refused(fabric, filter):
    with pytest.raises(InvalidFilter, match=r"write parameters = \('limit',\)"):
        fabric.channel("bids", Bid).derive(filter)


def test_extract_does_not_ignore_the_former_argument():
    with pytest.raises(TypeError, match="write parameters="):
        extract(Above, modulated={"limit": 5})


def test_a_filter_may_have_an_attribute_modulated_of_its_own(fabric):
    class Radio(ab.FIFOFilter):
        modulated = True

        def enqueue(self, event):
            if self.modulated:
                super().enqueue(event)

    bids = fabric.channel("bids", Bid)
    events = bids.derive(Radio, at="atlanta").subscribe(timeout=30)
    bids.supplier().publish(Bid(1))
    assert next(iter(events)).content == Bid(1)
