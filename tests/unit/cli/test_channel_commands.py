"""`channels`, `deploy`, `move`, `close` and `ping`."""

import itertools
import socket
from dataclasses import dataclass

import pytest
from shell_for_tests import FILTERS, ODD, SHOWN, answer, run, shell

import activebroker as ab


@dataclass(frozen=True)
class Order:
    cents: int
    note: str | None = None


@pytest.fixture(scope="module")
def connection():
    with shell("atlanta", "dallas") as fabric:
        yield fabric


@pytest.fixture
def fabric(connection):
    yield connection
    for each in connection.status()["channels"]:
        if each["parent"] is None and not each["closed"]:
            connection.channel(each["name"]).close()


@pytest.fixture(scope="module")
def file(tmp_path_factory):
    path = tmp_path_factory.mktemp("filters") / "filters.py"
    path.write_text(FILTERS)
    return path


def cents(events, count):
    return [each.content.cents for each in itertools.islice(events, count)]


def test_a_deployed_filter_outlives_the_command_and_moves_with_its_state(fabric, file):
    deployed = answer("deploy", f"{file}:Total", "--from", "orders", "--type", f"{file}:Order")
    assert deployed == {
        "channel": "orders.Total",
        "filter": "Total",
        "at": "atlanta",
        "predicate": "TRUE",
        "created": True,
    }
    totals = fabric.channel("orders.Total")
    with totals.subscribe(timeout=30) as events, fabric.channel("orders", Order).supplier() as shop:
        shop.publish(Order(10))
        assert cents(events, 1) == [10]
        assert answer("move", "orders.Total", "--to", "dallas")["at"] == "dallas"
        shop.publish(Order(20))
        assert cents(events, 1) == [15]
    assert answer("channels", "orders.Total")[0]["at"] == "dallas"


def test_channels_have_their_schemas_and_the_parents_that_users_have_named(fabric, file, tmp_path):
    fabric.channel("orders", Order).log(tmp_path, at="dallas")
    fabric.channel("returns", Order, order="causal")
    fabric.channel("things", object)
    run("deploy", f"{file}:Total", "--from", "orders", "--from", "returns", "--name", "both")
    listed = {each.pop("name"): each for each in answer("channels")}
    assert list(listed) == ["both", "orders", "orders.log", "returns", "things"]
    assert listed["orders"]["fields"] == {"cents": "int", "note": "str | None"}
    assert listed["things"]["fields"] is None
    assert listed["both"]["parents"] == ["orders", "returns"]
    assert [name for name, each in listed.items() if each["log"]] == ["orders.log"]
    assert "Order(cents: int, note: str | None)" in run("channels")
    assert answer("close", "returns", "--recursive") == {"closed": ["returns", "both"]}


def test_closing_takes_no_other_channel_along_unasked(fabric, file):
    fabric.channel("orders", Order)
    assert "cents > 100" in run("deploy", f"{file}:large", "--from", "orders")
    assert "also ends 'orders.large'" in run("close", "orders", code=2)
    assert len(answer("channels")) == 2
    assert answer("close", "orders.large") == {"closed": ["orders.large"]}
    assert answer("close", "orders.large") == {"closed": []}
    run("close", "orders")
    assert answer("channels") == []


def test_names_stay_text(fabric, file):
    fabric.channel(ODD, Order)
    assert SHOWN in run("deploy", f"{file}:large", "--from", ODD)
    assert SHOWN in run("channels")
    assert answer("channels")[0]["name"] == ODD
    assert SHOWN in run("move", f"{ODD}.large", "--to", "dallas")
    assert SHOWN in run("close", ODD, code=2)
    assert SHOWN in run("close", ODD, "-r")


@pytest.mark.slow(sample=4)
@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("deploy FILE:large --from order", "Did you mean 'orders'? To create it, add --type"),
        ("deploy FILE:larg --from orders", "Did you mean 'large'?"),
        ("deploy FILE --from orders", "several filters (Total, Mended)"),
        ("deploy FILE:Order --from orders", "not a filter class"),
        ("deploy FILE:large --from orders --at consumer", "would run in this command"),
        ("deploy FILE:large --from orders --at dalas", "Did you mean 'dallas'?"),
        ("deploy FILE:large --from a --from b --type FILE:Order", "--type is for one parent"),
        ("move orders --to dallas", "is not derived"),
        ("move orders --to spark", "would run in this command"),
        ("close order", "Did you mean 'orders'?"),
        ("channels order", "Did you mean 'orders'?"),
    ],
)
def test_mistakes(fabric, file, command, message):
    fabric.channel("orders", Order)
    assert message in run(*(each.replace("FILE", str(file)) for each in command.split()), code=2)
    assert [each["name"] for each in answer("channels")] == ["orders"]


def test_the_address_is_the_first_argument_or_in_the_environment(fabric, monkeypatch):
    monkeypatch.setenv("ACTIVEBROKER_ADDRESS", "tcp://127.0.0.1:nowhere")
    assert run("channels", "--json", fabric.address) == "[]\n"
    monkeypatch.delenv("ACTIVEBROKER_ADDRESS")
    assert "ACTIVEBROKER_ADDRESS" in run("close", "orders", code=2)


def test_ping(fabric, monkeypatch):
    assert answer("ping")["broker"] == "atlanta"
    assert "refused this key" in run("ping", "--key", ab.generate_key(), "--wait", 600, code=2)
    monkeypatch.setattr("activebroker.cli.ping.PATIENCE", 0.05)
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"tcp://127.0.0.1:{unused.getsockname()[1]}"
        assert f"Nothing answered at {address}" in run("ping", address, "--wait", 0.2, code=2)
