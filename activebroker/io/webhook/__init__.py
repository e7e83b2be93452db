"""The sink of `http://` and `https://`, on the client `urllib3`."""

from importlib.util import find_spec

from activebroker.core.errors import MissingExtra, with_extra

if find_spec("urllib3") is None:
    raise MissingExtra(f"A webhook needs the package urllib3. {with_extra('webhook')}")

from activebroker.io.webhook.sink import WebhookSink

__all__ = ["WebhookSink"]
