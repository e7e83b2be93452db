"""The order in which a stage's operator gets its events."""

from collections.abc import Iterable

from activebroker.filters.event_time.alignment import Facts, Standing
from activebroker.filters.event_time.output_watermark import Watermarks
from activebroker.filters.tables.reference import Resend
from activebroker.node.stage.activity import StageActivity
from activebroker.node.stage.pieces.piece import WorkPiece
from activebroker.protocol.ended_streams import Streams, discard
from activebroker.protocol.specs import NOWHERE, Offsets
from activebroker.runners.partitioned.parcels import group_and_supplier
from activebroker.runners.results import RunResult
from activebroker.shipping.envelopes.signed_envelope import Envelope


class InputOrder(StageActivity):
    """The order of arrival, in which no event waits for another. See also `TimeOrder`."""

    standing = Standing()
    sidelined_above = frozenset[str]()  # suppliers whose clocks an upstream step does not believe

    @property
    def due(self) -> bool:
        """Whether the runner has work without input. Call `save` first."""
        return False

    @property
    def stall(self) -> str:
        """A message for users that says what the events wait for, if they have waited long."""
        return ""

    @property
    def laggards(self) -> tuple[str, ...]:
        """The suppliers that cause the `stall`."""
        return ()

    @property
    def sidelined(self) -> set[str]:
        """The suppliers that the stage or an upstream step has sidelined."""
        return {*self.standing.sidelined, *self.sidelined_above}

    def heard(self, suppliers: Iterable[str]) -> None:
        """Note that these suppliers have sent something."""

    def forget(self, streams: Streams) -> None:
        """Drop all records of streams that cannot come back."""

    def changed(self, envelope: Envelope) -> None:
        """Read the settings of the filter's new version."""

    def advance(self, above: Watermarks) -> None:
        """Take the output watermarks of the upstream steps."""

    def refresh(self) -> bool:
        """Ask for the stage's output watermarks, which only the runner knows. Returns whether that
        has made a run due."""
        return False

    def save(self) -> None:
        """Ask for a checkpoint, if the order depends on something that recovery cannot repeat."""

    def flush(self) -> bool:
        """Release the events that wait in the runner. Returns whether there are any."""
        return False

    def send_panes(self, supplier: str) -> bool:
        """Have the half of a window beside a supplier send what it has of that supplier's events.
        Returns whether there may be any."""
        return False

    def sends_panes(self, supplier: str) -> bool:
        """Whether a supplier's open panes were asked for, and are not emitted yet."""
        return False

    def close(self) -> bool:
        """Note that all events have come. Returns whether the runner has yet to be told."""
        return False

    def facts(self, piece: WorkPiece) -> Facts | None:
        """The news about suppliers and watermarks that the runner gets with its next work."""
        return None

    def take_resend(self) -> Resend | None:
        """Return what a table's keeper has to do in the run without input that begins now."""
        return None

    def done(self, result: RunResult) -> None:
        """Take the result of a run."""


class KeeperOrder(InputOrder):
    """The order of arrival at a table's keeper. On request, runs without input send the table's
    rows to its views, and the changes wait until those have ended."""

    _resend: Resend | None = None
    _is_asked = _has_more = False

    @property
    def due(self) -> bool:
        return self._is_asked or self._has_more

    def ask(self, resend: Resend) -> None:
        self._resend, self._is_asked = resend, True

    def take_resend(self) -> Resend | None:
        self._is_asked, self._has_more = False, True
        return self._resend

    def done(self, result: RunResult) -> None:
        self._has_more = result.standing is not None and result.standing.more


class MergerOrder(InputOrder):
    """The order of arrival at a merger. On request, a run without input reads its watermark."""

    _is_asked = _has_run = False

    @property
    def due(self) -> bool:
        return self._is_asked and not self._has_run

    @property
    def sidelined(self) -> set[str]:
        """The suppliers that the filter's partitioner has sidelined."""
        return {group_and_supplier(name)[1] for name in self.sidelined_above}

    def refresh(self) -> bool:
        was_due, self._is_asked = self.due, True
        return self.due and not was_due

    def done(self, result: RunResult) -> None:
        self._has_run, self.standing = True, result.standing or self.standing


class SinkOrder(InputOrder):
    """The order of arrival at a sink. On request, a run without input reads the offsets that the
    sink has committed."""

    _is_asked = False
    _committed: Offsets | None = None  # by earlier places

    @property
    def due(self) -> bool:
        return self._is_asked

    def unrepeated(self, inputs: Offsets) -> dict[str, Offsets] | None:
        """Return the offsets that earlier places have committed beyond `inputs`, which the
        recovered sink has yet to reach.

        Returns None, and asks for a run, while these are unknown.
        """
        if self._committed is None:
            self._is_asked = True
            return None
        return {"": {n: at for n, at in self._committed.items() if at > inputs.get(n, NOWHERE)}}

    def done(self, result: RunResult) -> None:
        self._is_asked, self.standing = False, result.standing or self.standing
        if result.written is not None:
            self._committed = result.written

    def forget(self, streams: Streams) -> None:
        discard(streams, self._committed or {})
