"""A model of the atmosphere publishes spectra, and each scientist gets their part of the grids.

Usage: python atmosphere.py [--on brokers|ray|spark]
"""

import argparse
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Annotated, NamedTuple

import numpy as np
import pyarrow as pa

import activebroker as ab

LEVELS = 16
WAVES = 48  # in each direction
LATITUDES, LONGITUDES = 96, 192


@dataclass(frozen=True)
class Spectrum:
    step: int
    level: int
    coefficients: Annotated[np.ndarray, ab.Shape(None, None, dtype="complex64")]


@dataclass(frozen=True)
class Grid:
    step: int
    level: int
    values: Annotated[np.ndarray, ab.Shape(None, None, dtype="float32")]


class Study(NamedTuple):
    """The levels that a scientist wants, and the rows and columns of the region."""

    levels: tuple[int, ...]
    rows: slice
    columns: slice


STUDIES = {
    "arctic": Study((12, 13), slice(0, 12), slice(0, LONGITUDES)),
    "atlantic": Study((0, 1), slice(16, 48), slice(56, 96)),
    "monsoon": Study((1, 4), slice(32, 52), slice(128, 152)),
}
Parts = dict[str, dict[tuple[int, int], np.ndarray]]  # by scientist, and by step and level


def model(steps: int) -> Iterator[Spectrum]:
    """Yield each level of each time step: random waves that drift, the same in every run."""
    rng, waves = np.random.default_rng(0), np.add.outer(np.arange(WAVES), np.arange(WAVES))
    real, imag = rng.normal(size=(2, LEVELS, WAVES, WAVES)) / (1 + waves)
    for step in range(steps):
        for level, coefficients in enumerate((real + 1j * imag) * np.exp(0.05j * step * waves)):
            yield Spectrum(step, level, coefficients.astype(np.complex64))


def synthesis(coefficients: np.ndarray) -> np.ndarray:
    """Sum the waves at each point. The grid has four times the bytes of its coefficients."""
    return np.fft.irfft2(coefficients, (LATITUDES, LONGITUDES), norm="forward").astype(np.float32)


def to_grid(spectrum: Spectrum) -> Grid:
    return Grid(spectrum.step, spectrum.level, synthesis(spectrum.coefficients))


def at_levels(levels: tuple[int, ...]) -> Callable[[Grid], bool]:
    return lambda grid: grid.level in levels


def to_region(rows: slice, columns: slice) -> Callable[[Grid], Grid]:
    return lambda grid: Grid(grid.step, grid.level, grid.values[rows, columns])


def atmosphere(fabric: ab.Fabric) -> None:
    """The pipeline. Each scientist subscribes to the channel that has the name of the study."""
    grids = fabric.channel("spectra", Spectrum).map(to_grid, pure=True, name="grids")
    for name, study in STUDIES.items():
        wanted = grids.derive(at_levels(study.levels), name=f"{name}-levels")
        wanted.map(to_region(study.rows, study.columns), pure=True, name=name)


def expected(spectra: Iterable[Spectrum]) -> Parts:
    """Compute the scientists' parts with numpy alone."""
    parts: Parts = {name: {} for name in STUDIES}
    for spectrum in spectra:
        values = synthesis(spectrum.coefficients)
        for name, study in STUDIES.items():
            if spectrum.level in study.levels:
                parts[name][spectrum.step, spectrum.level] = values[study.rows, study.columns]
    return parts


def run(fabric: ab.Fabric, steps: int = 10, at=None) -> Parts:
    fabric.apply(atmosphere, at=at)
    spectra = fabric.channel("spectra", Spectrum)
    subscriptions = {name: fabric.channel(name, Grid).subscribe() for name in STUDIES}
    with spectra.supplier("model") as supplier:
        supplier.publish_batch(list(model(steps)))
    parts: Parts = {name: {} for name in STUDIES}
    for name, events in subscriptions.items():
        with events:
            for _, event in zip(range(steps * len(STUDIES[name].levels)), events, strict=False):
                parts[name][event.content.step, event.content.level] = event.content.values
    return parts


def run_on_spark(steps: int = 10) -> Parts:
    """In a DataFrame, an array is nested lists, and a complex number has `real` and `imag`."""
    from activebroker import spark

    def nested(array: np.ndarray) -> list:
        return [[{"real": z.real, "imag": z.imag} for z in row] for row in array.tolist()]

    rows = [vars(each) | {"coefficients": nested(each.coefficients)} for each in model(steps)]
    spectra = spark.session().createDataFrame(pa.Table.from_pylist(rows))
    frames = spark.run(atmosphere, {"spectra": spectra})
    return {
        name: {(e.step, e.level): np.array(e["values"], np.float32) for e in frames[name].collect()}
        for name in STUDIES
    }


def main(on: str = "brokers", steps: int = 10) -> Parts:
    if on == "spark":
        parts = run_on_spark(steps)
    elif on == "ray":
        from ray_deploy import RayFabric, RayPlace

        with RayFabric(brokers=["hub"]) as fabric:
            parts = run(fabric, steps, at=RayPlace())
    else:
        with ab.Fabric(["atlanta"]) as fabric:
            parts = run(fabric, steps, at="atlanta")
    for name, grids in parts.items():
        rows, columns = next(iter(grids.values())).shape
        print(f"{name}: {len(grids)} grids of {rows} x {columns} points")
    return parts


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--on", choices=("brokers", "ray", "spark"), default="brokers")
    main(parser.parse_args().on)
