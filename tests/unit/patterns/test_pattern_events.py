"""What goes into a pattern and what comes out, through the runtime: types, parents, errors."""

import enum
import math
import random
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from typing import Annotated

import pytest

import activebroker as ab
from activebroker.events import EventType
from activebroker.patterns import Cause, Pattern
from activebroker.shipping.analysis.predicates import analyse
from activebroker.shipping.filter_spec import FilterSpec
from activebroker.testing import Publish, run_filter

pytestmark = pytest.mark.fast


@dataclass(frozen=True)
class Payment:
    card: str
    at: int
    cents: int | None


@dataclass(frozen=True)
class Refund(Payment):
    reason: str


@dataclass(frozen=True)
class Block:
    number: str
    since: int


def probe(**options):
    return (
        Pattern(**{"key": "card", "time": "at", "within": 120} | options)
        .begin("small", lambda p: p.cents < 100)
        .followed_by("large", lambda p: p.cents > 50_000)
    )


def pushed(pattern, cls=Payment, header=True):
    return str(analyse(FilterSpec.of(pattern), EventType.of(cls), header).predicate)


def each_way(pattern, contents, cls=Payment):
    """The results, which are the same without a fabric and in one."""
    result = run_filter(pattern, contents, cls)
    with ab.Fabric() as fabric:
        channel = fabric.channel("events", cls)
        with (
            channel.derive(pattern, at="consumer").subscribe() as events,
            channel.supplier("supplier") as one,
        ):
            for each in contents:
                one.publish(each)
            one.close()
            channel.close()
            assert [repr(each.content) for each in events] == list(map(repr, result.contents))
    return result


SMALL, MIDDLE, LARGE = Payment("a", 1, 5), Payment("a", 2, 700), Payment("a", 3, 90_000)


@pytest.mark.slow
def test_long_batches_of_several_suppliers_and_types_give_what_single_events_give():
    rng = random.Random(1)
    contents = [
        Payment(rng.choice("abcdefg"), at, rng.choice([5, 5, 700, 800, 90_000]))
        for at in range(900)
    ]
    contents[300:400] = [Refund(*vars(each).values(), "late") for each in contents[300:400]]
    pattern = probe(within=30, suppliers=["s0", "s1"]).optional()
    pattern = pattern.followed_by("rest", lambda p: p.cents == 700).times(0, 2)
    steps = [Publish(each, supplier=f"s{each.at % 2}") for each in contents]
    with ab.Fabric() as fabric:
        payments = fabric.channel("payments", Payment)
        with payments.derive(pattern, at="consumer").subscribe() as events:
            for number in 0, 1:
                with payments.supplier(f"s{number}") as supplier:
                    for first, end in pairwise([number, 300 + number, 400 + number, 900]):
                        supplier.publish_batch(contents[first:end:2])
            payments.close()
            got = [repr(each.content) for each in events]
    assert len(got) > 500
    assert got == list(map(repr, run_filter(pattern, steps, Payment).contents))


def test_a_match_has_its_events_its_key_its_times_and_its_causes():
    steps = [Publish(SMALL, supplier="east"), Publish(MIDDLE, supplier="west")]
    (match,) = run_filter(probe(), [*steps, Publish(LARGE, supplier="west")], Payment).contents
    assert vars(match) == {
        "small": SMALL,
        "large": LARGE,
        "card": "a",
        "started_at": 1,
        "ended_at": 3,
        "causes": [
            Cause("small", "Payment", "", "east", 0),
            Cause("large", "Payment", "", "west", 1),
        ],
    }


def test_steps_that_repeat_are_lists_and_absent_ones_are_none():
    pattern = (
        Pattern(time="at")
        .begin("start", lambda p: p.cents < 100)
        .followed_by("many", lambda p: p.cents == 700)
        .times_or_more(0)
        .followed_by("maybe", lambda p: p.cents == 800)
        .optional()
        .followed_by("end", lambda p: p.cents > 50_000)
    )
    matches = run_filter(pattern, [SMALL, MIDDLE, LARGE], Payment).contents
    assert [(m.start, m.many, m.maybe, m.end) for m in matches] == [
        (SMALL, [MIDDLE], None, LARGE),
        (SMALL, [], None, LARGE),
    ]


def test_a_step_takes_the_place_of_a_key_field_of_its_name():
    pattern = Pattern(key=("card", "cents"), time="at").begin("card")
    (match,) = run_filter(pattern, [SMALL], Payment).contents
    assert (match.card, match.cents) == (SMALL, 5)


