"""An airline's airports share one leased line to its headquarters.

A broker at the airports' end of the line is the concentrator. Its filter sees the flights of all
airports, and sends a summary of each hundred over the line. A broker at the other end gets that
once, and serves the departments, each with a filter of its own.
"""

from collections import Counter
from dataclasses import dataclass

import activebroker as ab


@dataclass(frozen=True)
class Flight:
    delay: int  # minutes


@dataclass(frozen=True)
class Summary:
    airport: str
    late: int  # of a hundred flights


class Concentrate(ab.FIFOFilter):
    output = Summary
    shared = True

    def __init__(self):
        self.flights, self.late = Counter(), Counter()

    def enqueue(self, event):
        airport = event.supplier
        self.flights[airport] += 1
        self.late[airport] += event.content.delay > 15
        if self.flights[airport] % 100 == 0:
            super().enqueue(event.replace(Summary(airport, self.late.pop(airport))))


def run(fabric: ab.Fabric) -> tuple[list[Summary], list[Summary]]:
    flights = fabric.channel("departures", Flight)
    line = flights.derive(Concentrate, at="atlanta")
    planning = line.derive(lambda summary: summary.late >= 20, at="dallas").subscribe()
    press = line.derive(lambda summary: summary.late >= 40, at="dallas").subscribe()
    for airport, longest in (("LGA", 10), ("EWR", 20), ("JFK", 50)):
        with flights.supplier(airport) as supplier:
            supplier.publish_batch([Flight(n % longest) for n in range(200)])
    flights.close()
    planned, told = (sorted((e.content for e in each), key=str) for each in (planning, press))
    print(f"of 600 flights, {len(planned)} summaries crossed the line")
    return planned, told


if __name__ == "__main__":
    with ab.Fabric(brokers=["atlanta", "dallas"]) as fabric:
        run(fabric)
