"""Generated requests, valid and not, get answers that the OpenAPI document describes."""

from dataclasses import dataclass

import pytest
import schemathesis
from http_for_tests import KEY, bearer
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from schemathesis.checks import not_a_server_error
from schemathesis.specs.openapi.checks import response_schema_conformance, status_code_conformance
from sizes_for_tests import share

import activebroker as ab

CHECKS = not_a_server_error, status_code_conformance, response_schema_conformance
NAMES = "orders", "orders.log", "large", "free", "pickles"
WHERES = "cents > 1", "cents / 0 = 1", "a.b.c LIKE 'x%'"


@dataclass
class Order:
    cents: int = 0


@pytest.fixture(scope="module")
def operations(fabric, http, tmp_path_factory):
    orders = fabric.channel("orders", Order)
    orders.log(tmp_path_factory.mktemp("log"), at="atlanta")
    orders.derive(lambda order: 100 // order.cents > 1, at="dallas", name="large")
    fabric.channel("free", ab.Json)
    fabric.channel("pickles", object)
    document = http.get("/openapi.json").json()
    schema = schemathesis.openapi.from_dict(document)
    schema.validate()
    return [each.ok() for each in schema.get_all_operations()]


@pytest.mark.slow
@pytest.mark.parametrize("mode", schemathesis.GenerationMode, ids=lambda mode: mode.value)
def test_schemathesis_finds_no_server_error(fabric, operations, mode):
    for operation in operations:
        takes_input = operation.path_parameters or operation.query or operation.body
        if takes_input or mode is schemathesis.GenerationMode.POSITIVE:
            try_out(fabric.url, operation, mode)


def try_out(url, operation, mode):
    @settings(max_examples=share(150), suppress_health_check=list(HealthCheck), derandomize=True)
    @given(operation.as_strategy(generation_mode=mode), st.data())
    def check(case, data):
        # Else nearly every request would be about an unknown channel, or an unreadable predicate.
        for values, name, known in (
            (case.path_parameters, "name", NAMES),
            (case.query, "channel", NAMES),
            (case.query, "where", WHERES),
        ):
            if isinstance(values, dict) and name in values and data.draw(st.integers(0, 3)):
                values[name] = data.draw(st.sampled_from(known))
        is_stream = operation.label == "GET /channels/{name}/events"
        if is_stream:  # so that it ends
            case.query = {**(case.query or {}), "follow": "false"}
        if operation.label == "GET /api/channels/{name}/sample":
            case.query = {**(case.query or {}), "seconds": "0"}
        case.call_and_validate(url, headers=bearer(KEY), checks=CHECKS, timeout=60)

    check()
