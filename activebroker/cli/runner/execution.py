"""Starts a job's sources and sink, watches them, and ends them."""

import time
from collections import Counter, deque
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from threading import Event

import msgspec
from msgspec import UNSET

from activebroker.cli.runner import FILTER, INPUT, OUTPUT, WHERE
from activebroker.cli.runner.file_output import file_output
from activebroker.cli.runner.inputs import Input
from activebroker.cli.runner.job import Job
from activebroker.cli.runner.process import Interruption
from activebroker.cli.runner.progress import Reporter, Status, Totals
from activebroker.cli.runner.saved_state import Saved
from activebroker.cli.support.gap_watch import read_gaps, summarise
from activebroker.cli.support.pipes import BROKEN_PIPE, LOST, counted, has_hung_up
from activebroker.core.errors import (
    ActiveBrokerError,
    ConnectorFailed,
    DeadlineExceeded,
    FilterStopped,
    UnknownConnector,
    shortened,
)
from activebroker.core.names import fitted
from activebroker.events.columns.recast import is_revised
from activebroker.fabric import Channel, Fabric
from activebroker.fabric.connectors import SourceHandle
from activebroker.fabric.dead_letters import DeadLetters
from activebroker.io import Context, Sink
from activebroker.io.files.sidecar import hidden
from activebroker.io.files.sink import rolls
from activebroker.io.schemes import sink_at
from activebroker.io.url import FILE
from activebroker.matching.unquoted import has_check

TICK = 0.2  # seconds between two looks
SHOWN = 5  # failures of each kind
LEAVING = 0.5  # seconds to tidy up when nobody reads any more


@dataclass
class _Failures:
    """Those of one channel that no earlier summary has counted."""

    letters: DeadLetters
    before: int
    last: int  # the number of the last letter that was seen
    count: int = 0
    shown: int = 0


@dataclass
class _RunningSource:
    input: Input
    handle: SourceHandle
    status: Status = field(default_factory=dict)