def test_timeouts_are_typed_events_with_the_steps_that_were_reached():
    contents = [SMALL, Payment("b", 2, 5), Payment("b", 50, 90_000), Payment("c", 500, 700)]
    (expired,) = each_way(probe(name="Probe").timeouts(), contents).contents
    assert type(expired).__name__ == "ProbeTimeout"
    assert (expired.small, expired.large, expired.ended_at) == (SMALL, None, 121)


def test_an_event_that_is_not_pushed_completes_a_last_negation_by_its_time():
    pattern = probe().not_followed_by("refund", Refund)
    with ab.Fabric() as fabric:
        payments = fabric.channel("payments", Payment)
        with (
            payments.derive(pattern, at="consumer").subscribe(timeout=20) as events,
            payments.supplier() as one,
        ):
            one.publish_batch([SMALL, LARGE, Payment("b", 122, 700)])
            assert next(iter(events)).content.ended_at == 121


def test_a_pattern_is_derived_from_the_matches_of_another():
    twice = Pattern(key="card", time="ended_at", within=600).begin("probes").times(2)
    later = [Payment("a", 200, 1), Payment("a", 210, 70_000)]
    with ab.Fabric(brokers=["atlanta"]) as fabric:
        payments = fabric.channel("payments", Payment)
        with (
            payments.derive(probe(), at="atlanta")
            .derive(twice, at="consumer")
            .subscribe() as events
        ):
            with payments.supplier() as one:
                one.publish_batch([SMALL, LARGE, *later])
            payments.close()
            (match,) = [each.content for each in events]
    assert [(each.small, each.large) for each in match.probes] == [(SMALL, LARGE), tuple(later)]


REFUND = Refund("a", 4, 90_000, "fraud")


@pytest.mark.parametrize(
    "condition",
    [
        {"condition": lambda p: p.reason == "fraud", "type": Refund},
        {"condition": lambda p: isinstance(p, Refund) and p.reason == "fraud"},
    ],
)
def test_a_step_for_a_subtype_has_its_fields_and_pushes_them(condition):
    pattern = Pattern(key="card", time="at").begin("refund", **condition)
    contents = [LARGE, Refund("a", 3, 1, "late"), REFUND]
    assert [each.refund for each in each_way(pattern, contents).contents] == [REFUND]
    assert "$is.Refund AND reason = 'fraud'" in pushed(pattern)
    assert pushed(pattern, header=False) == "TRUE"


def test_another_step_keeps_the_fields_of_the_channels_type():
    (match,) = each_way(probe(), [SMALL, REFUND]).contents
    assert (match.large, match.causes[1].type) == (Payment("a", 4, 90_000), "Refund")


PARENTS = {"payments": Payment, "blocks": Block}
BY_PARENT = {"key": {"payments": "card", "blocks": "number"}}
BY_PARENT["time"] = {"payments": "at", "blocks": "since"}
BLOCKED = [Publish(LARGE, channel="payments"), Publish(Block("a", 2), channel="blocks")]


@pytest.mark.parametrize(
    "selecting",
    [
        {"channel": "blocks"},
        {"condition": Block},
        {"condition": lambda b: b.since > 0, "type": Block},
    ],
)
def test_steps_select_among_several_parents(selecting):
    pattern = (
        Pattern(**BY_PARENT)
        .begin("block", **selecting)
        .followed_by("use", lambda p, m: p.at > m.block.since, channel="payments")
    )
    (match,) = run_filter(pattern, BLOCKED, PARENTS).contents
    assert (match.block, match.use, match.card) == (Block("a", 2), LARGE, "a")
    assert [(each.channel, each.supplier) for each in match.causes] == [
        ("blocks", "supplier"),
        ("payments", "supplier"),
    ]


def test_a_condition_for_one_parent_must_say_so():
    with pytest.raises(
        ab.errors.UnknownField, match="not for 'payments', give it channel= or type="
    ):
        run_filter(Pattern(**BY_PARENT).begin("block", lambda b: b.since > 0), [], PARENTS)


def test_a_step_for_unrelated_types_makes_the_matches_untyped():
    (match,) = run_filter(Pattern(**BY_PARENT).begin("both").times(2), BLOCKED, PARENTS).contents
    assert match.both == [Block("a", 2), LARGE]


@pytest.mark.parametrize("cls", [ab.Json, object])
def test_untyped_channels(cls):
    pattern = (
        Pattern(key="card", time="at", within=9)
        .begin("small", lambda p: p["cents"] < 100)
        .next("large", lambda p: p["cents"] > 50_000)
    )
    contents = [vars(each) for each in (SMALL, MIDDLE, Payment("a", 2, 7), LARGE)]
    result = run_filter(pattern, [*contents, {"card": [], "at": 4, "cents": 1}], cls)
    (match,) = result.contents
    assert (match.small, match.large, match.card) == (contents[2], contents[3], "a")
    (error,) = result.errors
    assert "cannot be a key" in str(error)


