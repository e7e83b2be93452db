"""What differs between versions of Python, and is therefore left to the broker by other devices."""

import sys

PYTHON = "{}.{}".format(*sys.version_info)
# Of predicates. `sum` compensates for rounding from 3.12 on, and later parsers read more forms.
VARYING_FUNCTIONS = frozenset(("sum", "hash", "parse_datetime", "parse_date", "time_part"))
# These follow the version of Unicode, and so agree on ASCII.
UNICODE_FUNCTIONS = frozenset(
    (
        *("lower", "upper", "title", "capitalize", "swapcase", "casefold", "text_is", "isdigit"),
        *("isalpha", "isalnum", "isupper", "islower", "isnumeric", "isdecimal", "isidentifier"),
        "isprintable",
    )
)
# In the code of a program:
VARYING_BUILTINS = frozenset(("sum", "hash"))
VARYING_NAMES = frozenset(("fromisoformat", "strptime", "hypot", "sumprod", "is_integer"))
VARYING_MODULES = frozenset(("statistics", "ipaddress", "unicodedata", "random", "urllib", "email"))
