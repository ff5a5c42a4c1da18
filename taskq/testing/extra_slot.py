"""Runs the tasks that a run of `Broker.run` waits for, as a worker's extra slot does."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor

from taskq.client.runtime.current_run import WaitTarget
from taskq.functions.context import TaskContext

# The pause between two searches for a task, while a run waits and none is found.
POLL_SECS = 0.02
# A wait is hopeless if it lasts so long after the last task that could run for it.
HOPELESS_SECS = 0.5


class ExtraSlot:
    """The extra slot of one run. Its thread starts at the run's first wait for a task.

    `run_needed(task_ids)` runs one task that these depend on. It returns how many runs that were,
    or None if it has found nothing to do. Without `run_needed`, the run gets no extra slot.
    """

    # The run. The caller sets it before the run starts.
    context: TaskContext

    def __init__(self, run_needed: Callable[[list[bytes]], int | None] | None) -> None:
        self._run_needed = run_needed
        self._changed = threading.Condition()
        self._awaited: Counter[bytes] = Counter()
        self._is_closed = False
        # The number of runs in this slot, once its thread has ended.
        self._run_count: Future[int] | None = None
        # When the slot last did something for the present waits; None if it has not.
        self._worked_at: float | None = None

    def changed(self, _token: int, begins: bool, awaited: WaitTarget) -> None:
        """The run begins or ends a wait. Any thread may call it."""
        if self._run_needed is None or not awaited.task_id:
            return
        with self._changed:
            self._awaited[awaited.task_id] += 1 if begins else -1
            self._awaited = +self._awaited
            self.context.gets_extra_slot = bool(self._awaited)
            self.context.is_wait_hopeless = False
            self._worked_at = None
            if self._run_count is None and not self._is_closed:
                threads = ThreadPoolExecutor(1, thread_name_prefix="taskq-extra-slot")
                self._run_count = threads.submit(self._serve, self._run_needed)
                threads.shutdown(wait=False)
            self._changed.notify()

    def close(self) -> None:
        """The run has ended, so nothing more starts."""
        with self._changed:
            self._is_closed = True
            self._changed.notify()

    def join(self) -> int:
        """Waits for the task that still runs in a closed slot. Returns the number of its runs."""
        return 0 if self._run_count is None else self._run_count.result()

    def _serve(self, run_needed: Callable[[list[bytes]], int | None]) -> int:
        total = 0
        while task_ids := self._next_awaited():
            count = run_needed(task_ids)
            with self._changed:
                if count is None:
                    self._note_idle()
                    self._changed.wait(POLL_SECS)
                else:
                    total += count
                    self._note_work(task_ids)
        return total

    def _next_awaited(self) -> list[bytes]:
        """Blocks until the run waits for tasks, and returns their ids. Empty after `close`."""
        with self._changed:
            self._changed.wait_for(lambda: self._is_closed or self._awaited)
            return [] if self._is_closed else list(self._awaited)

    def _note_work(self, task_ids: list[bytes]) -> None:
        if list(self._awaited) == task_ids:
            self._worked_at = time.monotonic()

    def _note_idle(self) -> None:
        """The awaited task has run, but now sleeps or waits for a retry, and time stands still.

        If nothing has run for a wait, another thread or worker of the test may be about to end it.
        """
        if self._worked_at is not None and time.monotonic() - self._worked_at >= HOPELESS_SECS:
            self.context.is_wait_hopeless = True
