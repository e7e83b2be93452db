"""The page of errors: their classes, and the values of `cause`."""

from __future__ import annotations

import ast
import inspect
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path

from activebroker.core import errors
from activebroker.core.combinations import ERRORS, REFUSALS
from tools.reference.api import PACKAGES, source_of
from tools.reference.docstrings import DOCS, inline, table


def classes() -> dict[str, type]:
    """Return the errors and warnings of `activebroker.errors`, by name."""
    return {
        name: each
        for name, each in sorted(vars(errors).items())
        if inspect.isclass(each) and issubclass(each, BaseException) and not name.startswith("_")
    }


def render() -> str:
    causes = _causes_by_class()
    rows = []
    for name, cls in classes().items():
        bases = [each for each in cls.__bases__ if each is not errors.ActiveBrokerError]
        meaning = inline((cls.__doc__ or "").partition("\n\n")[0])
        if bases:
            meaning += f" A subclass of {_listed(each.__name__ for each in bases)}."
        if causes[name]:
            meaning += f" Causes include {_listed(sorted(causes[name]))}."
        rows.append((f"`{name}`", meaning))
    return "\n\n".join(
        [
            "## Classes",
            table(("class", "meaning"), rows),
            "## Causes",
            "The names in the second column are keys of `details`.",
            table(("cause", "meaning"), _causes()),
            "## Common mistakes",
            "See also the [features that do not combine](combinations.md).",
            Path(__file__).with_name("mistakes.md.in").read_text(encoding="utf-8").strip(),
        ]
    )


def _listed(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _causes() -> Iterator[tuple[str, str]]:
    """The members of `Cause`, with the comments above and beside them in the source."""
    lines, found = source_of(errors.Cause.__module__)
    for node in found["Cause"].body:
        if isinstance(node, ast.Assign):
            if (above := lines[node.lineno - 2].strip()).startswith("# "):
                subject, _, remark = above[2:].partition(". ")
                yield f"**{subject}**", inline(remark)
            comment = lines[(node.end_lineno or node.lineno) - 1].partition("# ")[2]
            yield f"`{errors.Cause[ast.unparse(node.targets[0])]}`", inline(comment)


def _causes_by_class() -> dict[str, set[str]]:
    """From the table of combinations, and the calls `SomeError(..., cause=Cause.NAME)`."""
    found: dict[str, set[str]] = defaultdict(set)
    for row in (row for row in REFUSALS if row.cause):
        found[ERRORS.get(row.these[0], errors.InvalidFilter).__name__].add(str(row.cause))
    files = (path for package in PACKAGES for path in (DOCS.parent / package).rglob("*.py"))
    texts = (path.read_text(encoding="utf-8") for path in files)
    nodes = (node for text in texts if "Cause." in text for node in ast.walk(ast.parse(text)))
    for call in (node for node in nodes if isinstance(node, ast.Call)):
        for keyword in (each for each in call.keywords if each.arg == "cause"):
            found[ast.unparse(call.func).rpartition(".")[2]] |= {
                str(errors.Cause[node.attr])
                for node in ast.walk(keyword.value)
                if isinstance(node, ast.Attribute) and ast.unparse(node.value) == "Cause"
            }
    return found
