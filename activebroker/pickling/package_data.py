"""Ships the data files of the user's packages with the code that reads them.

Code finds such a file by a path into its package, such as `__file__`, or asks `importlib.resources`
or `pkgutil.get_data`. A path is pickled as one into the shipped copy. The other two would import
the package, which a broker lacks or has in another release; so they are made to look at who calls.
"""

import os
import pkgutil
import sys
from collections.abc import Iterable, Iterator
from functools import cache, wraps
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import CodeType, FrameType, ModuleType
from typing import Any

from activebroker.pickling.file_cache import Content, capture, files_below
from activebroker.pickling.files import FilePath, path_in
from activebroker.pickling.origins import is_users_own

_CODE = ".py", ".pyc", ".pyi", ".typed"
_LONGEST = 1024  # characters of a string that may be a path


def data_of(folder: Path) -> Content | None:
    """Capture the data files of a top-level package; None if it has none."""
    files = [each for each in files_below(folder) if each.suffix not in _CODE]
    return capture(folder, files) if files else None


def shipped_path(value: str) -> FilePath | None:
    """Return the path in a shipped copy, for one that leads into a package of the user's that has
    data files. A data file is shipped alone."""
    if len(value) > _LONGEST or not os.path.isabs(value) or not os.path.exists(value):  # noqa: PTH110, PTH117 - never raise
        return None
    path = Path(os.path.normpath(value))
    folder = next(filter(_is_own_package, reversed([path, *path.parents])), None)
    if folder is None:
        return None
    if path.is_file() and path.suffix not in _CODE:
        return FilePath(path).captured()
    content = data_of(folder)
    return None if content is None else path_in(content, path.relative_to(folder).as_posix())


def asks_for_data(codes: Iterable[CodeType], modules: Iterable[str]) -> bool:
    """Whether code that refers to these modules may look up a package's files by name."""
    names = {name for code in codes for name in code.co_names}
    if {"importlib", "resources"} <= names or "get_data" in names:
        return True
    return any(each.startswith("importlib.resources") for each in (*names, *modules))


def _is_own_package(folder: Path) -> bool:
    if (module := sys.modules.get(folder.name)) is None:
        return False
    folders = vars(module).get("__path__") or ()
    return folder.resolve() in [Path(each).resolve() for each in folders] and is_users_own(module)


@cache
def redirect_lookups() -> None:
    """Let `importlib.resources` and `pkgutil.get_data` give shipped code its own data files."""
    from importlib.resources import _common

    resolve, get_data = vars(_common)["resolve"], pkgutil.get_data
    by_name, by_module = resolve.dispatch(str), resolve.dispatch(ModuleType)
    resolve.register(str, lambda name: _shipped(name) or by_name(name))
    resolve.register(ModuleType, lambda module: _shipped(module.__name__) or by_module(module))

    @wraps(get_data)
    def redirected(package: str, resource: str) -> bytes | None:
        if (module := _shipped(package)) is None:
            return get_data(package, resource)
        return Path(str(module.__file__)).parent.joinpath(resource).read_bytes()

    pkgutil.get_data = redirected


def _shipped(name: str) -> ModuleType | None:
    """Return an empty module in the copy of a package that belongs to the calling code."""
    top, *inner = name.partition("@")[0].split(".")
    for frame in _callers():
        modules: Any = getattr(frame.f_builtins.get("__import__"), "__self__", None)
        if content := getattr(getattr(modules, "imports", None), "data", {}).get(top):
            path = content.path.joinpath(*inner)
            file = (path if path.is_dir() else path.parent) / "__init__.py"
            return module_from_spec(spec_from_file_location(name, file))  # type: ignore[arg-type]
    return None


def _callers() -> Iterator[FrameType]:
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        yield frame
        frame = frame.f_back
