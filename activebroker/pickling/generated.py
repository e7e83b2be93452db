"""Makes the methods of a dataclass again under another Python, since they have no source."""

import dataclasses
from contextlib import suppress
from types import CodeType
from typing import Any

_OPTIONS = "init", "repr", "eq", "order", "unsafe_hash", "frozen"
_OF_FIELD = "default", "default_factory", "init", "repr", "hash", "compare", "kw_only"


def is_generated(value: object) -> bool:
    """Whether `dataclass` has made a function or a code object, or wrapped it."""
    code = getattr(getattr(value, "__wrapped__", value), "__code__", value)
    if not isinstance(code, CodeType):
        return False
    is_wrapper = code.co_qualname.endswith(
        "recursive_repr.<locals>.decorating_function.<locals>.wrapper"
    )
    return is_wrapper or code.co_qualname.startswith(("__create_fn__.", "_recursive_repr."))


def regenerate(cls: Any) -> None:
    """Replace the generated methods of a class that another Python has pickled."""
    if not (names := [name for name, member in vars(cls).items() if is_generated(member)]):
        return
    fields = []
    for field in cls.__dataclass_fields__.values():
        given = {name: getattr(field, name) for name in _OF_FIELD}
        if (kind := field._field_type.name) != "_FIELD_CLASSVAR":
            type_ = object if kind == "_FIELD" else dataclasses.InitVar
            fields.append((field.name, type_, dataclasses.field(**given)))
    options = {name: getattr(cls.__dataclass_params__, name) for name in _OPTIONS}
    own = {"__post_init__": None} if hasattr(cls, "__post_init__") else {}
    twin = dataclasses.make_dataclass(
        cls.__name__, fields, namespace=own, slots="__slots__" in vars(cls), **options
    )
    for name in filter(vars(twin).__contains__, names):
        setattr(cls, name, method := vars(twin)[name])
        for cell in method.__closure__ or ():
            with suppress(ValueError):  # it is empty
                if getattr(cell.cell_contents, "__name__", None) == cls.__name__:
                    cell.cell_contents = cls
