"""Ray's notice that this process's node is about to be taken away."""

from __future__ import annotations

import math
import time

import ray
from ray._private.state import state
from ray.exceptions import RayError


def seconds_until_drained() -> float | None:
    """How long this node has left if it is being drained, and else None."""
    try:
        deadline = state.get_draining_nodes().get(ray.get_runtime_context().get_node_id())
    except RayError:
        return None  # brokers work without Ray's head, and their callers ask again
    if deadline is None:
        return None
    return max(0.0, deadline / 1000 - time.time()) if deadline else math.inf
