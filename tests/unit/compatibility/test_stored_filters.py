"""Stored envelopes and states outlive the Python that wrote them, and the names of our modules."""

import os
import pickletools
import re
import shutil
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest
import stored_filters_for_tests
from stored_filters_for_tests import (
    FILTERS,
    KEY,
    PYTHON,
    SALES,
    STORED,
    Stage,
    envelope_of,
    expected,
    read,
    stored_now,
)

from activebroker.core.errors import PayloadRefused
from activebroker.pickling import pickler as shipping
from activebroker.pickling import stable_names
from activebroker.shipping.envelopes.signed_envelope import Envelope, verify
from activebroker.state.format import FORMAT, MAGIC

pytestmark = pytest.mark.fast

ROOT = Path(__file__).parents[3]
FILES = sorted(STORED.glob("*.msgpack"))
# Paths of modules, and not the keys in a schema's metadata.
OURS = rb"(?:activebroker|derivation|predicate_extract|ray_deploy)\.(?!kind|name|members)[\w.]+"


def test_each_format_is_stored():
    assert {each.stem.split("-")[0] for each in FILES} == {f"format{n + 1}" for n in range(FORMAT)}


@pytest.mark.slow
@pytest.mark.parametrize("name", FILTERS)
@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_a_stored_state_continues_with_new_code_unless_it_unpickles_bytecode_itself(path, name):
    stored, python = read(path)[name], path.stem.rpartition("python")[2]
    verify(stored.envelope, KEY)
    if name != "own code" or python == PYTHON:
        assert Stage(envelope_of(name), stored).run(SALES[40:]) == expected(name) != []
        return
    with pytest.raises(PayloadRefused, match=f"by Python {python}, and this is Python") as refused:
        Stage(envelope_of(name), stored)
    assert refused.value.cause == "other-python"


@pytest.mark.slow
@pytest.mark.parametrize("name", FILTERS)
def test_a_state_has_bytecode_only_if_the_user_has_put_code_there(name):
    stored = stored_now(name)
    state = msgspec.msgpack.encode([stored.states, stored.blocks, stored.base, stored.updates])
    assert (b"CodeType" in state) == ("code" in name)
    assert bool(stored.blocks) or name != "plain"


@pytest.mark.slow
@pytest.mark.parametrize("name", FILTERS)
def test_no_path_of_our_modules_is_stored(name):
    """What this finds needs a line in `stable_names.INTERNAL`."""
    assert not re.findall(OURS, msgspec.msgpack.encode(stored_now(name)))


def test_all_that_is_public_has_a_stable_name():
    import activebroker as ab

    errors = [each for each in vars(ab.errors).values() if isinstance(each, type)]
    for each in [*(getattr(ab, name) for name in ab.__all__), *errors]:
        pickled = shipping.dumps(each)
        assert not re.findall(OURS, pickled) and shipping.loads(pickled) is each


@pytest.mark.parametrize("name", stable_names.INTERNAL)
def test_an_internal_name_leads_somewhere_and_back(name):
    pickled = shipping.dumps(stable_names.resolve(name))
    assert name in [value for _, value, _ in pickletools.genops(pickled)]


def test_a_newer_state_is_refused_as_newer():
    for name in ("holding", "keyed"):
        stored = stored_now(name)
        for stream, state in stored.states.items():
            whole = b"".join(map(stored.blocks.get, getattr(state, "pieces", ()))) or state
            stored.states[stream] = whole.replace(MAGIC + bytes([FORMAT]), MAGIC + b"\x63")
        with pytest.raises(PayloadRefused, match="format 99, which is newer") as refused:
            Stage(stored.envelope, stored)
        assert refused.value.cause == "newer-format"


def test_a_signature_holds_when_a_release_adds_a_field():
    class Later(Envelope, frozen=True, kw_only=True):
        added: tuple[str, ...] = ()

    for stored in read(FILES[0]).values():
        later = msgspec.msgpack.decode(msgspec.msgpack.encode(stored.envelope), type=Later)
        verify(later, KEY)
        with pytest.raises(PayloadRefused, match="signature"):
            verify(msgspec.structs.replace(later, added=("unsigned",)), KEY)


def run(script, *arguments, path):
    environment = os.environ | {"PYTHONPATH": f"{path}{os.pathsep}{ROOT}"}
    command = [sys.executable, str(script), *map(str, arguments)]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


@pytest.mark.slow
def test_stored_bytes_are_read_after_our_modules_were_renamed(tmp_path):
    shutil.copytree(STORED, stored := tmp_path / "stored")
    (now := tmp_path / "now").mkdir()
    run(stored_filters_for_tests.__file__, "store", now, path=ROOT)
    next(now.iterdir()).rename(stored / "now.msgpack")
    package = tmp_path / "activebroker"
    shutil.copytree(ROOT / "activebroker", package, ignore=shutil.ignore_patterns("__pycache__"))
    script = Path(shutil.copy(stored_filters_for_tests.__file__, tmp_path))
    spark = Path(shutil.copy(ROOT / "tests/unit/spark/checkpoints_for_tests.py", tmp_path))
    for name in ("core", "events", "filters"):
        (package / name).rename(package / f"new_{name}")
    for file in [script, spark, *package.rglob("*.py")]:
        text = re.sub(
            r"activebroker\.(core|events|filters)\b", r"activebroker.new_\1", file.read_text()
        )
        file.write_text(text)
    continued = run(script, "resume", stored, path=tmp_path)
    assert {f"now {name}" for name in FILTERS} < set(continued)
    assert {f"{path.stem} keyed" for path in FILES} < set(continued)

    (query := tmp_path / "query.py").write_text(QUERY)
    states = sorted((ROOT / "tests/unit/spark/stored").glob("plain-*.state"))
    assert len(run(query, *states, path=tmp_path)) == len(states) > 2


QUERY = """
import pathlib, sys
from checkpoints_for_tests import AFTER, EXPECTED, Bucket, Plain
for path in sys.argv[1:]:
    assert Bucket(Plain, pathlib.Path(path).read_bytes()).run(AFTER) == EXPECTED
    print(path)
"""
