"""A tree of brokers (JEDI)."""

from activebroker.routing.hierarchical.patterns import Notification, pattern

__all__ = ["Notification", "pattern"]
