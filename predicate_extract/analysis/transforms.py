"""Finds exact transforms: `Outputs`, where every path and every field has to be known."""

from __future__ import annotations

import ast
import dataclasses
import inspect
import math
from dataclasses import dataclass, replace
from functools import cache
from typing import Any, is_typeddict

from predicate_extract.algebra.constants import is_plain
from predicate_extract.algebra.predicate import Defined, Predicate
from predicate_extract.algebra.terms import Call, Const, Field, Term
from predicate_extract.algebra.transforms import MAX_CASES, Case, ExactTransform, Record, size_of
from predicate_extract.analysis.interpreter.paths import Env, Frame, Got, GotAll, State
from predicate_extract.analysis.interpreter.statements import NONE, Point
from predicate_extract.analysis.outputs import Made, Outputs
from predicate_extract.analysis.source.function import Code
from predicate_extract.analysis.values.content import Content, _field_names, is_record
from predicate_extract.analysis.values.decision_tree import Branch, Leaf, Stop, Tree, bind
from predicate_extract.analysis.values.instance import FilterInstance
from predicate_extract.analysis.values.kinds import Choice, Display, Known, Method, Opaque, Value
from predicate_extract.report import Weaken

_CONTENT = Field(())
_RAISES = Defined(Call("/", (Const(1), Const(0))))  # stands for a `raise`
_INEXACT = "transforms", "this is no expression over fields"
_REPLACE = Known(dataclasses.replace)


@dataclass(frozen=True, slots=True)
class Built(Made):
    """A `Record` whose fields are values."""

    cls: type = dict
    extends: bool = False


