"""Connects the stages of a node with lookup tables: their questions, and barriers on the way."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from activebroker.core.errors import Cause, Closed, flatten
from activebroker.node.dataplane.plane import Plane
from activebroker.node.dataplane.stage.activity import Task
from activebroker.node.dataplane.stage.filter_change import FilterChange
from activebroker.node.dataplane.stage.stage import Stage
from activebroker.node.dataplane.stage.states import BUSY, StageState
from activebroker.node.dataplane.table_replicas import Stores
from activebroker.protocol.tables import AwaitInput, TablesPinned, TableState
from derivation.protocol import Error

Done = Callable[[bool | None, None], None]  # answers an order: whether the barrier has passed


def _closed(table: str, what: str) -> Error:
    text = f"Table {table!r} {what}. Make a new table, and derive or upgrade its readers."
    return flatten(Closed(text, cause=Cause.CLOSED, channel=table))


class TableReaders:
    def __init__(self, plane: Plane) -> None:
        self._plane, self._context = plane, plane.context
        self._errors: dict[int, Error] = {}  # by stage: each ends after the work that it can do
        self._gone: dict[int, dict[str, TableState]] = {}  # by stage: states that lacked a block
        self.barriers: dict[int, list[tuple[FilterChange, float, Done]]] = {}  # with deadlines

    def ask(self, stage: Stage) -> None:
        """Before a reader continues: ask for the versions that its events lack."""
        is_between = stage.state in (StageState.LOADING, StageState.HOLDING, StageState.CAPTURING)
        if is_between or stage.outlet.ended or stage.spec.successor is not None:
            return
        if (error := self._errors.get(stage.spec.id)) is not None:
            if stage.state is StageState.IDLE and stage.tables.lacks_versions:
                stage.stop(error)
        elif (question := stage.tables.question(stage.spec, self._context.registry)) is not None:
            self._context.send(self._context.directory, question, ())

    def answered(self, body: TablesPinned) -> None:
        if (stage := self._plane.stages.get(body.stage)) is None:
            return

        def arrived(stores: Stores | None) -> None:
            stage.tables.answered(body, stores)
            gone = self._gone.pop(body.stage, None)
            if stores is None and body.tables and body.stage in self._plane.stages:
                self._gone[body.stage] = body.tables
                if gone == body.tables:  # so no later state has replaced them
                    self._errors[body.stage] = _closed(", ".join(gone), "cannot be read any more")
            self._plane.touch(body.stage)

        error = body.error
        if name := stage.tables.replaced(body):
            error = _closed(name, "was closed, and another has its name")
        if body.waits:
            stage.tables.waits = body.waits
        elif error is None:
            self._plane.tables.follow(body.stage, body.tables, arrived)
        else:
            if not stage.tables.is_void:
                self._errors[body.stage] = error
            arrived(None)

    def await_input(self, order: AwaitInput, done: Done) -> None:
        if (stage := self._plane.stages.get(order.stage)) is None:
            done(None, None)
            return
        others = frozenset(f.id for f in stage.inlet.flows.values() if f.outlet not in order.after)
        barrier = FilterChange(0, None, order.after, {}, others, stage.unfinished)
        until = self._context.now + order.patience
        self.barriers.setdefault(order.stage, []).append((barrier, until, done))
        self._plane.touch(order.stage)

    def pass_barriers(self, stage: Stage) -> None:
        """After a stage has continued."""
        position = stage.checkpointer.inputs, stage.inlet.flows, stage.unfinished
        is_held = stage.order.due or (stage.operator.aligns and stage.state in BUSY)
        is_held = is_held and not stage.unfinished  # the runner still releases what it has taken
        may_pass = stage.scheduler.allows(Task.BARRIER) and not (is_held or stage.outlet.error)
        for barrier, until, done in self.barriers.pop(stage.spec.id):
            if may_pass and barrier.due(*position):
                done(True, None)
            elif barrier.outcome is not None or stage.outlet.ended or self._context.now > until:
                done(False, None)
            else:
                self.barriers.setdefault(stage.spec.id, []).append((barrier, until, done))

    def forget(self, stage: Stage) -> None:
        id = stage.spec.id
        if (asked := stage.tables.asked) is not None:
            self._context.send(self._context.directory, replace(asked, tables=()), ())
        self._errors.pop(id, None)
        self._gone.pop(id, None)
        self._plane.tables.release(id)
        for _, _, done in self.barriers.pop(id, ()):
            done(None, None)
