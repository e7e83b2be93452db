"""Other versions of Python: a real one, and a pretended one."""

import os
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest

from activebroker.pickling import sources
from activebroker.shipping import payload
from activebroker.shipping.envelopes import signed_envelope

ROOT = Path(__file__).parents[2]


@cache
def other_python():
    """The interpreter of the project's environment for the other supported version."""
    version, folder = ("3.15", ".venv-3.15") if sys.version_info < (3, 15) else ("3.14", ".venv")
    if not (python := ROOT / folder / "bin" / "python").exists():
        variables = {"UV_PYTHON": version, "UV_PROJECT_ENVIRONMENT": folder}
        if subprocess.run(
            ["uv", "sync", "--locked"], cwd=ROOT, env=os.environ | variables
        ).returncode:
            pytest.skip(f"uv cannot install Python {version}")
    return str(python)


def as_if_another_python(monkeypatch):
    """Let this process compile the source of all code that was pickled before."""
    monkeypatch.setattr(sources, "PYTHON", (3, 99))
    monkeypatch.setattr(payload, "PYTHON", (3, 99))


def as_if_stored_without_sources(monkeypatch):
    """Let this process refuse the bytecode of filters, as if another Python had stored them with
    release 0.5."""
    monkeypatch.setattr(payload, "PYTHON", (3, 99))
    monkeypatch.setattr(signed_envelope, "crosses_pythons", lambda *_: False)
