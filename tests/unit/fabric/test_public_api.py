"""The names of `activebroker`, which are imported on first use, and the data of its errors."""

import pickle
import subprocess
import sys

import pytest
import typer

import activebroker as ab
from activebroker.cli import app
from activebroker.core import errors

pytestmark = pytest.mark.fast


def loaded_by(code):
    code += "\nimport sys; print(*sys.modules, file=sys.stderr)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    return set(done.stderr.split())


def test_the_import_loads_no_dependency():
    code = "import activebroker as ab; assert set(ab.__all__) <= set(dir(ab))"
    assert not loaded_by(code) & {"pyarrow", "numpy", "zmq", "activebroker.fabric"}


@pytest.mark.slow
def test_a_client_does_not_load_the_directory():
    assert "activebroker.directory.directory" not in loaded_by("from activebroker import connect")


@pytest.mark.slow
def test_the_operators_do_not_load_pandas():
    """Arrow loads it for its first array or scalar, which takes half a second."""
    assert "pandas" not in loaded_by("import activebroker.windows, activebroker.patterns")


def test_the_help_imports_no_command():
    loaded = loaded_by("from activebroker.cli import app; app(['--help'], standalone_mode=False)")
    assert not loaded & {"pyarrow", "numpy", "zmq", "activebroker.cli.commands"}


def test_the_help_has_the_summary_of_each_command():
    commands = typer.main.get_command(app).commands
    loaded = {name: commands[name].help for name in commands}
    commands.listing = True
    assert {name: commands[name].help for name in commands} == loaded


def test_every_name_is_there():
    names = {}
    exec("from activebroker import *", names)
    assert names.keys() - {"__builtins__"} == set(ab.__all__)
    assert ab.SparkPlace is ab.spark.SparkPlace and ab.serve is ab.fabric.serve
    with pytest.raises(AttributeError, match="Fabrik"):
        _ = ab.Fabrik


@pytest.mark.slow
def test_the_modules_of_a_lazy_package_are_its_attributes():
    loaded_by(
        "import activebroker.log as log\n"
        "assert log.reader.Reader is log.Reader and not hasattr(log, 'absent')"
    )


@pytest.mark.slow
def test_a_name_that_was_not_used_yet_is_pickled_by_its_public_name():
    loaded_by(
        "import activebroker.events.event\n"
        "from activebroker.pickling.stable_names import stable_name\n"
        "assert stable_name('activebroker.events.event', 'Event') == 'activebroker:Event'"
    )


def test_details_are_attributes_in_any_process():
    error = errors.Closed("closed", cause=errors.Cause.CLOSED, channel="trades")
    for each in (error, errors.revive(errors.flatten(error)), pickle.loads(pickle.dumps(error))):
        assert (each.cause, each.channel) == ("closed", "trades")
        assert not hasattr(each, "node")


def test_a_bad_argument_is_caught_as_an_option_and_as_a_filter(tmp_path):
    with ab.Fabric(["atlanta"]) as fabric, pytest.raises(errors.InvalidArgument) as raised:
        fabric.channel("numbers", object).log(tmp_path, at="atlanta", segment_bytes=1)
    assert isinstance(raised.value, errors.InvalidOption)
    assert isinstance(raised.value, errors.InvalidFilter)


def test_routing_with_causal_order_gets_a_warning():
    with ab.Fabric(["atlanta"]) as fabric:
        with pytest.warns(UserWarning, match="routing='rendezvous' has no effect") as caught:
            channel = fabric.channel("chat", object, routing="rendezvous", order="causal")
        assert (channel.order, caught[0].filename) == ("causal", __file__)
