"""Routing policies: which broker passes which events to which; see docs/guide/routing.md."""

from typing import TYPE_CHECKING

from activebroker.core.deprecated import former_names

if not TYPE_CHECKING:  # which would take any name for one of these
    __getattr__ = former_names(__name__)
