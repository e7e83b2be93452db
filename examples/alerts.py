"""A thousand rules watch one stream of logs. An event comes once, with the rules that it
matches."""

from collections.abc import Callable
from typing import Any

import activebroker as ab

Log = dict[str, Any]


def login_of(user: str) -> Callable[[Log], bool]:
    return lambda log: log.get("action") == "login" and log.get("user") == user


class ThirdFailure(ab.FIFOFilter):
    """It counts, so it has to see the failures; the index spares it all other events."""

    def __init__(self) -> None:
        self.failures = 0

    def enqueue(self, event: ab.Event) -> None:
        if event.content.get("result") == "failure":
            self.failures += 1
            if self.failures == 3:
                super().enqueue(event)


def run(fabric: ab.Fabric) -> list[tuple[int, list[str]]]:
    logs = fabric.channel("logs", object)
    rules: dict[str, object] = {f"watched/{n}": login_of(f"user{n}") for n in range(999)}
    alerts = logs.derive_each(rules | {"third failure": ThirdFailure})
    with alerts.subscribe() as events, logs.supplier("gateway") as gateway:
        for user in ("guest", "user7", "user7"):
            gateway.publish({"action": "login", "user": user, "result": "failure"})
        gateway.publish({"action": "logout", "user": "user8"})
        logs.close()
        got = [(event.seq, event.content.names) for event in events]
    print(*got, sep="\n")
    return got


if __name__ == "__main__":
    with ab.Fabric() as fabric:
        run(fabric)
