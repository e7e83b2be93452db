"""What the commands on a running fabric share: their first arguments, and their connection."""

from __future__ import annotations

import secrets
from typing import Annotated, Any

import typer

from activebroker.cli.app import ADDRESS
from activebroker.cli.console import console, print_json
from activebroker.core.errors import Unreachable
from activebroker.fabric import Fabric, connect
from activebroker.observe.cells import plain


def _checked(address: str) -> str:
    if "://" not in address:
        raise Unreachable(
            f"{address!r} is not an address. Expected tcp://host:port of a broker as the first "
            f"argument, or in the environment variable {ADDRESS}."
        )
    return address


Address = Annotated[
    str,
    typer.Argument(
        callback=_checked,
        help="tcp://HOST:PORT of any broker of the fabric, or of several with commas between "
        f"them. It may be left out if {ADDRESS} is set.",
    ),
]
Key = Annotated[
    str | None, typer.Option(help="The fabric's key; better given as ACTIVEBROKER_KEY.")
]
AsJson = Annotated[bool, typer.Option("--json", help="Print JSON.")]


def visit(command: str, address: str, key: str | None) -> Fabric:
    """Join a fabric for the time of a command."""
    name = f"{command}-{secrets.token_hex(4)}"
    return connect(address, key, name=name, listen=False, reconnect=False)


def report_outcome(text: str, data: dict[str, Any], as_json: bool) -> None:
    """Print what a command has done: a sentence, or the same as JSON."""
    if as_json:
        print_json(data)
    else:
        console().print(plain(text), soft_wrap=True)
