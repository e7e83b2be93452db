"""The commands on a running fabric."""

import itertools
import socket
from dataclasses import dataclass

import pytest
from shell_for_tests import FILTERS, ODD, SHOWN, answer, run, shell
from typer.testing import CliRunner

import activebroker as ab
from activebroker.cli.app import app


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


@pytest.mark.slow
def test_a_filter_is_deployed_and_upgraded_with_fields(fabric, file):
    fabric.channel("orders", Order)
    target = f"{file}:Total"
    assert answer("deploy", target, "--from", "orders", "--fields", "cents, note")["created"]
    assert not answer("upgrade", "orders.Total", target, "--fields", "note,cents")["changed"]
    assert answer("upgrade", "orders.Total", target, "--fields", "all")["changed"]


@pytest.mark.slow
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


@pytest.mark.slow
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
    monkeypatch.setattr("activebroker.cli.commands.ping.PING_TIMEOUT", 0.05)
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"tcp://127.0.0.1:{unused.getsockname()[1]}"
        assert f"Nothing answered at {address}" in run("ping", address, "--wait", 0.2, code=2)


@pytest.mark.slow
def test_deploying_again_changes_nothing_and_an_upgrade_keeps_the_state(fabric, file, tmp_path):
    orders = fabric.channel("orders", Order)
    deploy = "deploy", f"{file}:Total", "--from", "orders", "--name", "totals"
    run(*deploy, "--at", "dallas")
    (new := tmp_path / "second.py").write_text(
        FILTERS
        + "def doubled(state): return state | {'sum': 2 * state['sum']}\n"
        + "def broken(state): raise KeyError('no such thing')\n"
    )
    with fabric.channel("totals").subscribe(timeout=30) as events, orders.supplier() as shop:
        shop.publish(Order(10))
        assert cents(events, 1) == [10]
        assert answer(*deploy).items() >= {"created": False, "at": "dallas"}.items()
        other = run("deploy", f"{new}:Mended", *deploy[2:], code=2)
        assert f"activebroker upgrade totals {new}:Mended" in other
        upgrade = "upgrade", "totals", f"{new}:Mended", "--migrate"
        assert "no such thing" in run(*upgrade, f"{new}:broken", code=2)
        assert "names a function" in run(*upgrade, new, code=2)
        shop.publish(Order(10))
        assert cents(events, 1) == [20]
        assert [answer(*upgrade, f"{new}:doubled")["changed"] for _ in range(2)] == [True, False]
        assert answer(*deploy)["filter"] == "Mended"
        shop.publish(Order(10))
        assert cents(events, 1) == [1040]


@pytest.mark.slow
def test_an_upgrade_shows_how_far_its_migration_has_come(fabric, tmp_path, monkeypatch):
    monkeypatch.setattr("activebroker.node.dataplane.migrations.REPORT", 0.0)
    monkeypatch.setattr("activebroker.fabric.requests.migration.LOG_EVERY", 0.0)
    (file := tmp_path / "padded.py").write_text(
        "import activebroker as ab\n"
        "class Padded(ab.KeyedFilter):\n"
        "    key = 'cents'\n"
        "    def enqueue(self, event): self.padding = f'{self.key:20000}'\n"
        "class Started(Padded):\n"
        "    def on_start(self): self.seen = 0\n"
    )
    orders = fabric.channel("orders", Order)
    run("deploy", f"{file}:Padded", "--from", "orders", "--name", "padded", "--at", "dallas")
    with orders.supplier() as shop:
        shop.publish_batch([Order(n) for n in range(100)])
        shop.flush(acknowledged=True)
        result = CliRunner().invoke(app, ["upgrade", "padded", f"{file}:Started"])
    assert "channel 'padded': 4 of 100 keys are migrated (4%)" in result.stderr
    assert "is upgraded" in result.stdout


@pytest.fixture
def logged(fabric, tmp_path):
    orders = fabric.channel("orders", Order)
    orders.log(tmp_path / "log", at="dallas")
    with orders.supplier() as shop:
        shop.publish_batch([Order(50), Order(25), Order(20)])
        shop.flush(acknowledged=True)
    return orders


def test_a_filter_that_starts_in_the_past(fabric, file, logged):
    deploy = "deploy", f"{file}:Total", "--from", "orders", "--since"
    assert "is not understood" in run(*deploy, "yesterday", code=2)
    assert "at dallas. Its predicate is TRUE. Its replay begins" in run(*deploy, 1)
    assert not answer(*deploy, 1)["created"]
    with fabric.channel("orders.Total").subscribe(timeout=30) as events:
        assert cents(events, 2) == [4, 9]


@pytest.mark.slow
def test_groups_are_listed_reset_and_deleted(fabric, logged):
    def read():
        with logged.subscribe(name=ODD, since=0, follow=False, timeout=30) as events:
            return cents(events, 9)

    assert answer("groups") == []
    assert read() == [50, 25, 20]
    assert answer("reset", "orders", ODD, "--to", 2)["was"] == 3
    (group,) = answer("groups", "orders")
    assert (group["name"], group["position"], group["lag"]) == (ODD, 2, 1)
    assert SHOWN in run("groups")
    assert read() == [20]
    assert SHOWN in run("reset", "orders", ODD, "--to", "2020-01-01T00:00Z")
    assert answer("groups")[0]["lag"] == 3
    run("reset", "orders", ODD, "--to", "end")
    assert read() == []
    assert "no position 9" in run("reset", "orders", ODD, "--to", 9, code=2)
    assert "Give either" in run("reset", "orders", ODD, code=2)
    assert "nobody" in run("reset", "orders", "nobody", "--to", 0, code=2)
    run("reset", "orders", ODD, "--delete")
    assert answer("groups") == []


def test_a_table_that_nobody_would_follow_is_not_deployed(fabric, tmp_path):
    fabric.channel("orders", Order)
    (rows := tmp_path / "blocked.csv").write_text("cents\n1\n")
    (path := tmp_path / "blocking.py").write_text(
        f"import activebroker as ab\nrows = ab.load_table({str(rows)!r}, 'cents', follow=True)\n"
        "def blocked(order): return order.cents in rows\n"
    )
    assert "has follow=True" in run("deploy", f"{path}:blocked", "--from", "orders", code=2)
    assert len(answer("channels")) == 1
