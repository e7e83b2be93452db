"""`activebroker run` between the topics of a real server."""

import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from brokers_for_tests import until
from contract_for_tests import PATIENCE, records

COMMAND = Path(sys.executable).with_name("activebroker")


@contextmanager
def running(system, folder, *more, filter="def odd(record):\n    return record.n % 2\n"):
    (folder / "f.py").write_text(filter)
    urls = "--from", system.source_url(), "--to", system.sink_url()
    with (
        (folder / "said").open("w") as said,
        subprocess.Popen(
            [COMMAND, "run", "f.py:odd", *urls, *more], cwd=folder, stderr=said
        ) as run,
    ):
        try:
            yield run
        finally:
            run.kill()


@pytest.fixture
def any_json(system):
    if not system.holds_json:
        pytest.skip("its input has fixed fields")


def put(system, *numbers):
    system.put([b'{"n":%d}' % n for n in numbers])


def numbers(system):
    return [each["n"] for each in system.written()]


def first(system, said):
    """Even numbers until the source is seen to run: a server may keep nothing for later ones."""
    until(lambda: put(system, 0) or "Inferred type" in said.read_text(), "the type is inferred")


@pytest.mark.slow
@pytest.mark.usefixtures("any_json")
def test_it_waits_for_its_server_and_continues_after_ctrl_c(system, tmp_path):
    said = tmp_path / "said"
    system.sink_url()  # which may start a reader
    if is_missed := system.has_server and system.has_source:
        system.stop()
    with running(system, tmp_path, "--data", "state") as run:
        if is_missed:
            until(lambda: "Waiting for" in said.read_text(), "the server is missed")
            system.start()
        first(system, said)
        put(system, 1, 2, 3)
        until(lambda: numbers(system) == [1, 3], "they are written")
        run.send_signal(signal.SIGINT)
        assert run.wait(60) == 0, said.read_text()
    put(system, 4, 5)
    with running(system, tmp_path, "--data", "state") as run:
        until(lambda: 5 in numbers(system), "the next is written")
        run.terminate()
        assert run.wait(60) == 0, said.read_text()
    assert numbers(system) == [1, 3, 5]


@pytest.mark.slow
@pytest.mark.usefixtures("any_json")
def test_the_sample_is_not_lost(system, tmp_path):
    with running(system, tmp_path) as run:
        sent = []

        def publish():
            sent.append(2 * len(sent) + 1)
            put(system, sent[-1])
            return "Inferred type" in (tmp_path / "said").read_text()

        until(publish, "the type is inferred")
        until(lambda: sent[-1] in numbers(system), "they are written")
        run.terminate()
        assert run.wait(60) == 0
    got = numbers(system)
    assert got == sent[-len(got) :] and len(got) > 1


@pytest.mark.slow
@pytest.mark.usefixtures("any_json")
def test_with_final_a_signal_closes_the_windows(system, tmp_path):
    said = tmp_path / "said"
    filter = (
        "from activebroker.windows import *\n"
        "odd = Aggregate(Tumbling(10), time='n', top=Max('n'))\n"
    )
    with running(system, tmp_path, "--data", "state", "--final", filter=filter) as run:
        first(system, said)
        put(system, 3, 15)
        until(system.written, "the first window is written")
        run.terminate()
        assert run.wait(60) == 0, said.read_text()
    until(lambda: [each["top"] for each in system.written()] == [3, 15], "both are written")


@pytest.mark.slow
def test_orders_pass_with_an_inferred_type(system, tmp_path):
    said, sent = tmp_path / "said", 0

    def has_passed():
        nonlocal sent
        assert run.poll() is None, said.read_text()
        with suppress(ConnectionError):  # a source that listens may not do so yet
            system.put(records([sent, sent + 1]))
            sent += 2
        return system.written()

    def written():
        return [int(each["number"]) for each in system.written()]

    odd = "def odd(order):\n    return int(order.number) % 2\n"
    with running(system, tmp_path, filter=odd) as run:
        until(has_passed, "the first is written", PATIENCE)
        until(lambda: sent - 1 in written(), "the last is written", PATIENCE)
        assert written() == list(range(written()[0], sent, 2))
        run.terminate()
        assert run.wait(60) == 0, said.read_text()
