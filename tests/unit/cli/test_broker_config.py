"""`activebroker broker --config`."""

import inspect
from pathlib import Path

import pytest
import typer
from shell_for_tests import run

from activebroker.cli.commands.broker import _welcome, broker

pytestmark = pytest.mark.fast

TEXT = """\
# Zürich
listen = "tcp://127.0.0.1:7400"
name = "zürich"
join = ["tcp://127.0.0.1:7401", "tcp://127.0.0.1:7402"]
deaths-by-one-event = 7
replicated = false
replace = true
"""


@pytest.fixture
def file(tmp_path):
    return tmp_path / "broker.toml"


def options(file, *flags):
    """What the command is called with."""
    app = typer.Typer(add_completion=False)
    app.command()(broker)
    return (
        typer.main.get_command(app).make_context("broker", ["--config", str(file), *flags]).params
    )


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        TEXT.encode("utf-8-sig"),
        TEXT.replace("\n", "\r\n").encode(),
        TEXT.replace("deaths-by-one-event", "deaths_by_one_event").encode(),
    ],
    ids=["plain", "BOM", "CRLF", "underscores"],
)
def test_a_file_as_people_save_it(file, data):
    file.write_bytes(data)
    expected = {
        "listen": "tcp://127.0.0.1:7400",
        "name": "zürich",
        "join": "tcp://127.0.0.1:7401,tcp://127.0.0.1:7402",
        "deaths_by_one_event": 7,
        "deaths_in_a_minute": 5,
        "replicated": False,
        "replace": True,
    }
    assert options(file).items() >= expected.items()


def test_flags_override_it(file):
    file.write_bytes(TEXT.encode())
    found = options(file, "--name", "bern", "--replicated", "--no-replace")
    assert (found["name"], found["replicated"], found["replace"]) == ("bern", True, False)
    assert found["deaths_by_one_event"] == 7


@pytest.mark.slow
def test_it_takes_every_option(file):
    file.write_text("listen = 'x'")
    spelt = {bool: "true", int: "9"}
    assert options(file)["compression"] is None  # a boolean, whose default is automatic
    defaults = options(file) | {"compression": False, "gateway": False, "heartbeat": 1}
    names = inspect.signature(broker).parameters.keys() - {"config", "context", "log_format"}
    file.write_text("".join(f"{n} = {spelt.get(type(defaults[n]), repr('y'))}\n" for n in names))
    file.chmod(0o600)
    assert all(str(options(file)[name]).endswith(("True", "9", "9.0", "y")) for name in names)


def test_it_takes_the_format_of_the_log(file):
    file.write_text("listen = 'x'\nlog-format = 'json'")
    assert options(file)["log_format"] == "json"
    assert options(file, "--log-format", "text")["log_format"] == "text"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"log-format = 'xml'", "log-format is 'text' or 'json'; got 'xml'."),
        (b"lisen = 'x'", "there is no option 'lisen'. Did you mean 'listen'?"),
        (b"NAME = 'x'", "Did you mean 'name'?"),
        (b"config = 'x'", "there is no option 'config'"),
        (b"[broker]\nname = 'x'", "remove the line [broker]"),
        (b"name = 7", "name is a string in quotes; got 7"),
        (b"replace = 'false'", "replace is true or false"),
        (b"deaths-in-a-minute = true", "is a positive integer"),
        (b"deaths-in-a-minute = 0", "is a positive integer"),
        (b"join = ['x', 1]", "or a list of them"),
        (b"deaths-in-a-minute = 1\ndeaths_in_a_minute = 2", "is set twice"),
        (b"\nname = atlanta", "line 2"),
        ("name = \u201catlanta\u201d".encode(), "straight quotes"),
        (b"\nname = 'z\xfcrich'", "line 2: this is not UTF-8"),
        ("name = 'x'".encode("utf-16-le"), "is not UTF-8"),
        ("name = 'x'".encode("utf-16"), "Save it as UTF-8"),
        ("\nname =\xa0'x'".encode(), "line 2"),
        (None, "cannot be read: No such file"),
    ],
)
def test_a_mistake_is_named(file, data, message):
    if data is not None:
        file.write_bytes(data)
    said = run("broker", "--config", file, code=2)
    assert message in said and str(file) in said


def test_the_key_is_never_shown_and_has_to_be_private(file):
    for text in ("key = hunter2", "key = ['hunter2']"):
        file.write_text(text)
        assert "hunter2" not in run("broker", "--config", file, code=2)
    file.write_text("listen = 'x'\nkey = 'hunter2'")
    file.chmod(0o640)
    options(file)
    file.chmod(0o644)
    assert "all users may read it" in run("broker", "--config", file, code=2)


def test_a_relative_data_directory_is_beside_the_file(file):
    file.write_text("listen = 'x'\ndata = 'data/atlanta'")
    assert options(file)["data"] == file.parent / "data" / "atlanta"
    assert "--data is empty" in run("broker", "--config", file, "--data", "", code=2)
    file.write_text('data = "C:\\temp"')
    assert "use single quotes" in run("broker", "--config", file, code=2)


def test_a_broker_says_where_a_relative_data_directory_is(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    said = _welcome("hub", "tcp://127.0.0.1:7400", Path("state"), None)
    assert f"its data      {tmp_path.resolve() / 'state'}\n" in said