class Execution:
    def __init__(
        self,
        job: Job,
        fabric: Fabric,
        inputs: Sequence[Input],
        chain: Sequence[Channel],
        saved: Saved,
        stdout: int,
        reporter: Reporter,
        interruption: Interruption,
        output: Sink | None = None,
        has_all: Event | None = None,
    ) -> None:
        """`has_all` is the event of `finite_input`, if the filter sorts its input."""
        self._has_all = has_all
        self._job, self._inputs, self._chain, self._saved = job, inputs, chain, saved
        self._fabric, self._reporter, self._interruption = fabric, reporter, interruption
        self._waiting, self._readings = deque(inputs), list[_RunningSource]()
        self._away: dict[str, str] = {}  # by connector: its last error
        self._is_paused = False
        self._is_ending = False  # a signal has said that an endless input is complete
        self._url = job.output(saved, stdout)
        self._stdout = None if self._url.path == job.sink.path != "-" else stdout
        url = self._url.expanded()
        self._file = None if output else file_output(url, resumes=job.data is not None)
        if self._file is not None and saved.has_output and rolls(self._file):
            with suppress(UnknownConnector):  # a complete run has closed it
                id = fabric.connector(OUTPUT).status()["id"]
                self._file.roll_earlier(Context(OUTPUT, id, chain[-1].type))
        try:
            sink = output or self._file or sink_at(url)
            if is_revised(chain[-1].type.schema):
                sink.__revision__ = chain[-1].type
            self._sink = chain[-1].add_sink(sink, name=OUTPUT)
        except ConnectorFailed as error:
            raise self._worded(error) from None
        saved.has_output = True
        saved.store(job.data)
        logs = {each.name: each.errors for each in chain} | {OUTPUT: self._sink.errors}
        self._failures = {
            name: _Failures(letters, saved.reported.get(name, 0), saved.shown.get(name, 0))
            for name, letters in logs.items()
        }

    def run(self) -> int:
        """Until the sources end, or a signal comes. Returns the exit code.

        Raises ConnectorFailed if a source, the sink or the filter has failed for good.
        """
        self._interruption.defer()
        if was_cut := self._saved.is_closing is True:  # each later run says so too
            self._reporter.warn(
                "An earlier run with --final ended while it closed the windows, so their results "
                "may be missing. To get them, begin again with another --data directory."
            )
        try:
            error = self._read()
            if not (error or self._is_interrupted):
                self._work_off_sorted()
            if error or self._interruption.code:
                self._pause()
            if self._job.data is None or not (error or self._is_interrupted):
                self._finish()
                self._saved.is_closing = was_cut or UNSET  # the summary stores that
            elif self._file is not None:
                self._file.is_held = True
        except BrokenPipeError:
            self._leave(BROKEN_PIPE)
            return BROKEN_PIPE
        except ConnectorFailed as failure:
            self._summarise()
            self._leave(2, f"Error: {failure}")
            raise
        lost = self._summarise()
        if error is not None:
            raise error
        if self._is_interrupted and not all(each.is_endless for each in self._inputs):
            again = "" if self._job.data is None else " The same command continues."
            self._reporter.warn(f"Interrupted before the end of the input.{again}")
            return self._interruption.code
        if self._job.stays_open and self._job.data is not None and not self._job.final:
            is_endless = any(each.is_endless for each in self._inputs)
            self._reporter.inform(
                f"What the watermark has not passed stays in {self._job.data} for the next run. If "
                f"the input is complete, add --final{' and stop that run' * is_endless} to get "
                "the last results."
            )
        return LOST if lost or was_cut else 0

    def complete(self) -> None:
        """Once the fabric is closed, complete the output of a run that a later one continues."""
        if self._file is not None and self._file.is_held:
            self._interruption.wait_for_the_end()
            try:
                self._file.complete()
            except ConnectorFailed as error:
                raise self._worded(error) from None

    @property
    def _is_interrupted(self) -> bool:
        return bool(self._interruption.code) and not self._is_ending

    def _read(self) -> ActiveBrokerError | None:
        """Returns the error of a source or the filter; what came before it is still written."""
        # As `cat` does. Sources without an end are read together, and so are those merged by time.
        in_turn = not (self._job.is_aligned or any(each.is_endless for each in self._inputs))
        while True:
            for each in self._readings:
                if each.status["state"] == "failed":
                    return ConnectorFailed(each.status["error"])
            if self._has_stopped:
                return FilterStopped('The filter has raised, and has on_error = "stop".')
            going = [each for each in self._readings if each.status["state"] != "finished"]
            if self._interruption.code and not self._is_ending and self._ends_at_a_signal:
                self._end_inputs()
            if self._is_ending:
                going = [each for each in going if each.input.will_end or each.status["lag"]]
            if self._is_interrupted or not (going or self._waiting):
                return None
            if self._waiting and not (going and in_turn):
                if error := self._start(self._waiting.popleft()):
                    return error
            elif going[0].input.ended.wait(TICK):
                with suppress(DeadlineExceeded, ConnectorFailed):
                    going[0].handle.wait(TICK)
            self._look()

    @property
    def _ends_at_a_signal(self) -> bool:
        return self._job.final and any(each.is_endless for each in self._inputs)

    def _end_inputs(self) -> None:
        self._is_ending = True
        self._interruption.wait_for_the_end()
        self._reporter.inform("Reading the rest of the input. Another signal exits at once.")
        for each in self._inputs:
            each.end()

    @property
    def _has_stopped(self) -> bool:
        return self._job.stops_on_error and self._failures[FILTER].count > 0

    def _start(self, input: Input) -> ConnectorFailed | None:
        keep = self._job.data is not None and not self._job.acts_at_the_end
        name = "stdin" if input.url.path == "-" else str(input.url)
        taken = [each.name for each in self._chain]
        name = f"./{name}" if name in (*taken, OUTPUT) else name
        name = name.encode(errors="backslashreplace").decode()
        try:
            handle = self._chain[0].add_source(input, name=fitted(name), keep=keep)
        except ConnectorFailed as error:
            return self._worded(error)
        self._readings.append(_RunningSource(input, handle, handle.status()))
        return None

    def _work_off_sorted(self) -> None:
        """Let the filter take its sorted input, and the sink commit the results, while a later run
        could still continue with them."""
        if self._has_all is not None and self._job.data is not None and self._job.is_aligned:
            self._has_all.set()
            while self._has_waiting(or_results=True):
                if self._has_stopped or self._is_interrupted:
                    break
                time.sleep(TICK)
                self._look()
            self._has_all.clear()  # so that an interrupted run ends soon

    def _finish(self) -> None:
        """Complete the output."""
        self._interruption.wait_for_the_end()
        with suppress(DeadlineExceeded, ConnectorFailed):
            if self._job.data is None:
                self._chain[0].close()  # which ends the streams of paused sources
                self._sink.wait(TICK)
            elif self._job.final and self._job.filter is not None:
                self._saved.is_closing = True
                self._saved.store(self._job.data)
                self._chain[-1].close()
                self._sink.wait(TICK)
            else:
                self._await_flush()
                self._sink.close(timeout=TICK)
        while self._look()["state"] != "finished":
            time.sleep(TICK)
        if self._job.data is None and self._url.scheme == FILE and self._stdout is None:
            with suppress(OSError):  # nothing can resume, so nothing needs the sink's state
                hidden(Path(self._url.path).expanduser().resolve(), "sink").unlink()

    def _await_flush(self) -> None:
        """A shared keyed filter gets the records within its lateness after its idle timeout."""
        if self._job.is_aligned and not self._job.stays_open:
            while self._has_waiting() and not self._has_stopped:
                time.sleep(TICK)
                self._look()

    def _has_waiting(self, or_results: bool = False) -> bool:
        """Whether events wait in the filter. One that has resumed counts them in its first run."""
        stages = (e for node in self._fabric.status()["nodes"].values() for e in node["stages"])
        return any(
            e["waiting_events"] or not e["busy_seconds"] or (or_results and e["is_unsettled"])
            for e in stages
            if e["channel"] == FILTER
        )

    def _pause(self) -> None:
        """Read no more, and commit what is on its way."""
        self._reporter.mute_log()
        for each in self._readings:
            each.input.give_up()
            with suppress(DeadlineExceeded):
                each.handle.pause()
        self._look()
        self._is_paused = True

    def _leave(self, code: int, text: str = "") -> None:
        """The sink takes no more. With a data directory, the next run writes what is left."""
        self._interruption.exit_after(LEAVING, code, text)
        self._reporter.mute_log()
        for each in self._inputs:
            each.give_up()
        if self._job.data is None:
            self._sink.close(discard=True)

    def _look(self) -> Status:
        """Report news, and return the sink's status. Raises ConnectorFailed, BrokenPipeError."""
        for each in self._readings:
            if not self._is_paused and each.status["state"] not in ("finished", "failed"):
                each.status = each.handle.status()
                self._notice(each.status)
        self._written = sink = self._sink.status()
        self._notice(sink)
        if sink["cause"] == "broken_pipe":
            raise BrokenPipeError
        for failures in self._failures.values():
            self._show(failures)
        if sink["state"] == "failed":
            raise self._worded(sink["error"])
        is_reading = any(not each.input.ended.is_set() for each in self._readings)
        if self._stdout is not None and is_reading and has_hung_up(self._stdout):
            raise BrokenPipeError
        self._reporter.progress(self._totals())
        return sink

    def _notice(self, status: Status) -> None:
        """Say when a server goes away, and when it is back."""
        name, url = status["name"], status["url"]
        if status["state"] == "retrying" and status["error"] != self._away.get(name):
            self._away[name] = status["error"]
            self._reporter.warn(f"Waiting for {url}: {status['error']}")
        elif status["state"] == "running" and self._away.pop(name, None) is not None:
            self._reporter.warn(f"{url} is back.")

    def _show(self, failures: _Failures) -> None:
        counts = failures.letters.counts()
        failures.count = counts["failed"] - failures.before
        if failures.shown < SHOWN and counts["last"] > failures.last:
            for letter in failures.letters._read(failures.last, SHOWN)[: SHOWN - failures.shown]:
                at = letter.supplier, letter.seq
                places = (e.input.lines.origin(e.handle.name, *at) for e in self._readings)
                self._reporter.failure(letter, not failures.shown, next(filter(None, places), ""))
                failures.shown += 1
                counts["last"] = max(counts["last"], letter.number)
        failures.last = counts["last"]

    def _totals(self) -> Totals:
        failed = sum(each.count for each in self._failures.values())
        sources = (each.status for each in self._readings)
        return Totals.of(sources, len(self._inputs), self._written, failed)

    def _summarise(self) -> bool:
        """Returns whether any record is lost, or there is a new gap."""
        reporter, totals = self._reporter, self._totals()
        predicates = (each.status["predicate"] for each in self._readings)
        if self._job.filters[1:]:  # a set of predicates is not part of that text
            predicates = (each for each in predicates if each != "TRUE")
        # A source whose filter has stopped wants nothing any more.
        if (predicate := next(filter(None, predicates), "")) and not self._has_stopped:
            if self._job.where is not None and has_check(predicate):
                predicate = self._job.where
            reporter.inform(f"Predicate: {shortened(predicate, 1000)}")
        took = time.monotonic() - reporter.began
        reporter.inform(f"{str(totals).capitalize()} in {took:.1f} s.")
        if totals.failed:
            reporter.warn(self._losses())
        if gaps := read_gaps(self._fabric, self._failures, self._saved.last_gap or 0):
            summarise(gaps, reporter.warn)
            self._saved.last_gap = gaps[-1].number
        self._saved.has_stopped = self._has_stopped or msgspec.UNSET
        self._saved.reported = {n: e.before + e.count for n, e in self._failures.items()}
        self._saved.shown = {name: each.last for name, each in self._failures.items()}
        self._saved.store(self._job.data)
        return bool(totals.failed or gaps)

    def _losses(self) -> str:
        counts = Counter({name: each.count for name, each in self._failures.items()})
        bad, refused = counts[INPUT], counts[OUTPUT]
        kinds = {
            counted(bad, "bad record"): bad,
            f"{counted(counts[WHERE], 'error')} of --where": counts[WHERE],
            f"{counted(counts[FILTER], 'error')} of the filter": counts[FILTER],
            f"{counted(refused, 'event')} that the output has refused": refused,
        }
        text = f"Lost: {', '.join(text for text, count in kinds.items() if count)}."
        if bad and (file := self._inputs[0].bad_records) is not None:
            return f"{text} The bad records are in {file.name}."
        return text + " --bad-records FILE saves the bad records as they were read." * bool(bad)

    def _worded(self, error: object) -> ConnectorFailed:
        text = str(error)
        if self._stdout is not None and self._url.scheme == FILE:
            text = text.replace(self._url.path, "Standard output")
        return ConnectorFailed(text)
