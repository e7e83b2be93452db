"""What a release in `api/` offered is still there, and takes the calls that it took.

A name without a description is a part of the runtime from an `__all__` list: it has to be there.
"""

import json

import pytest
from breaks_for_tests import broken, broken_command
from surface_for_tests import RECORDS, commands, describe, resolve

pytestmark = pytest.mark.fast

each_release = pytest.mark.parametrize("release", [path.name for path in sorted(RECORDS.iterdir())])


@pytest.mark.slow
@each_release
def test_names(release):
    found = []
    for name, old in json.loads((RECORDS / release).read_text())["names"].items():
        thing = resolve(name)
        found += [] if old is None else broken(name, old, describe(thing))
    assert found == []


@pytest.mark.slow
@each_release
def test_commands(release):
    now, found = commands(), []
    for name, old in json.loads((RECORDS / release).read_text())["commands"].items():
        found += broken_command(name, old, now.get(name))
    assert found == []


# --- the check itself -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("new", "reason"),
    [
        (lambda a, b=1, d=2, *, c=3, e=4: None, None),
        (lambda a, b=1: None, "'c' is gone"),
        (lambda b, a=1, *, c=1: None, "position 1 was 'a'"),
        (lambda a, *, b=1, c=1: None, "'b' cannot be given by position"),
        (lambda a, b, *, c=1: None, "'b' has no default any more"),
        (lambda a, b=1, *, c=1, d: None, "new parameter 'd' has no default"),
    ],
)
def test_a_call_that_breaks_is_found(new, reason):
    found = list(broken("f", describe(lambda a, b=1, *, c=1: None), describe(new)))
    assert found == [] if reason is None else any(reason in each for each in found)


def test_a_member_or_a_base_that_is_gone_is_found():
    missing, in_use = (resolve(f"activebroker:errors.{each}") for each in ("NotInLog", "LogInUse"))
    assert set(broken("E", describe(missing), describe(in_use))) >= {
        "E.first: is gone",
        "E: `except LookupError` does not catch it any more",
    }


def test_an_option_that_is_gone_is_found():
    now = commands()
    found = broken_command("c", now["activebroker status"], now["activebroker story"])
    gone = [f"c {option}: is gone" for option in ("--watch", "--all", "--devices")]
    assert sorted(found) == sorted(["c: needs more arguments", *gone])
