"""The URL of a source or sink, with its options. Its string form never has a password."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, fields
from typing import Any, TypeVar
from urllib.parse import quote, unquote

import msgspec

from activebroker.core import decoding
from activebroker.core.errors import InvalidOption, suggestion

T = TypeVar("T", bound=msgspec.Struct)
FILE = "file"
BUCKETS = "s3", "gs", "az"
VARIABLE = "env"  # the scheme of a URL that is wholly `${NAME}`, until it is expanded
POSTGRESQL = ("postgres", "postgresql")
WEB = ("http", "https")
HIDDEN = "***"
_SHORTEST = 6  # characters of what only may be a secret; hiding "1" would garble a message
_SCHEME = re.compile(r"([A-Za-z][A-Za-z0-9+.-]+)://")
_SECRET = re.compile(
    r"pass|secret|token|credential|user\.info|jaas|key\.pem|seed|authorization|connection.string"
    r"|(access|account|api|customer|master|private|sas).?key",
    re.IGNORECASE,
)
_HOST = re.compile(r"(\[[^]]*\]|[^:]*)(:\d+|:\$\{\w+\})?")
_CUT = re.compile(r"@[^&]*/|(^|&)[^=&]*@")
_INNER = re.compile(r"://[^/@:]*:([^/@]+)@")  # the password of a URL in an option
_VARIABLE = re.compile(r"\$\{(\w+)\}")


@dataclass(frozen=True, slots=True, repr=False)
class Url:
    """`scheme://user:password@host/path?option=value`, or the path of a file.

    `host` has the port, and may name several servers with commas between them. `path` lacks the
    slash after the host, and may have `#`; that of a file is as the system takes it. The path of an
    HTTP URL includes the query, is not decoded, and counts as a secret.
    """

    scheme: str
    host: str = ""
    path: str = ""
    user: str | None = None
    password: str | None = None
    options: Mapping[str, Any] = field(default_factory=dict)

    @classmethod
    def parse(cls, text: str | os.PathLike[str], /, **options: Any) -> Url:
        """Read a URL. `options` are added to those of its query. Raises InvalidOption."""
        text = os.fspath(text)
        if not text:
            raise InvalidOption("Expected a URL or the path of a file, got an empty string.")
        if _VARIABLE.fullmatch(text):
            return cls(VARIABLE, text, options=options)
        if not (found := _SCHEME.match(text)):
            return cls(FILE, path=text, options=options)
        scheme, rest = found[1].lower(), text[found.end() :]
        if scheme == FILE:
            path, _, query = rest.partition("?")
            return cls(FILE, path=unquote(path), options=_query(query) | options)
        rest, mark, query = rest.partition("?")
        authority, _, path = rest.partition("/")
        login, at, host = authority.rpartition("@")
        # What follows a / or ? in a password would be shown as a path, or as an option.
        is_cut = "@" in path or _CUT.search(_INNER.sub("", query)) or ("@" in query and not path)
        if (is_cut and scheme not in WEB) or not all(map(_HOST.fullmatch, host.split(","))):
            raise InvalidOption(
                f"The {scheme} URL has no valid host and port. In a user name or password, write / "
                "as %2F and ? as %3F; after the host, write @ as %40."
            )
        user, colon, password = login.partition(":")
        return cls(
            scheme,
            host,
            path + mark + query if scheme in WEB else unquote(path),
            unquote(user) if at else None,
            unquote(password) if colon else None,
            options if scheme in WEB else _query(query) | options,
        )

    @property
    def identity(self) -> str:
        """What tells it from another connector's URL. It may have a secret: never show it."""
        return f"{self}{self.path}" if self.scheme in WEB else str(self)

    def expanded(self) -> Url:
        """With each `${NAME}` replaced by that variable of this process's environment, also inside
        dicts and lists; in the path, only for HTTP. Raises InvalidOption if one is not set."""
        used: dict[str, str] = {}
        options, host = _expanded(self.options, used), _expanded(self.host, {})
        if self.scheme == VARIABLE:
            if not _SCHEME.match(host) or (url := Url.parse(host.strip())).scheme == FILE:
                raise InvalidOption(f"{self} must hold a server's URL, as in https://host/path.")
            options = {**url.options, **options}
        else:
            path = _expanded(self.path, used) if self.scheme in WEB else self.path
            login = _expanded(self.user, {}), _expanded(self.password, used)
            url = Url(self.scheme, host, path, *login)
        parts = url.scheme, url.host, url.path, url.user, url.password, options
        return ExpandedUrl(*parts, used) if used else Url(*parts)

    def settings(self, kind: type[T], *, passing: bool = False) -> T:
        """The options as a struct of their types and defaults; strings are converted. With
        `passing`, those with a dot in their name are left for the client. Raises InvalidOption."""
        names = [each.encode_name for each in msgspec.structs.fields(kind)]
        own = {name: value for name, value in self.options.items() if not (passing and "." in name)}
        for name in own.keys() - set(names):
            raise InvalidOption(f"{self} has no option {name!r}.{suggestion(name, names)}")
        try:
            return decoding.convert(own, kind, strict=False)
        except msgspec.ValidationError as error:
            text = str(error).replace(" - at `$.", " for the option `")
            raise InvalidOption(self.scrubbed(f"{self}: {text}.")) from None

    def scrubbed(self, text: str) -> str:
        """A message without this URL's secrets."""
        for secret in sorted(self._secrets(), key=len, reverse=True):
            text = text.replace(secret, HIDDEN).replace(quote(secret, safe=""), HIDDEN)
        return text

    def _secrets(self) -> Iterable[str]:
        # A user without a password is a token.
        found = [
            self.user if self.password is None and self.scheme not in POSTGRESQL else self.password
        ]
        possible = [self.path, *re.split("[/?&=]", self.path)] if self.scheme in WEB else []
        possible += map(unquote, possible.copy())
        for name, value in _leaves(self.options):
            found += [value] if _SECRET.search(name) else _INNER.findall(value)
            if name.startswith("headers.") and name.lower() != "headers.content-type":
                possible += [value, *value.split()[1:]]  # as in "Bearer TOKEN"
        return filter(None, found + [each for each in possible if len(each) >= _SHORTEST])

    def __str__(self) -> str:
        # Connectors and lookup tables are named by this string, and a database has many tables.
        parts = [str(self.options[name]) for name in ("schema", "table") if name in self.options]
        has_table = self.scheme in (*POSTGRESQL, VARIABLE) and "table" in self.options
        table = f"?table={'.'.join(parts)}" * has_table
        if self.scheme in (FILE, VARIABLE):
            return self.path or self.host + table
        login = "" if self.user is None else f"{HIDDEN}@"
        if self.password is not None:
            login = f"{self.user}:{HIDDEN}@"
        path = HIDDEN if self.path and self.scheme in WEB else self.path
        return f"{self.scheme}://{login}{self.host}/{path}{table}"

    def __repr__(self) -> str:
        return f"Url({str(self)!r})"


