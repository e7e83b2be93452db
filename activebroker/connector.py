"""Channels as a source and a sink of Spark's own queries, by its Python Data Source API.

This is the public name of `spark.datasource`. Importing it does not import pyspark.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from activebroker.fabric.broker.fabric_key import find_key
from activebroker.spark.datasource.options import Endpoint
from activebroker.spark_engine.jobs.executors import check
from activebroker.spark_engine.jvm.session import require_extra
from activebroker.spark_engine.jvm.versions import require_version

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

__all__ = ["register"]


def register(
    session: SparkSession, address: str, key: str | None = None, *, name: str = "activebroker"
) -> None:
    """Make the channels of a fabric a format of a session: `readStream.format(name).load(channel)`,
    `writeStream.format(name).start(channel)`, and the same for `read` and `write`.

    `address` and `key` are those of `activebroker.connect`. They are no options of queries, which
    Spark shows in plans and logs. A second fabric needs another `name`. The channels need logs.

    Raises Unreachable, AccessDenied, MissingExtra; SparkUnavailable if PySpark is too old, or if
    executors lack this package.
    """
    require_extra()
    require_version((4, 2), "The connector")
    from activebroker.spark.datasource.format import format_of

    endpoint = Endpoint(address, find_key(key, address=address))
    endpoint.connect().close()  # a mistake raises our error here, and not Spark's in a query
    check(session)
    session.dataSource.register(format_of(endpoint, name))
