"""Dead letters at the directory: stages post them, and users read, replay and discard them."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import takewhile

from activebroker.core.errors import Cause, ReplayFailed
from activebroker.core.streams import MERGED
from activebroker.directory.engine import failure_reports
from activebroker.directory.engine.changes import Attempt, Calls, Change
from activebroker.directory.engine.context import Context, Done
from activebroker.directory.engine.device_filters import absent, can_leave
from activebroker.directory.engine.ledgers import ledger_of
from activebroker.directory.engine.wiring import Wiring
from activebroker.directory.model.channels import Channel, Derived, Junction, inputs_of
from activebroker.directory.model.dead_letter_ledger import SPAN, Ledger, Remains, a_page
from activebroker.directory.model.graph import Graph
from activebroker.directory.model.names import channel_named
from activebroker.directory.model.parts import Stage
from activebroker.directory.model.roles import Keeper, Log
from activebroker.events import projection_of
from activebroker.filters.runners.join_runner import branch_prefix
from activebroker.protocol.letters import (
    DiscardLetters,
    FeedLetters,
    Letter,
    LettersPosted,
    ReadLetters,
    Replayed,
    ReplayLetters,
    Round,
    Run,
)
from predicate_extract.algebra.projection import Projection, covers


def posted(context: Context, body: LettersPosted) -> None:
    """Take the failures of a stage, what has come of a replay, or what a spool covers."""
    channel = context.graph.channels.get(body.channel)
    if not isinstance(channel, Derived) or body.stage <= max(
        channel.recovery.born, channel.recovery.fenced
    ):
        return  # the stage is of an earlier channel, or its successor gets these events again
    ledger = ledger_of(context, channel)
    if body.failed:
        ledger.post(body.failed, body.types)
        failure_reports.report(context, channel.whole, body.failed)
        if isinstance(channel, Keeper) and (letters := body.failed[-1].letters):
            channel.last_error = letters[-1].error
    if body.replayed is not None:
        ledger.replayed(body.replayed)
    if body.covered:
        ledger.cover(body.covered, exactly=False, settles=can_leave(channel))
    if body.resumed:
        ledger.doubt(body.resumed)


def checkpointed(context: Context, channel: Derived, replayed: Replayed | None) -> None:
    """A filter has a new checkpoint, which has the effects of what was `replayed`."""
    if replayed is not None or context.records.of(SPAN, channel.whole.name):
        ledger = ledger_of(context, channel)
        released = 0 if channel.checkpoint is None else channel.checkpoint.released
        ledger.cover(inputs_of(channel) | {MERGED: (0, released)}, exactly=channel.envelope.commits)
        if replayed is not None:
            ledger.replayed(replayed)


def recovered(context: Context, channel: Derived) -> None:
    """A filter is about to continue from its last checkpoint."""
    ledger_of(context, channel).doubt()


def begun_anew(context: Context, channel: Derived) -> None:
    """A filter that was stopped is not given its last events again: only a replay does that."""
    ledger_of(context, channel).forget_spans()


def closed(context: Context, channel: Channel) -> None:
    """A channel's records are about to be dropped."""
    channel.remains = channel.remains or Remains(context.records, channel.name)


def read(context: Context, body: ReadLetters, done: Done) -> None:
    channel = context.graph.channels.get(body.channel)
    away = () if channel is None or body.after is None else _away(context, channel)
    done(None if channel is None else ledger_of(context, channel).page(body.after, away), None)


def discard(context: Context, body: DiscardLetters) -> Change[int]:
    """Raises UnknownChannel."""
    channel = context.graph.channels.get(body.channel) or channel_named(context.graph, body.channel)
    yield from ()
    return ledger_of(context, channel).discard(body.numbers)


