"""The source and the sink of `kafka://host:9092/topic`, on the client `confluent-kafka`."""

from importlib.util import find_spec

from activebroker.core.errors import MissingExtra, with_extra

if find_spec("confluent_kafka") is None:
    raise MissingExtra(f"kafka:// needs the package confluent-kafka. {with_extra('kafka')}")

from activebroker.io.kafka.sink import KafkaSink
from activebroker.io.kafka.source import KafkaSource

__all__ = ["KafkaSink", "KafkaSource"]
