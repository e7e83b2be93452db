"""The source and the sink of `mqtt://` and `mqtts://`."""

from activebroker.io.mqtt.sink import MqttSink
from activebroker.io.mqtt.source import MqttSource

__all__ = ["MqttSink", "MqttSource"]
