"""Runs a generated program as a workflow on the test broker, with at most one fault."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Any, NamedTuple
from unittest.mock import patch
from uuid import UUID

import taskq
from chaos.replays.evidence import Evidence
from chaos.replays.interpreter import Interpreter, go
from chaos.replays.programs import Node, has_kind
from taskq.commands import RaiseLevel
from taskq.machine.machine import Machine
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.view import MemoryView
from taskq.testing import Broker

# In each round the workers run until all tasks wait, and then the broker's clock advances.
ROUND_COUNT = 79
_ROUND_SECS = 45
_LEASE_SECS = 10
_HANG_SECS = 60


class Saved(NamedTuple):
    """A play that one version has begun, for another one to finish."""

    log: list[bytes]
    elapsed_ms: int
    task_id: UUID
    evidence: Evidence

    def to_json(self) -> list[Any]:
        """Returns it as data for `json.dumps`."""
        log = [entry.hex() for entry in self.log]
        return [log, self.elapsed_ms, str(self.task_id), self.evidence.to_json()]

    @classmethod
    def from_json(cls, data: list[Any]) -> Saved:
        """The inverse of `to_json`."""
        log, elapsed_ms, task_id, evidence = data
        entries = [bytes.fromhex(entry) for entry in log]
        return cls(entries, elapsed_ms, UUID(task_id), Evidence.from_json(evidence))


class Play:
    """The `mode` is one of these:

    plain   no fault
    replay  a replay after each step
    kill    the worker crashes at this `point`
    cancel  the workflow is cancelled at this `point`
    """

    def __init__(self, program: Node, mode: str, point: int = 0) -> None:
        self.program, self.mode, self.point = program, mode, point
        self.evidence = Evidence()

    def faults(self, saved: Saved | None = None) -> dict[str, Any]:
        """Plays to the end. Returns `Evidence.faults`, and under "end" a wrong end."""
        found: list[dict[str, Any]] = []
        thread = threading.Thread(target=lambda: found.append(self._finish(saved)), daemon=True)
        thread.start()
        thread.join(_HANG_SECS)
        return found[0] if found else {"end": "hung"}

    def begin(self, round_count: int) -> Saved:
        """Plays so many rounds, but not the last wake."""
        log: list[bytes] = []

        def logged(*arguments: Any) -> bytes:
            log.append(encode_entry(*arguments))
            return log[-1]

        with patch("taskq.testing.engine.encode_entry", logged), self._started(None) as app:
            for number in self._rounds(app):
                if number == round_count or "last" in self.evidence.finished:
                    break
            return Saved(log.copy(), self._broker._engine.elapsed_ms, self._task_id, self.evidence)

    def _finish(self, saved: Saved | None) -> dict[str, Any]:
        with self._started(saved) as app:
            for _ in self._rounds(app):
                if self._client.status(self._task_id).finished:
                    break
            status = self._client.status(self._task_id)
        found = self.evidence.faults()
        right_ends = ["COMPLETED", "CANCELLED"] if self.mode == "cancel" else ["COMPLETED"]
        # A program that catches its cancellation is stopped at its next unshielded step or wait.
        may_be_stopped = self.mode == "cancel" and has_kind(self.program, "catch")
        is_stopped = may_be_stopped and "has caught its cancellation" in status.reason
        if status.state.name not in right_ends and not is_stopped:
            found["end"] = status.state.name, status.reason
        return found

    def _rounds(self, app: taskq.App) -> Iterator[int]:
        """Yields the number of each round, once the workers are idle."""
        for number in range(1, ROUND_COUNT + 1):
            self._broker.run(app, replay=self.mode == "replay")
            yield number
            if number % 2:
                go.send(app.handle(self._task_id), self._broker.elapsed)
            self._broker.advance(_ROUND_SECS)

    @contextmanager
    def _started(self, saved: Saved | None) -> Iterator[taskq.App]:
        start, settings = datetime(2030, 1, 1, tzinfo=UTC), {"lease_ms": _LEASE_SECS * 1000}
        with Broker(start=start, settings=settings) as broker, taskq.App(broker.url) as app:
            self._broker, self._client = broker, broker.client()
            if saved:
                self._restore(saved)
            interpreter = Interpreter(app, self.evidence, self._pass_point)
            if has_kind(self.program, "hooked"):
                app.around_submit(lambda submit, call_next: call_next(submit))

            @app.workflow(name="generated", max_retries=20, backoff=1, backoff_max=1)
            async def generated() -> None:
                await interpreter.run(self.program)

            if not saved:
                self._task_id = generated.submit().id
            yield app

    def _restore(self, saved: Saved) -> None:
        engine = self._broker._engine
        engine_level = engine.machine.level
        engine.machine, engine.elapsed_ms = Machine(MemoryView()), saved.elapsed_ms
        for entry in saved.log:
            engine.machine.apply(entry)
        if engine.machine.level < engine_level:  # A node raises the level of an older log, too.
            engine._carry_out(RaiseLevel(engine_level), lambda _: None)
        self._task_id, self.evidence = saved.task_id, saved.evidence

    def _pass_point(self, run: int) -> None:
        self.evidence.point_count += 1
        if self.evidence.point_count != self.point:
            return
        if self.mode == "kill":
            self.evidence.lost.add(run)
            self._broker.advance(2 * _LEASE_SECS)
        elif self.mode == "cancel":
            self._client.cancel(self._task_id)
