"""A map, whose events are of another type than those that it gets.

The function's annotation gives that type. What it asks of the events before it computes anything is
found in its code and evaluated at the source.
"""

from dataclasses import dataclass
from typing import Annotated

import numpy as np

import activebroker as ab
from activebroker import Shape


@dataclass(frozen=True)
class Recording:
    station: str
    active: bool
    samples: Annotated[np.ndarray, Shape(100)]


@dataclass(frozen=True)
class Peak:
    station: str
    hertz: float


def loudest_tone(recording: Recording, rate: float = 1000.0) -> Peak | None:
    if not recording.active:
        return None
    strength = np.abs(np.fft.rfft(recording.samples))
    tone = int(np.argmax(strength[1:])) + 1
    return Peak(recording.station, tone * rate / len(recording.samples))


def run(fabric: ab.Fabric) -> list[Peak]:
    recordings = fabric.channel("recordings", Recording)
    peaks = recordings.map(loudest_tone)
    print(f"predicate: {peaks.extraction.predicate}")
    seconds = np.arange(100) / 1000.0
    with peaks.subscribe() as events, recordings.supplier("field") as field:
        for hertz, active in ((50.0, True), (120.0, False), (230.0, True)):
            wave = np.sin(2 * np.pi * hertz * seconds)
            field.publish(Recording("north", active, wave))
        recordings.close()
        got = [event.content for event in events]
    print(*got, sep="\n")
    return got


if __name__ == "__main__":
    with ab.Fabric() as fabric:
        run(fabric)
