"""Servers for the tests of connectors. Each is started once a session, when it is first needed."""

import os

import pytest
from s3_for_tests import KEYS
from systems_for_tests import SLOW, available, system_class

os.environ["LAKE_SECRET"] = KEYS["secret_access_key"]  # now, so that Spark's processes inherit it


@pytest.fixture(scope="session")
def systems(tmp_path_factory):
    """`systems("kafka")` is that `System`: running, with a new input and output."""
    started = {}

    def fresh(name):
        if name not in started:
            started[name] = system_class(name)(tmp_path_factory.mktemp(name))
        started[name].start()
        started[name].fresh()
        return started[name]

    yield fresh
    for each in started.values():
        each.stop()


def case(name):
    marks = [pytest.mark.slow] if name in SLOW else []
    return pytest.param(name, marks=[pytest.mark.xdist_group(name), *marks])


@pytest.fixture(params=[case(name) for name in available()])
def system(request, systems):
    """Each of them in turn. The tests of one stay in one process, so that it has one server."""
    return systems(request.param)
