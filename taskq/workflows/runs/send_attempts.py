"""The attempts of a step that sends a signal. `refused_sends.py` explains how they differ."""

from __future__ import annotations

import logging
from typing import Any

from taskq import levels
from taskq.errors import ErrorCode, QueueFull, RequestRefused
from taskq.messages.steps import STEP_COUNT_MAX, StepResult
from taskq.workflows.runs.attempts import Attempts
from taskq.workflows.runs.history import LAST, NOTE, note_of
from taskq.workflows.runs.refused_sends import AGAIN, reason_of, wait_note
from taskq.workflows.runs.run import Run
from taskq.workflows.runs.waits import Backoff

_log = logging.getLogger("taskq.worker")

# The pause before the next try is a quarter of the time since the first refusal, within these.
_PAUSE_MS_MIN = 500
_PAUSE_MS_MAX = 30_000


class SendAttempts(Attempts):
    """Attempts for which a refusal that may pass is no failure of the task."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._send = self.name.removesuffix(AGAIN)
        self._is_patient = self._send != self.name
        if self.backoff is not None and reason_of(self._run, self._send):
            self.backoff = _NextTry(self, self._send, self.backoff.timer)

    def _is_refused_for_now(self, error: BaseException | None) -> bool:
        run = self._run
        if not isinstance(error, RequestRefused) or run.is_direct or run.lacks(levels.SENDS_WAIT):
            return False
        if isinstance(error, run.definition.rules.give_up_on):
            return False
        is_dead = error.code == ErrorCode.WRONG_STATE and error.retry_after > 0
        return isinstance(error, QueueFull) or (is_dead and not self._is_child())

    def _is_child(self) -> bool:
        """Whether the workflow has a parent. Only an operator can end the wait for a dead receiver,
        and a parent may be written to handle the failure of its child instead."""
        page = self._run.exchange.page
        return bool(self._run.state.key_header if page is None else page.parent)

    def store(self) -> None:
        """See `Attempts`."""
        if isinstance(self.error, RequestRefused) and self._is_refused_for_now(self.error):
            self._note_refusal(self.error.message)
        super().store()

    def _note_refusal(self, reason: str) -> None:
        run = self._run
        if not reason_of(run, self._send):
            run.exchange.store(StepResult(note_of(self._send, "refused"), NOTE, error=reason))
            text = "Task %s %s: its step %r was refused for now: %s"
            _log.warning(text, run.context.name, run.context.id, self._send, reason)
        run.exchange.refusals[self._send] = reason

    def will_retry(self, error: BaseException) -> bool:
        """See `Attempts`."""
        is_waiting = self._is_patient and self._is_refused_for_now(error)
        return is_waiting or super().will_retry(error)

    def _has_timers(self) -> bool:
        return self._retries_freely(self.error) or super()._has_timers()

    def _retries_freely(self, error: BaseException | None) -> bool:
        has_room = len(self._run.history.steps) < STEP_COUNT_MAX // 2
        return has_room and self._is_refused_for_now(error)

    def _retry(self, error: BaseException) -> None:
        if self._is_patient and self._is_refused_for_now(error):
            self.backoff = _AfterPause(self, self._send, self._run)
        elif self._retries_freely(error):
            timer, _ = self._start_timer(error)
            self.backoff = _NextTry(self, self._send, timer)
        else:
            super()._retry(error)


class _NextTry(Backoff):
    """Waits for the timer before the retry of a refused send. The task is suspended meanwhile."""

    __slots__ = ("_send",)

    def __init__(self, attempts: Attempts, send: str, timer: str) -> None:
        super().__init__(attempts.name, attempts.is_shielded, timer, 0)
        self._send = send

    def note(self, run: Run) -> str:
        return wait_note(self._send, reason_of(run, self._send))


class _AfterPause(_NextTry):
    """The same without a timer, which would be a step, so the wait may last for ever. Every new run
    tries the send again."""

    __slots__ = ("_due", "pause_ms")

    def __init__(self, attempts: Attempts, send: str, run: Run) -> None:
        super().__init__(attempts, send, "")
        self.place = attempts.name
        first = run.history.steps.get(note_of(send, "refused"))
        page = run.exchange.page
        waited_ms = page.wall_ms - first.ended_wall_ms if page and first else 0
        self.pause_ms = min(max(waited_ms // 4, _PAUSE_MS_MIN), _PAUSE_MS_MAX)
        self._due = run.host.clock() + self.pause_ms / 1000

    def number(self, run: Run) -> int:
        """A run that keeps its worker for other branches continues as with a new step."""
        return LAST if run.host.clock() >= self._due else 0
