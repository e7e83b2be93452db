"""The client for small devices. It needs only the standard library; see `docs/guide/devices.md`."""

from activebroker.device.client import Device, DeviceSupplier

__all__ = ["Device", "DeviceSupplier"]
