"""Tells the modules of libraries from those that a user has written."""

import linecache
import sys
import traceback
from functools import lru_cache

from activebroker.pickling.origins import claimed
from activebroker.pickling.sources import line_of
from activebroker.pickling.stable_names import is_ours


def is_library(module: str | None) -> bool:
    """Whether a module is Python's, ours or installed. The simulator's filters are a user's."""
    return _is_installed(module) and not claimed(module or "")


def users_line(error: BaseException) -> str:
    """Say at which line of the user's code an error has arisen, after a space; empty if at none."""
    for frame, number in reversed(list(traceback.walk_tb(error.__traceback__))):
        if not is_library(frame.f_globals.get("__name__", "builtins")):
            code = frame.f_code
            line = line_of(code, number) or linecache.getline(code.co_filename, number).strip()
            return f" (in {code.co_name}, line {number} of {code.co_filename}{line and ': '}{line})"
    return ""


@lru_cache(maxsize=1024)
def _is_installed(module: str | None) -> bool:
    if is_ours(module):
        return ".simulation." not in str(module)
    file = getattr(sys.modules.get(module or ""), "__file__", None) or ""
    is_standard = (module or "").partition(".")[0] in sys.stdlib_module_names
    return is_standard or "site-packages" in file or "dist-packages" in file