def test_a_class_selects_among_any_objects():
    pattern = Pattern(key="card", time="at").begin("it", lambda p: p.reason, type=Refund)
    assert [each.it for each in run_filter(pattern, [SMALL, REFUND], object).contents] == [REFUND]


class Colour(enum.Enum):
    RED = 1


@dataclass(frozen=True)
class Reading:
    colour: Colour | None
    level: float
    at: Annotated[datetime, ab.Zone("UTC")]


@pytest.mark.parametrize("colour", [Colour.RED, None])
def test_timestamps_and_keys_of_enums_none_and_nan(colour):
    noon = datetime(2026, 1, 1, 12, tzinfo=UTC)
    times = [noon + timedelta(seconds=each) for each in (0, 60, 119)]
    pattern = Pattern(key=("colour", "level"), time="at", within=timedelta(minutes=1))
    contents = [Reading(colour, float("nan"), each) for each in times]
    (match,) = each_way(pattern.begin("two").times(2), contents, Reading).contents
    assert (match.colour, match.started_at, match.ended_at) == (colour, *times[1:])
    assert math.isnan(match.level)


def test_without_a_time_field_the_time_of_publication_counts():
    seconds = [(SMALL, 0), (LARGE, 120), (SMALL, 121), (LARGE, 240)]
    steps = [Publish(content, time=at * 10**9) for content, at in seconds]
    (match,) = run_filter(probe(time=None), steps, Payment).contents
    assert match.started_at == 121 * 10**9


def test_an_event_for_which_a_condition_raises_is_a_dead_letter_and_nothing_else():
    strict = Pattern(key="card", time="at").begin("small", lambda p: p.cents < 100).next("any")
    result = each_way(strict, [SMALL, Payment("a", 2, None), LARGE])
    assert [(each.small, each.any) for each in result.contents] == [(SMALL, LARGE)]
    (error,) = result.errors
    assert "TypeError" in str(error)


def test_so_is_one_for_which_a_condition_raises_in_one_partial_match():
    pattern = (
        Pattern(key="card", time="at")
        .begin("one", lambda p: p.cents < 100)
        .followed_by("two", lambda p, m: p.cents > 100 and 1 / (p.cents - 140 * m.one.cents))
    )
    result = run_filter(pattern, [Payment("a", 0, 1), SMALL, MIDDLE, LARGE], Payment)
    assert [each.two for each in result.contents] == [LARGE, LARGE]
    (error,) = result.errors
    assert "ZeroDivisionError" in str(error)


def test_a_wrong_step_name_in_a_condition_is_reported_with_the_right_one():
    pattern = probe().followed_by("more", lambda p, m: p.cents > m.larg.cents)
    (error,) = run_filter(pattern, [SMALL, LARGE, Payment("a", 9, 700)], Payment).errors
    assert "'large'" in str(error)


def test_the_union_of_all_conditions_is_pushed():
    pattern = probe().one_or_more().until(lambda p: p.card == "u")
    pattern = pattern.not_followed_by("no", lambda p: p.card == "n")
    pattern = pattern.followed_by("more", lambda p, m: p.at > 7 and p.cents > m.small.cents)
    for part in ("cents < 100", "cents > 50000", "card IN ('u', 'n')", "at > 7"):
        assert part in pushed(pattern)


@pytest.mark.parametrize(
    "condition",
    [
        lambda p, m: m.small is None,
        lambda p, m: m.small is not None,
        lambda p, m: not m.large,
        lambda p, m: hasattr(m, "small"),
        lambda p, m: getattr(m, "small", None) == p,
        lambda p, m: len(m.large) > 2 and p.cents == 7,
        lambda p, m: p.cents == 7 or m.small.cents == 5,
        lambda p, m: "small=P" in repr(m),
        lambda p, m, /: m.small.cents > p.cents,
        None,
    ],
)
def test_nothing_is_assumed_of_the_events_matched_so_far(condition):
    assert pushed(probe().one_or_more().followed_by("more", condition)) == "TRUE"


@pytest.mark.parametrize(
    "pattern",
    [
        probe().next("x", lambda p: p.cents == 7),
        probe().not_next("x", lambda p: p.cents == 7),
        probe().times(2).consecutive(),
    ],
)
def test_strict_contiguity_needs_every_event(pattern):
    assert pushed(pattern) == "TRUE"
