"""A stage's failures on their way to the directory, which keeps them as dead letters.

They go before any checkpoint that covers their events, on the same link. So what a filter has
acknowledged and failed on is at the directory. All failures are counted, but a filter that fails
all the time sends only so many letters, and so many messages, a second.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import chain, groupby, repeat

from activebroker.core.limits import MAX_DEAD_LETTER_EVENT_BYTES
from activebroker.core.streams import suffix_of
from activebroker.events import describe, dump
from activebroker.filters import Failure, RunResult
from activebroker.filters.runners.failed_events import Row
from activebroker.node.dataplane.stage.activity import (
    Activity,
    Task,
    blocks,
)
from activebroker.protocol.letters import (
    MOST_BYTES,
    MOST_LETTERS,
    Failed,
    Letter,
    LettersPosted,
    Types,
)
from activebroker.protocol.specs import NOWHERE, Offset, Offsets
from activebroker.protocol.stage_spec import StageSpec

LETTERS_A_SECOND, BYTES_A_SECOND = 100, 128 << 10  # once as many as a channel keeps have gone
MESSAGES, MESSAGES_A_SECOND = 100, 10

Lost = tuple[Failure, Row | None]


class Bucket:
    """A token bucket."""

    def __init__(self, size: float, rate: float) -> None:
        self.left = self._size = size
        self._rate = rate
        self._at = 0.0

    def refill(self, now: float) -> None:
        self.left = min(self._size, self.left + max(0.0, now - self._at) * self._rate)
        self._at = now


@dataclass(slots=True)
class _Span:
    after: Offset
    upto: Offset
    count: int = 0
    letters: list[Letter] = field(default_factory=list)


class LetterOutbox(Activity):
    """The failures of one stage that the directory does not know yet."""

    def __init__(self, spec: StageSpec) -> None:
        self.urgent = False  # a checkpoint has been taken, and they go before it
        self._spec = spec
        self._spans: dict[tuple[str, int], _Span] = {}  # by the name and the number of the stream
        self._lost: deque[tuple[_Span, Lost]] | None = None
        self._buckets: tuple[Bucket, Bucket, Bucket] | None = None  # most stages never fail

    @blocks(Task.REST, Task.SLEEP)
    def has_letters(self) -> bool:
        """Failures wait to be sent to the directory."""
        return bool(self._spans)

    def add(self, lost: Sequence[Lost], more: int, before: Offsets, taken: Offsets) -> None:
        """Note failures, and `more` of which only the number is known. The filter was `before`
        these offsets, and has `taken` input up to those; none, if recovery does not repeat it."""
        if not lost and not more:
            return
        if self._lost is None:
            self._lost = deque(maxlen=MOST_LETTERS)
        first = next(iter(taken), "")
        suffix = suffix_of(first)
        for supplier, group in groupby(lost, key=lambda each: each[0].supplier):
            name, run = supplier + suffix, list(group)
            span = self._span(name if name in taken else first, before, taken)
            span.count += len(run)
            self._lost.extend(zip(repeat(span), run))
        if more:
            self._span(first, before, taken).count += more

    def allow_burst(self) -> None:
        """Letters have been replayed: the directory has room again."""
        self._buckets = None

    def take(self, now: float, urgent: bool) -> LettersPosted | None:
        """The message for the directory, if it is time for one."""
        if self._lost is None:
            return None
        self._buckets = messages, letters, nbytes = self._buckets or (
            Bucket(MESSAGES, MESSAGES_A_SECOND),
            Bucket(MOST_LETTERS, LETTERS_A_SECOND),
            Bucket(MOST_BYTES, BYTES_A_SECOND),
        )
        for bucket in self._buckets:
            bucket.refill(now)
        if messages.left >= 1:
            messages.left -= 1
        elif not (urgent or self.urgent):
            return None
        types: Types = {}
        for span, (failure, row) in reversed(self._lost):  # the newest are kept
            if letters.left < 1 or nbytes.left <= 0:
                break
            span.letters.append(letter := letter_of(failure, row))
            letters.left, nbytes.left = letters.left - 1, nbytes.left - letter.nbytes
            if row is not None and letter.type and letter.type not in types:
                types[letter.type] = describe(row[0].type)
        failed = tuple(
            Failed(name, each.after, each.upto, each.count, tuple(reversed(each.letters)))
            for (name, _), each in self._spans.items()
        )
        self._spans, self._lost = {}, None
        return LettersPosted(self._spec.channel, self._spec.id, failed, types)

    def _span(self, name: str, before: Offsets, taken: Offsets) -> _Span:
        upto = taken.get(name, NOWHERE)
        if (span := self._spans.get((name, upto[0]))) is None:
            span = self._spans[name, upto[0]] = _Span(before.get(name, NOWHERE), upto)
        span.upto = upto
        return span


def letter_of(failure: Failure, row: Row | None = None) -> Letter:
    """A failure, with its event unless that is too large."""
    about = failure.filter, failure.supplier, failure.seq
    texts = failure.error, failure.traceback, failure.content
    if row is None or (event := row[0].take([row[1]])).nbytes > MAX_DEAD_LETTER_EVENT_BYTES:
        return Letter(*about, *texts)
    return Letter(*about, *texts, event.type.fingerprint, bytes(*dump(event)))


def lost_in(result: RunResult) -> list[Lost]:
    """The failures of a piece of work, each with its event if that is known."""
    failures = [*result.failures, *result.late_samples]
    return list(zip(failures, chain(result.rows, repeat(None)), strict=False))