class Transforms(Outputs):
    """Follows a filter, or the code of a mapper."""

    def __init__(self, content: Content, target: FilterInstance | Code) -> None:
        super().__init__(content, None if isinstance(target, Code) else target, harmless=False)
        self._target, self._same = target, self._fields(_CONTENT)

    def transform(self, stateful: bool) -> ExactTransform | None:
        """`stateful`: code that is not followed, such as a handler, may change something.

        Raises: Weaken.
        """
        records: dict[Record, None] = {}

        def end(at: Point) -> Tree[Record | None]:
            made = at.value if self._instance is None else dict(at.state.forwarded or ()).get("")
            if made is not at.value and at.value != NONE:
                raise Weaken(*_INEXACT)
            if made is None or (made == NONE and self._instance is None):
                return Leaf(None)
            records[record := self._record(self._opened(made))] = None
            return Leaf(record)

        @cache
        def pruned(tree: Tree[Record | None]) -> Tree[Record | None]:
            """Without the last checks of a path, where its output raises anyway."""
            if isinstance(tree, Stop) and tree.reason.kind == "raises" and not stateful:
                return Branch(_RAISES, Leaf(None), None)
            if not isinstance(tree, Branch):
                return tree
            match tree.test, (then := pruned(tree.then)), tree.otherwise:
                case Defined(of), Leaf(Record() as record), None:
                    if any(_computes(term, of) for term in record.terms()):
                        return then
            return Branch(tree.test, then, tree.otherwise and pruned(tree.otherwise))

        def when(record: Record) -> Predicate:
            found = self._found(bind(tree, lambda there: Leaf(there == record)), None)
            if found.reasons or (found.catches and stateful) or len(records) > MAX_CASES:
                raise Weaken(*_INEXACT)
            return found.predicate

        if isinstance(code := self._target, Code):
            paths = self.block(code.body, *self._start(code, (_CONTENT,), {}))
        else:
            paths, _ = self.paths()
        tree = pruned(bind(paths, end))
        exact = ExactTransform(tuple(Case(when(record), record) for record in records))
        can_raise = any(self.content.can_raise(Defined(term)) for term in exact.terms())
        return replace(exact, can_raise=can_raise) if records else None

    def _record(self, built: Built) -> Record:
        fields = tuple((name, self._expression(value)) for name, value in built.fields)
        return Record(fields, built.cls, built.extends)

    def _expression(self, value: Value) -> Term | Record:
        match value:
            case Opaque(field):
                return field
            case Choice() if (term := self._term(value)) is not None:
                return term
            case Display("list", items) if all(isinstance(item, Term) for item in items):
                return self._expression(Call("list", items))  # type: ignore[arg-type]
            case Term() if value != _CONTENT and size_of(value, 1, 1) < math.inf:
                return value
        return self._record(self._opened(value))

    def _opened(self, value: Value) -> Built:
        """A content or a dict, field by field. Raises Weaken."""
        content = self.content
        match value:
            case Built():
                return value
            case Display("dict", items):
                keys: list[Any] = [isinstance(key, Const) and key.value for key in value.keys]
                if all(type(key) is str for key in keys):
                    return _built(dict, dict(zip(keys, items[1::2], strict=True)))
            case Field(()) if not content.typed:
                return _built(dict, {}, extends=True)
            case Field(()) if content.is_dict(value):
                return _built(dict, {name: content.item(value, name) for name in content.names})
            case Field() if content.typed and (cls := content.class_of(value)) and _is_plain(cls):
                return _built(cls, {name: value.step(name) for name in _field_names(cls)})
        raise Weaken(*_INEXACT)

    def _fields(self, content: Value) -> Env:
        return (("", content),)

    def _value(self, node: ast.expr, frame: Frame, state: State) -> Tree[Got]:
        def merged(got: GotAll) -> Tree[Got]:
            old, new = map(self._opened, got.values)
            if old.cls is not dict:
                raise Weaken(*_INEXACT)
            return Leaf(Got(_built(dict, dict(old.fields + new.fields), old.extends), got.state))

        match node:
            case ast.Dict([None, *keys], [first, *values]) if None not in keys:
                rest = ast.copy_location(ast.Dict(keys, values), node)
                return bind(self.values([first, rest], frame, state), merged)
        return super()._value(node, frame, state)

    def _construct(
        self, callee: Value, args: tuple[Value, ...], keywords: dict[str, Value]
    ) -> Value | None:
        match callee, args:
            case Known(it), () if it is dict or is_typeddict(it):
                return _built(dict, keywords)
            case Known(type() as cls), _ if _is_plain(cls):
                try:
                    bound = inspect.signature(cls).bind(*args, **keywords)
                except TypeError as error:
                    raise Weaken(*_INEXACT) from error
                known = bound.signature.parameters.items()
                given = {k: Const(p.default) for k, p in known if is_plain(p.default)}
                given |= bound.arguments
                if given.keys() == set(names := _field_names(cls)):
                    return _built(cls, {name: given[name] for name in names})
            case (Known(), (of,)) | (Method(of, "_replace"), ()) if mark := _replaces(callee):
                old = self._opened(of)
                fields = dict(old.fields)
                # An inner object that may be None makes this raise.
                is_there = of in (_CONTENT, old) or not any(map(self.checks, fields.values()))
                if hasattr(old.cls, mark) and keywords.keys() <= fields.keys() and is_there:
                    return _built(old.cls, fields | keywords)
            case Method(), _:
                return super()._construct(callee, args, keywords)
        return None


def _built(cls: type, fields: dict[str, Value], extends: bool = False) -> Built:
    return Built(None, "a new content", fields=tuple(fields.items()), cls=cls, extends=extends)


def _replaces(callee: Any) -> str:
    """If it makes changed copies: an attribute of the classes that it takes."""
    if isinstance(callee, Method) or callee == _REPLACE:
        return "_fields" if isinstance(callee, Method) else "__dataclass_fields__"
    name = getattr(callee.it, "__module__", ""), getattr(callee.it, "__name__", "")
    return "__struct_fields__" * (name == ("msgspec._core", "replace"))


def _is_plain(cls: type) -> bool:
    """Whether making an instance only sets its fields."""
    if type(cls).__module__.startswith("msgspec"):
        return not hasattr(cls, "__post_init__")
    return is_record(cls) or (cls.__bases__ == (tuple,) and "_field_defaults" in vars(cls))


def _computes(term: Term, part: Term) -> bool:
    return term == part or (isinstance(term, Call) and any(_computes(a, part) for a in term.args))