def replay(context: Context, wiring: Wiring, body: ReplayLetters) -> Change[Round]:
    """Give a page of letters to their filter. Raises ReplayFailed, Closed and UnknownChannel."""
    graph, until = context.graph, context.now + body.patience
    channel = channel_named(graph, body.channel)
    if not isinstance(channel, Derived):
        return Round(0, 0, 0)

    def failure(why: str, cause: Cause) -> ReplayFailed:
        text = f"Not all dead letters of channel {channel.name!r} were replayed: {why}."
        return ReplayFailed(text, cause=cause, channel=channel.name)

    if channel.stopped:
        raise failure("an error has stopped its filter. Upgrade it first", Cause.FILTER_FAILED)
    # A filter that was recovered first makes again what it had made, of the same states. And
    # a stream is not over here while a log above has yet to send its last events.
    if not (yield from wiring.pushdown.flush(channel, until, _is_below_log(channel))):
        raise failure(
            "its filter has not had its earlier events in time (is a consumer slow?). Try again",
            Cause.TIMEOUT,
        )
    ledger = Ledger(context.records, channel.name)
    upto = ledger.tally.last if body.upto is None else body.upto
    away = _away(context, channel)
    named, doubted = set(body.numbers or ()), ledger.doubted(away)
    has_state = channel.envelope.stateful or channel.envelope.lineage.carries

    def is_due(letter: Letter) -> bool:
        if body.numbers is not None:
            return letter.number in named
        # Another device lacks the state that is in the spool. Without any, the error below tells.
        waits = has_state and letter.supplier in away and bool(channel.stages)
        return letter.number not in doubted and not waits

    letters = a_page(
        each
        for each in takewhile(lambda each: each.number <= upto, ledger.letters(body.after))
        if each.type and is_due(each)
    )
    if not letters:
        return Round(0, upto, upto)
    sent = {name: projection_of(each) for name, each in ledger.types(letters).items()}
    fitting = [each for each in letters if _suffices(sent[each.type], channel, each.supplier)]
    parts = {each.name: each for each in channel.inner}
    by_part: dict[Derived, list[Letter]] = {}
    for letter in fitting:
        by_part.setdefault(parts.get(letter.part, channel), []).append(letter)
    if not all(each.stages for each in by_part):
        raise failure(
            "its filter runs at its suppliers, and there is none. Open a supplier, or move the "
            "filter to a broker",
            Cause.NO_SUPPLIER,
        )
    calls: Calls = [
        (stage.node, FeedLetters(stage.id, _runs(graph, part, its), ledger.types(its)))
        for part, own in by_part.items()
        for stage, its in _by_stage(part, own)
    ]
    answers = yield from Attempt[int | str](calls, max(0.0, until - context.now))
    replayed = 0
    for (node, _), answer in zip(calls, answers, strict=True):
        if answer is None and node not in context.members:
            raise failure(f"{node!r} was lost. Try again", Cause.PROCESS_LOST)
        if answer is None:
            raise failure(
                f"{node!r} is still at it (is a consumer slow?). To try again does no harm",
                Cause.UNDER_WAY,
            )
        if isinstance(answer, str):
            raise failure(answer, Cause.REFUSED)
        replayed += answer
    return Round(replayed, letters[-1].number, upto, len(letters) - len(fitting))


def _suffices(sent: Projection, channel: Derived, supplier: str) -> bool:
    """Whether an event has the fields that a filter reads now, or passes on."""
    if sent is None:
        return True
    own = [e for e in channel.entry.branches if supplier.startswith(branch_prefix(e.parent_name))]
    return all(covers(sent, each.interest.fields) for each in own or [channel.entry])


def _is_below_log(channel: Channel) -> bool:
    sources = channel.sources if isinstance(channel, Derived) else ()
    return any(isinstance(each, Log) or _is_below_log(each) for each in sources)


def _away(context: Context, channel: Channel) -> set[str]:
    """The absent devices that have checkpoints of a filter, or of its hidden parts."""
    if not isinstance(channel, Derived) or channel.closed:
        return set()
    return {name for each in (channel, *channel.inner) for name in absent(context, each)}


def _by_stage(channel: Derived, letters: Iterable[Letter]) -> list[tuple[Stage, list[Letter]]]:
    """Each letter goes where its supplier's instance is; to any stage, if the supplier is gone."""
    root, stages = channel.root, {each.node: each for each in channel.stages.values()}
    nodes = root.former | {each.supplier or "": each.node for each in root.outlets.values()}
    found: dict[str, list[Letter]] = {}
    for letter in letters:
        node = nodes.get(letter.supplier, "")
        found.setdefault(node if node in stages else next(iter(stages)), []).append(letter)
    return [(stages[node], its) for node, its in found.items()]


def _runs(graph: Graph, channel: Derived, letters: Iterable[Letter]) -> tuple[Run, ...]:
    """The letters in runs, each with a new stream, since offsets have to rise in a stream."""
    runs: list[list[Letter]] = []
    for each in letters:
        last = runs[-1][-1] if runs else None
        if last is None or _kind(last) != _kind(each) or last.seq >= each.seq:
            runs.append([])
        runs[-1].append(each)
    suppliers = {run[0].supplier: None for run in runs}
    parts = [(run[0].supplier, tuple(run)) for run in runs]
    parts += [(name, ()) for name in suppliers if _has_ended(graph, channel, name)]
    return tuple(Run(name, graph.stream(graph.new_id()), its) for name, its in parts)


def _kind(letter: Letter) -> tuple[str, str, str]:
    return letter.supplier, letter.type, letter.filter


def _has_ended(graph: Graph, channel: Derived, supplier: str) -> bool:
    """Whether a supplier's stream is surely over. Then its letters start new instances, here and
    below, which nothing else would end."""
    root = channel.root
    if isinstance(root, Junction) or root.outlet(supplier) is not None or supplier in root.absent:
        return False
    if supplier in root.devices:
        return False
    if supplier in root.former:
        return supplier in root.complete
    # It has left before a restart. A filter that saves its instances would have one for it.
    if channel.checkpoint is None or channel.envelope.exact or channel.envelope.shared:
        return False
    saved = (each.checkpoint for each in (channel, *graph.below(channel)))
    return not any(each is not None and supplier in each.state for each in saved)
