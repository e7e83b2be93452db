"""A token gets a step's code only by a role, or because the step's author has named "supplier"."""

import hashlib

import pytest
from brokers_for_tests import until
from http_for_tests import KEY, served

import activebroker as ab
from activebroker.fabric.broker.startup import step_down

SECRET = "signing-key-of-the-hub"


def signed(reading):
    return {"mac": hashlib.sha256(f"{SECRET}{reading['n']}".encode()).hexdigest()}


def doubled(reading):
    return {"n": 2 * reading["n"]}


def plant(**place):
    def pipeline(fabric):
        fabric.channel("readings", ab.Json).map(signed, name="signed", **place)

    return pipeline


@pytest.fixture
def hub():
    with served() as fabric:
        fabric.channel("readings", ab.Json)
        yield fabric


@pytest.fixture
def pump_of(hub, device_at):
    def open_pump(*roles, name="pump"):
        token = hub.invite(name, role=roles, channels="readings") if roles else KEY
        return device_at(hub.url, token, name=name, run_filters=True).supplier("readings")

    return open_pump


def filters_after_events(pump, results, function=signed):
    for n in range(3):
        pump.publish({"n": n})
        pump.flush(acknowledged=True)
        assert next(iter(results)).content == function({"n": n})
    return pump.filters


def is_in(folder):
    return any(SECRET.encode() in each.read_bytes() for each in folder.iterdir())


@pytest.mark.parametrize(
    ("place", "roles", "runs"),
    [
        ({}, ["publish"], False),
        ({}, ["publish", "consumer"], False),
        ({}, ["publish", "run"], True),
        ({}, [], True),
        ({"at": "supplier"}, ["publish"], True),
        ({"at": "atlanta"}, ["publish", "run"], False),
    ],
)
def test_who_gets_the_code(hub, pump_of, tmp_path, place, roles, runs):
    results = hub.channel("readings").map(signed, name="signed", **place).subscribe(timeout=30)
    assert filters_after_events(pump_of(*roles), results) == ["signed"] * runs
    assert is_in(tmp_path) == runs


def test_each_device_is_judged_by_its_own_token_and_the_status_says_why(hub, pump_of):
    results = hub.channel("readings").map(signed, name="signed").subscribe(timeout=30)
    assert filters_after_events(pump_of("publish", "run", name="own"), results) == ["signed"]
    assert filters_after_events(pump_of("publish", name="other"), results) == []
    (step,) = (each for each in hub.status()["channels"] if each["name"] == "signed")
    assert "role run" in step["instead"]


def test_a_chain_ends_before_a_step_that_was_not_given(hub, pump_of, tmp_path):
    first = hub.channel("readings").map(doubled, name="doubled", at="supplier")
    results = first.map(signed, name="signed").subscribe(timeout=30)
    held = filters_after_events(pump_of("publish"), results, lambda row: signed(doubled(row)))
    assert held == ["doubled"] and not is_in(tmp_path)


def test_a_move_to_the_suppliers_gives_the_code(hub, pump_of):
    step, pump = hub.channel("readings").map(signed, name="signed"), pump_of("publish")
    results = step.subscribe(timeout=30)
    assert filters_after_events(pump, results) == []
    step.move("supplier")
    until(lambda: filters_after_events(pump, results) == ["signed"], "the device follows")


def test_deriving_a_kept_step_again_gives_and_withdraws_the_code(hub, pump_of):
    readings, pump = hub.channel("readings"), pump_of("publish")
    results = readings.map(signed, name="signed", keep=True).subscribe(timeout=30)
    assert filters_after_events(pump, results) == []
    readings.map(signed, name="signed", keep=True, at="supplier")
    until(lambda: filters_after_events(pump, results) == ["signed"], "the device follows")
    readings.map(signed, name="signed", keep=True)
    until(lambda: filters_after_events(pump, results) == [], "the device follows")


def test_a_revision_gives_and_withdraws_the_code(hub, pump_of):
    hub.apply(plant(at="supplier"), name="plant")
    results, pump = hub.channel("signed").subscribe(timeout=30), pump_of("publish")
    assert filters_after_events(pump, results) == ["signed"]
    hub.apply(plant(), name="plant")
    until(lambda: filters_after_events(pump, results) == [], "the device follows")
    hub.apply(plant(at="supplier"), name="plant")
    until(lambda: filters_after_events(pump, results) == ["signed"], "the device follows")


def test_auto_gives_no_code_to_a_token(hub, pump_of, tmp_path):
    hub.apply(plant(), name="plant", at=ab.Auto())
    results = hub.channel("signed").subscribe(timeout=30)
    assert filters_after_events(pump_of("publish"), results) == []
    assert not is_in(tmp_path)


def test_a_step_keeps_giving_its_code_after_its_broker_has_left(hub, pump_of):
    dallas = ab.serve("dallas", "tcp://127.0.0.1:*", KEY, join_address=hub.address)
    step, pump = hub.channel("readings").map(signed, name="signed", at="dallas"), pump_of("publish")
    results = step.subscribe(timeout=30)
    assert filters_after_events(pump, results) == []
    step.move("supplier")
    until(lambda: filters_after_events(pump, results) == ["signed"], "the device follows")
    step_down(dallas, 10, evacuation=10)
    dallas.stop()
    assert filters_after_events(pump_of("publish", name="new"), results) == ["signed"]
