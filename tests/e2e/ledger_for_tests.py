"""Orders, their totals by card, and consumers that note what they take and commit.

As a program it is an embedded fabric with all of these: FOLDER, the first batch, and the one before
which it ends.
"""

import sys
import threading
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import NamedTuple

import activebroker as ab
from activebroker.core.errors import CommitRefused, DeadlineExceeded

BATCH, CARDS = 10, 17


@dataclass(frozen=True)
class Order:
    number: int
    card: int
    cents: int


class Totals(ab.KeyedFilter):
    key = "card"

    def __init__(self):
        self.total = 0

    def enqueue(self, event):
        order = event.content
        self.total += order.cents
        super().enqueue(event.replace(Order(order.number, order.card, self.total)))


def batch(number):
    return [Order(n, n * n % CARDS, n % 100) for n in range(number * BATCH, (number + 1) * BATCH)]


def deploy(fabric, folder, log_at, filter_at):
    totals = fabric.channel("orders", Order).derive(Totals, name="totals", at=filter_at, keep=True)
    totals.log(folder / "log", at=log_at)


def consume(fabric, folder, done):
    """Lines are appended whole, so that the file has the order in which things happened."""
    options = {"name": "books", "key": "card", "since": 0, "commit_every": None, "timeout": 0.2}
    with (
        fabric.channel("totals").subscribe(**options) as events,
        (folder / "notes").open("ab", buffering=0) as file,
    ):
        taken = []
        while not done.is_set():
            with suppress(DeadlineExceeded):
                for event in events:
                    file.write(f"took {event.position} {event.content.number}\n".encode())
                    taken.append(event.position)
                    if len(taken) == 50:
                        break
            with suppress(CommitRefused):
                events.commit(120)
                file.write(f"committed {' '.join(map(str, taken))}\n".encode())
            taken.clear()


class Notes(NamedTuple):
    taken: Counter  # by position
    wrong: list[str]


def notes(folder):
    found, committed = Notes(Counter(), []), set()
    text = (folder / "notes").read_text() if (folder / "notes").exists() else ""
    for line in text.split("\n")[:-1]:
        what, *numbers = line.split()
        if what == "committed":
            committed.update(map(int, numbers))
            continue
        position, number = map(int, numbers)
        found.taken[position] += 1
        if position != number or position in committed:
            found.wrong.append(line)
    return found


def read_log(fabric):
    with fabric.channel("totals", Order).subscribe(since=0, follow=False, timeout=60) as events:
        return [event.content for event in events]


def check(log, folder, batches):
    """The last total of each card is the filter's state."""
    totals, expected = Counter(), []
    for order in (order for number in range(batches) for order in batch(number)):
        totals[order.card] += order.cents
        expected.append(Order(order.number, order.card, totals[order.card]))
    assert log == expected
    taken, wrong = notes(folder)
    assert sorted(taken) == list(range(len(log))) and not wrong
    return f"{len(log):,} events; {taken.total() - len(log):,} uncommitted ones came again"


def main(folder, first, last):
    print("imported", flush=True)
    with ab.Fabric(["atlanta"], data=folder / "data") as fabric:
        deploy(fabric, folder, "atlanta", "atlanta")
        done = threading.Event()
        group = [threading.Thread(target=consume, args=(fabric, folder, done)) for _ in range(2)]
        for each in group:
            each.start()
        orders = fabric.channel("orders")
        for number in count(first) if last < 0 else range(first, last):
            orders.publish_once(batch(number), supplier="till", number=number, keep=True)
            print(number, flush=True)
        while len(notes(folder).taken) < last * BATCH:
            time.sleep(0.05)
        done.set()
        for each in group:
            each.join()


if __name__ == "__main__":
    from ledger_for_tests import main  # its classes have the same names in each process

    main(Path(sys.argv[1]), *map(int, sys.argv[2:]))
