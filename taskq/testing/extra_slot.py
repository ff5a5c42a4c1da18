"""Lets a task in `Broker.run` wait for the result of another task.

`Broker.run` executes one task at a time, so such a wait would never end. An "extra slot" is a
background thread that runs the awaited tasks in the meantime. Real workers do the same when all
their running tasks are waiting.
"""

import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor

from taskq.client.runtime.current_run import WaitTarget
from taskq.functions.context import TaskContext

# How long to pause after a search has found no task to run.
POLL_SECS = 0.02
# How long the slot may be idle after it has run a task. After that, the wait is "hopeless": it is
# assumed to need the test broker's clock, which stands still.
HOPELESS_SECS = 0.5


class ExtraSlot:
    """Runs the tasks that one task, the "owner", waits for. Its thread starts at the first wait.

    The callback `run_needed(task_ids)` runs one of the awaited tasks, or one of their dependencies.
    It returns how many task runs that took, or None if there was nothing to do.

    `ExtraSlot(None)` is a disabled slot, which never runs anything.
    """

    # The owner's context. The caller must set it before the owner starts.
    context: TaskContext

    def __init__(self, run_needed: Callable[[list[bytes]], int | None] | None) -> None:
        self._run_needed = run_needed
        self._changed = threading.Condition()
        # The number of the owner's ongoing waits for each task id.
        self._awaited: Counter[bytes] = Counter()
        self._is_closed = False
        # Resolves to the number of runs when the thread ends. None until the thread starts.
        self._run_count: Future[int] | None = None
        # When the slot last ran a task for the current waits, or None if it has not run any.
        self._worked_at: float | None = None

    def changed(self, _token: int, begins: bool, awaited: WaitTarget) -> None:
        """Records that the owner has begun or ended a wait. Any thread may call this."""
        if self._run_needed is None or not awaited.task_id:
            return
        with self._changed:
            self._awaited[awaited.task_id] += 1 if begins else -1
            self._awaited = +self._awaited  # Unary plus drops the ids whose count is zero.
            self.context.gets_extra_slot = bool(self._awaited)
            self.context.is_wait_hopeless = False
            self._worked_at = None
            if self._run_count is None and not self._is_closed:
                threads = ThreadPoolExecutor(1, thread_name_prefix="taskq-extra-slot")
                self._run_count = threads.submit(self._serve, self._run_needed)
                threads.shutdown(wait=False)
            self._changed.notify()

    def close(self) -> None:
        """Stops the slot from starting more tasks. Call this when the owner has finished."""
        with self._changed:
            self._is_closed = True
            self._changed.notify()

    def join(self) -> int:
        """Waits for the thread of a closed slot, and returns the slot's total number of runs."""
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
        """Blocks until the owner waits, and returns the awaited ids. Returns [] after `close`."""
        with self._changed:
            self._changed.wait_for(lambda: self._is_closed or self._awaited)
            return [] if self._is_closed else list(self._awaited)

    def _note_work(self, task_ids: list[bytes]) -> None:
        # Ignore the work if the owner has meanwhile begun to wait for different tasks.
        if list(self._awaited) == task_ids:
            self._worked_at = time.monotonic()

    def _note_idle(self) -> None:
        """Marks the wait as hopeless if the slot ran a task for it, but has been idle since.

        The awaited task is then sleeping or waiting for a retry, while the broker's clock stands
        still. If the slot has run nothing, the wait continues, because another thread or worker may
        end it.
        """
        if self._worked_at is not None and time.monotonic() - self._worked_at >= HOPELESS_SECS:
            self.context.is_wait_hopeless = True
