"""Filters: the classes that users subclass, and how they are shipped and run."""

from activebroker.filters.filter import FIFOFilter, FunctionFilter
from activebroker.filters.key_selector import in_utc, key_fields
from activebroker.filters.keyed import KeyedFilter
from activebroker.filters.runner_choice import make_runner
from activebroker.filters.runners.keyed_runner import KeyedRunner
from activebroker.filters.runners.results import Failure, RunResult
from activebroker.filters.runners.runner import SHARED, FilterRunner, Runner
from activebroker.filters.shipping.analysis import analyse, predicate_of
from activebroker.filters.shipping.filter_spec import FilterSpec
from activebroker.filters.shipping.packer import pack
from activebroker.filters.shipping.payload import Payload, load, unpack
from activebroker.filters.shipping.signed_envelope import PYTHON_VERSION, Envelope, verify

__all__ = [
    "PYTHON_VERSION",
    "SHARED",
    "Envelope",
    "FIFOFilter",
    "Failure",
    "FilterRunner",
    "FilterSpec",
    "FunctionFilter",
    "KeyedFilter",
    "KeyedRunner",
    "Payload",
    "RunResult",
    "Runner",
    "analyse",
    "in_utc",
    "key_fields",
    "load",
    "make_runner",
    "pack",
    "predicate_of",
    "unpack",
    "verify",
]