@dataclass(frozen=True, slots=True, repr=False, eq=False)
class ExpandedUrl(Url):
    """It knows which values came from the environment. Unlike a `Url`, it is never stored."""

    variables: Mapping[str, str] = field(default_factory=dict)

    def expanded(self) -> Url:
        return self

    def _secrets(self) -> Iterable[str]:
        values = (each.strip() for each in self.variables.values())
        return [*Url._secrets(self), *(each for each in values if len(each) >= _SHORTEST)]

    def __eq__(self, other: object) -> bool:
        same = (getattr(self, each.name) == getattr(other, each.name) for each in fields(Url))
        return isinstance(other, Url) and all(same)

    __hash__ = Url.__hash__


def _leaves(value: Any, name: str = "") -> Iterator[tuple[str, str]]:
    """The values inside dicts and lists, with dotted names."""
    if isinstance(value, Mapping):
        for key, inner in value.items():
            yield from _leaves(inner, f"{name}.{key}".removeprefix("."))
    elif isinstance(value, list | tuple):
        for inner in value:
            yield from _leaves(inner, name)
    elif value is not None:
        yield name, str(value)


def _query(text: str) -> dict[str, Any]:
    # Not `parse_qs`: a plus sign stays one, as in passwords and time zones.
    pairs = (each.partition("=") for each in text.split("&") if each)
    return {unquote(name): unquote(value) if equals else "true" for name, equals, value in pairs}


def _expanded(value: Any, used: dict[str, str]) -> Any:
    """Adds the variables that it reads to `used`."""

    def variable(found: re.Match[str]) -> str:
        if found[1] not in os.environ:
            raise InvalidOption(f"The variable {found[1]} is not set where the connector runs.")
        return used.setdefault(found[1], os.environ[found[1]])

    if isinstance(value, Mapping):
        return {key: _expanded(inner, used) for key, inner in value.items()}
    if type(value) in (list, tuple):
        return type(value)(_expanded(inner, used) for inner in value)
    return _VARIABLE.sub(variable, value) if isinstance(value, str) else value
