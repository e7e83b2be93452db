import pytest
from http_for_tests import client, embedded


@pytest.fixture(scope="module")
def fabric():
    with embedded() as fabric:
        yield fabric


@pytest.fixture(scope="module")
def http(fabric):
    with client(fabric.url) as http:
        yield http
