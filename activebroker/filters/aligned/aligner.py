"""Merges the streams of several suppliers by event time.

A supplier's watermark is its newest time minus the lateness; its events behind that are late. An
event is released when no supplier that counts can still send one that sorts before it. So the order
depends neither on batches nor on arrival. `event_time/alignment.py` says who counts.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any

import msgspec
import numpy as np

from activebroker.core import decoding
from activebroker.core.streams import suffix_of
from activebroker.events import Batch
from activebroker.events.small_batch import Ints, SmallBatch
from activebroker.filters.aligned.clock_guard import (
    GATEWAY_TIMEOUT,
    Clock,
    ClockGuard,
    FastSupplier,
)
from activebroker.filters.aligned.cuts import MergeCut, Position, divided, position_after
from activebroker.filters.aligned.waiting import LATE, TIMELESS, Marks, Place, Run, Shelved, Waiting
from activebroker.filters.event_time.jumps import confirmed
from activebroker.filters.event_time.placeholders import PARENT, is_placeholder, stands_for
from activebroker.filters.event_time.timescale import Mask, Time, Times, TimeScale

REMEMBERED = 1000  # suppliers whose streams have ended
NEVER: Place = (math.inf, "", 0)


class Supplier(msgspec.Struct, array_like=True):
    """One whose stream has not ended."""

    newest: Time | None = None
    suspect: Time | None = None  # see `confirmed`
    stream: int = 0
    counts: bool = False  # it holds the watermark back; else it is new, or idle
    # A supplier that continues after a restart is announced with a later stream. `stream` stays,
    # since output that is made again has to get the same offsets.
    announced: int = 0


class Merge(msgspec.Struct):
    """The state of an aligner, without its events. It is stored."""

    suppliers: dict[str, Supplier] = {}
    knocking: dict[str, int] = {}  # the streams of suppliers that wait for a decision to `join`
    ended: dict[str, int] = {}  # the streams of the last suppliers that have ended
    done: list[str] = []  # declared suppliers that have ended
    ending: dict[str, int] = {}  # the streams of suppliers whose end has not been released yet
    newest: Time | None = None  # of the suppliers that count, or did
    watermark: Time | None = None  # up to which time has advanced
    floor: Time | None = None  # up to which it advances next, by a decision
    flush: Time | None = None  # the events before this go with that advance
    runs: int = 0
    released: int = 0
    last: Position | None = None  # of the events that were released, if cuts are recorded
    guard: ClockGuard | msgspec.UnsetType = msgspec.UNSET
    unwanted: dict[str, tuple[int, int]] | msgspec.UnsetType = msgspec.UNSET  # see `Standing`


class Saved(msgspec.Struct, array_like=True):
    merge: Merge
    waiting: tuple[bytes, list[Shelved]]
    later: tuple[bytes, list[Shelved]]
    parked: bytes


@dataclass(slots=True)
class Released:
    """Runs, and the merged order of their rows; see `Ordered`."""

    runs: list[Run]
    order: Ints | None
    keys: Times
    marks: Marks | None
    first: int  # the number of the first row in the whole stream
    behind: Time | None  # the watermark before them
    most: Time | None  # beyond which their keys must not advance it


class Aligner:
    """`lateness` and `jump` are spans on the `scale`. `declared` suppliers count from the start."""

    def __init__(
        self,
        scale: TimeScale,
        lateness: Time,
        jump: Time | None,
        declared: Collection[str],
        rooms: tuple[Waiting, Waiting],
    ) -> None:
        self.merge = Merge()
        self.parked: list[Run] = []  # of suppliers that do not count yet
        self.awaited: tuple[str, ...] = ()  # the placeholders among the suppliers
        self._scale, self._jump, self._declared = scale, jump, frozenset(declared)
        self._lateness = lateness if scale.kind == "float" else math.floor(lateness)
        # What comes between a decision to advance and that advance must not take part in it.
        self._waiting, self._later = rooms
        self._bound: Place | None = None  # cached
        self._clock: Clock | None = None

    # -- input -----------------------------------------------------------------------------------

    def add(
        self, name: str, batch: Batch, times: Times, valid: Mask | None, wanted: Ints | None
    ) -> None:
        """Take a supplier's events. Those that are not `wanted` only advance its time."""
        supplier = self._supplier(name)
        marks: Marks | None = None
        keys = times
        advancing = self._believed(name, times, valid)
        if advancing is None and self._jump is None and _rises(times, supplier.newest):
            self._advance(supplier, times[-1].item())
        else:
            watermarks = self._watermarks(supplier, times, advancing)
            behind = times < watermarks if valid is None else (times < watermarks) | ~valid
            if behind.any():
                keys, marks = np.where(behind, watermarks, times), behind * np.uint8(LATE)
                if valid is not None:
                    marks[~valid] = TIMELESS
        rows = wanted
        if keys is not times or not _rises(keys, None):
            order = np.argsort(keys if rows is None else keys[rows], kind="stable")
            rows = order if rows is None else rows[order]
        if rows is not None:
            batch, keys = _rows_of(batch, rows), keys[rows]
            marks = None if marks is None else marks[rows]
        if len(keys):
            self._keep(Run(name, self._number(), keys, batch, marks))

    def progress(self, name: str, time: Time) -> None:
        """A supplier has published an event of this time, which is not sent."""
        self._advance(self._supplier(name), float(time) if self._scale.kind == "float" else time)

    def end(self, name: str) -> None:
        """A supplier's stream is complete."""
        if (guard := self._guard) and guard.fast.pop(name, None):
            self.wake(name)
        supplier = self._supplier(name)
        seen = [each for each in (supplier.newest, supplier.suspect) if each is not None]
        keys = np.array([max(seen, default=self._scale.first)], self._scale.dtype)
        self._keep(Run(name, self._number(), keys))
        if supplier.counts:
            self._ended(name)

    def knock(self, name: str, stream: int) -> None:
        """Something has come from a supplier."""
        if self._is_sidelined(name):
            return
        if not self.counts(name):
            self.merge.knocking[name] = max(stream, self.merge.knocking.get(name, 0))
        elif not self.merge.suppliers[name].stream:  # a declared one, which has made no output
            self.merge.suppliers[name].stream = stream

    def announce(self, name: str, stream: int) -> None:
        """A supplier is open. Its end may have come before this news."""
        known, knocking = self.merge.suppliers.get(name), self.merge.knocking
        if known is not None and known.counts and (known.stream or name in self.awaited):
            known.announced = max(stream, known.announced)
        elif stream > (self.merge.ended.get(name, -1) if known is None else known.announced):
            knocking[name] = max(stream, knocking.get(name, 0))

    def wake(self, name: str) -> None:
        """Let a supplier count again, if it is idle."""
        if name in self.merge.suppliers and not self.counts(name):
            self.merge.knocking.setdefault(name, 0)

    # -- decisions -------------------------------------------------------------------------------

    def counts(self, name: str) -> bool:
        return name in self.merge.suppliers and self.merge.suppliers[name].counts

    def admit(self) -> bool:
        """Let the suppliers count that are declared, or have knocked. Returns whether there were
        any."""
        merge = self.merge
        expected = sorted(self._declared.difference(merge.done, merge.suppliers))
        coming, merge.knocking = dict.fromkeys(expected, 0) | merge.knocking, {}
        for name, stream in coming.items():
            self.join(name, stream)
            # Nothing follows replayed dead letters, so time must not wait for their stream.
            if suffix_of(name) and self.counts(name):
                self.leave([name])
        if coming:
            self._find_placeholders()
            came = [*coming, *merge.suppliers]
            self.leave([each for each in self.awaited if self._has_come(each, came)], for_good=True)
        return bool(coming)

    def may_leave(self, name: str) -> bool:
        return self.counts(name) and name not in self._declared

    def join(self, name: str, stream: int) -> None:
        """Let a supplier count."""
        supplier = self._supplier(name)
        supplier.counts, supplier.stream = True, supplier.stream or stream
        supplier.announced = max(stream, supplier.announced)
        if supplier.newest is not None:
            self._advance(supplier, supplier.newest)
        own = [run for run in self.parked if run.supplier == name]
        self.parked = [run for run in self.parked if run.supplier != name]
        for run in own:
            self._room().add(run)
        if own and own[-1].batch is None:
            self._ended(name)
        self._bound = None

    def leave(self, names: Sequence[str], for_good: bool = False) -> None:
        """Let time advance without these suppliers."""
        for name in names:
            self.merge.suppliers[name].counts = False
            if for_good:
                del self.merge.suppliers[name]
                if guard := self._guard:
                    guard.fast.pop(name, None)
                if name.endswith(PARENT):  # it is announced again at each new place
                    self.merge.ended[name] = 0
        self.awaited = tuple(filter(self.counts, self.awaited))
        self._bound = None

    def silent(self, heard: Collection[str]) -> tuple[list[str], bool]:
        """The suppliers that count and may be idle, and whether all that count are among them."""
        names = self.counting()
        silent = [each for each in names if each not in heard and not self.is_expected(each)]
        return silent, len(silent) == len(names)

    def advance(self, time: Time | None, flush: bool) -> None:
        """Let the watermark advance to a time, with the events before that, or with all."""
        merge = self.merge
        merge.floor, merge.flush = _later(merge.floor, time), _later(merge.flush, time)
        if flush:
            merge.flush = math.inf

    # -- wrong clocks ----------------------------------------------------------------------------

    def set_clock(self, clock: Clock) -> None:
        """Guard the watermark by the broker's clock; see `clock_guard.py`."""
        self._clock = clock
        if self._guard is None and clock.decides:
            guard = self.merge.guard = ClockGuard()
            guard.admit(_later(clock.now, self.merge.newest), clock)

    def review_clocks(self) -> bool:
        """Let time advance without the suppliers that are ahead of the clock, or believe them after
        all. Returns whether the guard has decided anything since the last call."""
        if (guard := self._guard) is None or (clock := self._clock) is None:
            return False
        for name, fast in guard.fast.items() if clock.decides else ():
            if len(fast.times) < 2:
                continue
            time = min(fast.times)
            if self.merge.newest is None and not self._doubts(name, time):
                guard.admit(time, clock)
            if time <= min(guard.ceiling, clock.now + guard.skew):
                fast.times, guard.has_decided = [], True
                self._advance(self._supplier(name), time)
                self.wake(name)
            elif self.counts(name) and clock.now - fast.right_at > GATEWAY_TIMEOUT * clock.second:
                self.leave([name])
                guard.has_decided = True
        has_decided, guard.has_decided = guard.has_decided, False
        return has_decided

    @property
    def fast_clocks(self) -> tuple[str, ...]:
        """The suppliers whose last events are set aside."""
        if (guard := self._guard) is None or not guard.fast or self._clock is None:
            return ()
        if not (self._clock.has_waited or self._known_times()):  # the others may yet agree
            return ()
        return tuple(name for name, fast in guard.fast.items() if len(fast.times) > 1)

    @property
    def _guard(self) -> ClockGuard | None:
        return self.merge.guard if isinstance(self.merge.guard, ClockGuard) else None

    def _believed(self, name: str, times: Times, valid: Mask | None) -> Mask | None:
        """The valid times that may advance the watermark; None for all."""
        if (guard := self._guard) is None or (clock := self._clock) is None:
            return valid
        own = times if valid is None else times[valid]
        # An earlier place has made nothing of a time beyond the ceiling without a decision, unless
        # it knew the supplier to be fast. So even a filter that repeats its output may decide.
        while (beyond := own > guard.ceiling).any() and (clock.decides or name not in guard.fast):
            time = own[beyond].min().item()
            before = None if beyond.all() else own[~beyond].max().item()
            if time > guard.limit(clock) and self._doubts(name, time, before):
                break
            guard.admit(time, clock)
        if name not in guard.fast:
            if not beyond.any():
                return valid
            guard.fast[name], guard.has_decided = FastSupplier(), True
        fast, last = guard.fast[name], int(np.flatnonzero(~beyond).max(initial=-1))
        if last >= 0 and (fast.times or beyond[:last].any()):
            fast.times, fast.right_at = [], clock.now
        fast.times = [*fast.times, *own[last + 1 :][-2:].tolist()][-2:]
        if len(own) < len(times):  # events without a time need their place in the order too
            fast.right_at = clock.now
        if last >= 0 or len(own) < len(times):
            self.wake(name)
        within: Mask = times <= guard.ceiling
        return within if valid is None else within & valid

    def _doubts(self, name: str, time: Time, before: Time | None = None) -> bool:
        assert self._guard is not None and self._clock is not None
        merge = self.merge
        names = chain(merge.suppliers, merge.knocking, merge.ended)
        others = {e: self.counts(e) or e in merge.knocking for e in names if e != name}
        known = self._known_times() + ([] if before is None else [before])
        return self._guard.doubts(time, self._clock, known, others)

    def _known_times(self) -> list[Time]:
        if self.merge.newest is not None:
            return [self.merge.newest]
        times = (_later(each.newest, each.suspect) for each in self.merge.suppliers.values())
        return [time for time in times if time is not None]

    def _is_sidelined(self, name: str) -> bool:
        """Whether a supplier does not count until it sends a time below the ceiling."""
        is_fast = (guard := self._guard) is not None and name in guard.fast
        return is_fast and not self.counts(name) and name not in self.merge.knocking

    # -- output ----------------------------------------------------------------------------------

    def release(self, closing: bool) -> Released | None:
        """The next events in order, if there are any."""
        return self._released(self._waiting.take(self._next(closing)))

    def cut(self, released: Released | None) -> MergeCut:
        """After each `release` and `settle`: what `repeat` needs to do the same."""
        merge = self.merge
        if released is not None:
            merge.last = position_after(released.runs, merge.last)
        return MergeCut(merge.last, merge.released, merge.watermark)

    def lacking(self, cut: MergeCut) -> list[str]:
        """The suppliers that may have yet to send events from before a cut."""
        self._complete_advance()
        self._waiting.shelve()
        if (last := cut.last) is None or last == self.merge.last or self.advances:
            return []
        places = [(self._watermark(self.merge.suppliers[name]), name) for name in self.counting()]
        if (behind := [each for each in places if each <= last[:2]]) == [last[:2]]:
            for run in (runs := self._waiting.take((*last[:2], math.inf), whole=True)):
                self._waiting.add(run)
            if divided(runs, self.merge.last, last)[2]:
                return []
        return [name for _, name in behind]

    def repeat(self, cut: MergeCut) -> Released | None:
        """Release the events up to a cut, as far as they are here, and take its watermark."""
        merge, released = self.merge, None
        if cut.last is not None and cut.last != merge.last:
            runs = self._waiting.take((*cut.last[:2], math.inf), whole=True)
            inside, beyond, _ = divided(runs, merge.last, cut.last)
            for run in beyond:
                self._waiting.add(run)
            released = self._released(inside)
        self._complete_advance()
        merge.last, merge.watermark = cut.last, cut.watermark
        merge.released = max(merge.released, cut.released)
        return released

    def _released(self, runs: list[Run]) -> Released | None:
        if not runs:
            return None
        merge, most = self.merge, None
        if merge.flush is not None:
            most = _later(merge.floor, merge.watermark)
            most = self._scale.first if most is None else most
        runs.sort(key=lambda run: (run.supplier, run.number))
        keys = runs[0].keys if len(runs) == 1 else np.concatenate([run.keys for run in runs])
        order = marks = None
        if len(runs) > 1 and not _rises(keys, None):
            order = np.argsort(keys, kind="stable")
            keys = keys[order]
        if any(run.marks is not None for run in runs):
            plain = (np.zeros(len(r.keys), np.uint8) if r.marks is None else r.marks for r in runs)
            marks = np.concatenate(list(plain))
            marks = marks if order is None else marks[order]
        found = Released(runs, order, keys, marks, merge.released, merge.watermark, most)
        merge.released += len(keys)
        last = keys[-1].item() if most is None else min(keys[-1].item(), most)
        merge.watermark = _later(merge.watermark, last if last > self._scale.first else None)
        return found

    def settle(self, closing: bool) -> Time | None:
        """After `release`: advance the watermark as far as is possible, and return it."""
        merge = self.merge
        self._complete_advance()
        if not self.has_more(closing) and merge.newest is not None:
            time = min(self.bound[0], self.latest)
            merge.watermark = _later(merge.watermark, time if time > self._scale.first else None)
        self._waiting.shelve()
        return merge.watermark

    def has_more(self, closing: bool) -> bool:
        return bool(self._waiting) and self._waiting.first < self._next(closing)

    @property
    def bound(self) -> Place:
        """No supplier that counts can send an event before this. If none does, the next one is
        expected to continue where the last has stopped."""
        if self._bound is None:
            counting = ((self._watermark(self.merge.suppliers[n]), n) for n in self.counting())
            self._bound = (*min(counting, default=(self.latest, "")), math.inf)
        if not self._bound[1]:
            return self.latest, "\U0010ffff", math.inf
        return self._bound

    @property
    def latest(self) -> Time:
        """The latest watermark of any supplier."""
        return self._watermark(self.merge)

    def counting(self) -> list[str]:
        return [name for name, each in self.merge.suppliers.items() if each.counts]

    def stream_of(self, name: str) -> int:
        """The number of a supplier's stream; 0 if it has none now."""
        known = self.merge.suppliers.get(name)
        return (0 if known is None else known.stream) or self.merge.ending.get(name, 0)

    @property
    def advances(self) -> bool:
        """Whether a decision to `advance` has yet to be carried out."""
        return self.merge.flush is not None

    def batches(self) -> Iterator[Batch]:
        """All that wait."""
        runs = chain(self._waiting.runs(), self._later.runs(), self.parked)
        return (run.batch for run in runs if run.batch is not None)

    def is_expected(self, name: str) -> bool:
        """Whether it is declared, or a placeholder, and so never idle."""
        return name in self._declared or name in self.awaited

    @property
    def delayed(self) -> tuple[str, ...]:
        """The suppliers of the events that wait."""
        return tuple(self._waiting.suppliers)

    @property
    def waiting(self) -> int:
        """How many events wait."""
        return self._waiting.events + self._later.events + sum(run.events for run in self.parked)

    @property
    def first_waiting(self) -> Time | None:
        return self._waiting.first[0] if self._waiting else None

    @property
    def first_believed(self) -> Time | None:
        """As `first_waiting`, without the events that are ahead of the broker's clock."""
        first, guard = self.first_waiting, self._guard
        return None if guard and first is not None and first > guard.ceiling else first

    def ahead(self, most: int) -> tuple[str, ...]:
        """If more than `most` bytes wait, the suppliers of these that are ahead of the others."""
        if self._waiting.nbytes <= most:
            return ()
        known, least = self.merge.suppliers, self.bound[0]
        return tuple(
            name
            for name in sorted(self._waiting.suppliers)
            if self._is_sidelined(name)
            or (name in known and self._watermark(known[name]) >= least and name != self.bound[1])
        )

    # -- state -----------------------------------------------------------------------------------

    def save(self) -> Saved:
        rooms = self._waiting.save(), self._later.save()
        return Saved(self.merge, *rooms, self._waiting.pack(self.parked))

    def restore(self, saved: Saved) -> None:
        self.merge, self.parked = saved.merge, list(self._waiting.unpack(saved.parked))
        self._waiting.restore(*saved.waiting)
        self._later.restore(*saved.later)
        self._find_placeholders()

    def succeed(self, old: Aligner, revise: Callable[[Run], Run] | None = None) -> None:
        """Continue where the aligner of the version before is."""
        self.merge = decoding.decode(msgspec.msgpack.encode(old.merge), type=Merge)
        self.parked = list(map(revise, old.parked) if revise else old.parked)
        self._waiting.copy(old._waiting, revise)
        self._later.copy(old._later, revise)
        self._find_placeholders()

    def close(self) -> None:
        self._waiting.close()
        self._later.close()

    # -- inside ----------------------------------------------------------------------------------

    def _complete_advance(self) -> None:
        merge = self.merge
        if self.advances and not self.has_more(closing=False):
            merge.watermark = _later(merge.watermark, merge.floor)
            merge.floor = merge.flush = None
            self._waiting.copy(self._later)
            self._later.close()

    def _find_placeholders(self) -> None:
        self.awaited = tuple(filter(is_placeholder, self.merge.suppliers))

    def _has_come(self, placeholder: str, suppliers: Collection[str]) -> bool:
        """A source may be added again, so its partitions that have ended do not count."""
        ended = self.merge.ended if placeholder.endswith(PARENT) else ()
        return any(stands_for(placeholder, each) for each in chain(suppliers, ended))

    def _ended(self, name: str) -> None:
        merge = self.merge
        merge.ended.pop(name, None)
        last = merge.suppliers.pop(name)
        merge.ended[name], merge.ending[name] = max(last.announced, last.stream), last.stream
        if len(merge.ended) > REMEMBERED:
            del merge.ended[next(iter(merge.ended))]
        if name in self._declared and name not in merge.done:
            merge.done.append(name)
        self._bound = None

    def _next(self, closing: bool) -> Place:
        if self.merge.flush is not None:
            return self.merge.flush, "", -1
        return NEVER if closing else self.bound

    def _room(self) -> Waiting:
        return self._waiting if self.merge.flush is None else self._later

    def _keep(self, run: Run) -> None:
        if self.counts(run.supplier) or self._is_sidelined(run.supplier):
            self._room().add(run)
        else:
            self.parked.append(run)

    def _supplier(self, name: str) -> Supplier:
        return self.merge.suppliers.get(name) or self.merge.suppliers.setdefault(name, Supplier())

    def _number(self) -> int:
        self.merge.runs += 1
        return self.merge.runs

    def _advance(self, supplier: Supplier, time: Time) -> None:
        supplier.newest = _later(supplier.newest, time)
        if supplier.counts:
            self.merge.newest = _later(self.merge.newest, time)
            bound = self._bound
            if bound is not None and self.merge.suppliers.get(bound[1]) is supplier:
                self._bound = None

    def _watermark(self, of: Supplier | Merge) -> Time:
        first = self._scale.first
        return first if of.newest is None else max(first, of.newest - self._lateness)

    def _watermarks(self, supplier: Supplier, times: Times, valid: Mask | None) -> Times:
        """The supplier's watermark at each event, which it advances."""
        first = self._scale.first
        if self._jump is None:
            newest = times if valid is None else np.where(valid, times, first)
        else:
            known = (times if valid is None else times[valid]).tolist()
            found, supplier.suspect = confirmed(
                known, supplier.newest, supplier.suspect, self._jump
            )
            newest = np.full(len(times), first, self._scale.dtype)
            newest[slice(None) if valid is None else valid] = [_later(first, n) for n in found]
        newest = np.maximum(np.maximum.accumulate(newest), _later(first, supplier.newest))
        if (last := newest[-1].item()) > first:
            self._advance(supplier, last)
        watermarks: Times = np.maximum(newest, first + self._lateness) - self._lateness
        return watermarks


def _later(one: Any, other: Any) -> Any:
    return other if one is None or (other is not None and other > one) else one


def _rises(times: Times, after: Time | None) -> bool:
    if after is not None and times[0] < after:
        return False
    return len(times) == 1 or bool((times[1:] >= times[:-1]).all())


def _rows_of(batch: Batch, rows: Ints) -> Batch:
    """As `take`, for rows in any order."""
    if isinstance(batch, SmallBatch):
        lists = [[values[row] for row in rows.tolist()] for values in batch.lists]
        return SmallBatch(batch.supplier, batch.type, lists)
    return batch.copy_of(rows)
