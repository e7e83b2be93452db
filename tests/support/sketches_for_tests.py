"""datasketches has no wheel for Python 3.14. `.ci/run` repeats the tests that use it on 3.11."""

from importlib.util import find_spec

import pytest

HAS_SKETCHES = find_spec("datasketches") is not None
needs_sketches = pytest.mark.skipif(not HAS_SKETCHES, reason="datasketches is not installed")
