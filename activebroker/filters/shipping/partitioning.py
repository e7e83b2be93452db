"""Which filters can run on several brokers, and what their versions must have in common."""

from __future__ import annotations

from collections.abc import Mapping

from activebroker.core.errors import InvalidFilter
from activebroker.filters.declarations import intercepts, is_stateless
from activebroker.filters.event_time.operator import Operator
from activebroker.filters.filter import FIFOFilter
from activebroker.filters.keyed import KeyedFilter, watermark_of
from activebroker.filters.shipping.signed_envelope import Envelope

_HOOKS = ("on_start", "on_end", "on_idle")


def remembers(cls: type[FIFOFilter], envelope: Envelope) -> bool:
    """Whether a stream of this filter needs one instance from its start to its end."""
    hooks = {hook for hook in _HOOKS if getattr(cls, hook) is not getattr(FIFOFilter, hook)}
    if envelope.shared or issubclass(cls, KeyedFilter | Operator):
        return True
    if hooks - {"on_start"} or intercepts(cls):
        return True
    return (envelope.stateful or bool(hooks)) and not is_stateless(cls)


def needs_ticks(cls: type[FIFOFilter]) -> bool:
    """Whether an event may make another key's instance forward."""
    if not issubclass(cls, KeyedFilter):
        return False
    expires = cls.ttl is not None and cls.on_expire is not KeyedFilter.on_expire
    return expires or cls.on_timer is not KeyedFilter.on_timer


def scheme_of(cls: type[FIFOFilter], operator: Operator | None = None) -> str:
    """What the partitioner does for a filter. It is stored, and compared in upgrades."""
    if operator is not None:
        keys = _keys_of(operator)
        return f"by {keys.get('', keys)!r}, in time order"
    if not issubclass(cls, KeyedFilter):
        return "by rows"
    key = "a method" if callable(cls.key) else repr(cls.key)
    time = f", with a watermark of {cls.time or 'event.time'}" if cls.moves_clock() else ""
    return f"by {key}{time}{' and timers' * needs_ticks(cls)}"


def _keys_of(operator: Operator) -> dict[str, tuple[str, ...]]:
    parents = sorted(operator.key) if isinstance(operator.key, Mapping) else [""]
    return {parent: operator.key_fields(parent) for parent in parents}


def check_partitioned(cls: type[FIFOFilter], operator: Operator | None, envelope: Envelope) -> None:
    """Raise InvalidFilter unless a filter can run on several brokers, as its lineage says."""
    declared = watermark_of(cls) if operator is None else operator.watermark
    if operator is not None and not all(_keys_of(operator).values()):
        why = "it has no key. Give it one"
    elif declared is not None and declared.close_on_idle:
        why = "only each key group would know its last window or timer. Remove close_on_idle"
    elif declared is not None and declared.max_jump is not None and envelope.alignment is None:
        why = (
            "its partitioner keeps no state for max_jump. Remove that, set shared = True and a time"
        )
    elif envelope.shares:
        why = "it has shared objects. Keep them in a second filter"
    elif envelope.on_error == "stop":
        why = 'other key groups would run past the event that stops it. Use on_error = "skip"'
    elif not issubclass(cls, KeyedFilter | Operator) and remembers(cls, envelope):
        why = (
            "it may have state or hooks, and has no key. Make it a KeyedFilter, declare "
            "stateless = True if that holds"
        )
    elif (before := envelope.lineage.partitioned) != scheme_of(cls, operator):
        raise InvalidFilter(
            f"The channel's events are partitioned {before}, and {envelope.name} needs them "
            f"{scheme_of(cls, operator)}. Derive a new channel."
        )
    else:
        return
    raise InvalidFilter(f"{envelope.name} cannot run on several brokers: {why}, or name one place.")
