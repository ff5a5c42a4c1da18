"""Replays workflows for `taskq check`.

A replay runs a workflow's function from the start, while its steps return their stored results. The
function runs as it would in a worker, with two differences. Requests that would change the cluster
are blocked, and a replay that hangs is abandoned.
"""

import asyncio
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from contextvars import ContextVar, copy_context
from typing import Self

from taskq.cli import last_words
from taskq.cli.command import warn
from taskq.client.network.channel import Channel
from taskq.client.views import TaskStatus
from taskq.commands import CancelTask
from taskq.errors import TaskqError
from taskq.functions.context import TaskContext, enter
from taskq.functions.function import Ended
from taskq.functions.interruption import STOPPING_REASON, RunStopped, ThreadInterruption
from taskq.functions.target import WorkerError
from taskq.messages.steps import RESUMED_HEADER
from taskq.registry import MESSAGE_OF, Sort
from taskq.results import CancelReply, TaskState
from taskq.worker.executors.calls.workload import Runnable, Workload
from taskq.worker.executors.runtime.shared_loop import SharedLoop
from taskq.workflows.checking import CheckedCall, Replay

# A replay is abandoned if it does not reach another step within this time.
STALL_SECS = 5.0
_POLL_SECS = 0.1

# The names of the commands that were blocked during the current replay, or None outside a replay.
# The variable stays set in an abandoned replay, whose code may still be running.
_refused: ContextVar[list[str] | None] = ContextVar("taskq_refused", default=None)


class Unchecked(Exception):
    """Raised if a workflow cannot be checked. The message gives the reason."""


class Stalled(Unchecked):
    """Raised if a workflow's code blocks outside a step."""


class Replayer:
    """A context manager that replays workflows, and makes all clients in this process read-only."""

    def __init__(self, workload: Workload) -> None:
        self._workload = workload
        self._shared_loop = SharedLoop()
        self._is_entered = False
        self._has_abandoned_replay = False

    def __enter__(self) -> Self:
        self._is_entered = True
        Channel.guard = self._guard
        try:
            # Look up `_shared_loop` at each call, because it is replaced after an abandoned replay.
            self._workload.start(lambda: self._shared_loop.loop())  # noqa: PLW0108
        except WorkerError as error:
            warn(f"The check goes on without the process hooks. {error}")
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self._workload.stop()
            self._shared_loop.close()
        finally:
            self._is_entered = False
            # An abandoned replay may still be running, and must remain unable to write.
            if not self._has_abandoned_replay:
                Channel.guard = None

    def _guard(self, command: object) -> CancelReply | None:
        """Intercepts each request before a client sends it.

        Returns None to allow the request, or a reply to use instead of sending it. Raises
        TaskqError to block the request.
        """
        is_read_only = MESSAGE_OF[type(command)].sort is Sort.READ
        refused = _refused.get()
        is_in_replay = refused is not None
        # An abandoned replay may still run after `__exit__`, and must stay guarded.
        is_guarded = self._is_entered or is_in_replay
        if is_read_only or not is_guarded:
            return None
        if isinstance(command, CancelTask):
            # A workflow may cancel a child again on every replay, so pretend that this succeeded.
            return CancelReply(TaskState.CANCELLED, requested=False)
        if refused is not None:
            refused.append(type(command).__name__)
        raise TaskqError(f"taskq check refuses to send {type(command).__name__}")

    def play(self, function: Runnable, task: TaskStatus, replay: Replay) -> Ended:
        """Runs a workflow's function against the stored steps in `replay`, and returns the outcome.

        Raises Unchecked if the function hangs or tries to change the cluster.
        """
        # Imitate the task's next attempt. The header tells the workflow that it has stored steps.
        headers = {**task.headers, RESUMED_HEADER: ""}
        lease_token = 0  # No worker has claimed the task.
        next_attempt = task.attempt + 1
        context = TaskContext(
            task.id.bytes, lease_token, task.queue, task.name, next_attempt, headers, host=replay
        )
        context.retries_left = max(task.max_retries - task.retries, 0)
        variables = self._workload.clean.new()  # A fresh `contextvars.Context`.
        refused: list[str] = []
        variables.run(enter, context)
        variables.run(_refused.set, refused)
        start = self._start_on_loop if function.is_async else _start_in_thread
        # `CheckedCall` keeps the replay's failures from reaching the app's hooks.
        checked_function = function._replace(kind=CheckedCall)
        ended, stop = variables.run(start, checked_function, task.payload or b"", context)
        try:
            _wait_unless_stalled(ended, replay)
        except BaseException:  # This includes Ctrl-C.
            self._has_abandoned_replay = True
            last_words.has_stuck_threads = True  # Lets the process exit without joining threads.
            context.cancel(STOPPING_REASON)
            stop()
            raise
        if refused:
            raise Unchecked(f"It sends the command {refused[0]} outside a step.")
        return ended.result()

    def _start_on_loop(self, function: Runnable, payload: bytes, context: TaskContext) -> _Started:
        running = function.run_async(payload, context.headers, lambda: context.stop_reason)
        ended = asyncio.run_coroutine_threadsafe(running, self._shared_loop.loop())

        def stop() -> None:
            ended.cancel()
            self._shared_loop = SharedLoop()  # The abandoned code may be blocking the old loop.

        return ended, stop


# A running replay: the future for its outcome, and a function that stops it.
_Started = tuple[Future[Ended], Callable[[], None]]


def _start_in_thread(function: Runnable, payload: bytes, context: TaskContext) -> _Started:
    ended: Future[Ended] = Future()
    # The new thread creates the object through which other threads can interrupt it.
    interruption: Future[ThreadInterruption] = Future()

    def work() -> None:
        with suppress(RunStopped):  # The interruption may arrive after the function has returned.
            interruption.set_result(ThreadInterruption())
            ended.set_result(function.run(payload, context.headers, None))

    thread = threading.Thread(
        target=copy_context().run, args=(work,), name="taskq-check", daemon=True
    )
    thread.start()
    return ended, lambda: interruption.result().stop(STOPPING_REASON)


def _wait_unless_stalled(ended: Future[Ended], replay: Replay) -> None:
    """Waits for a replay to end. Raises Stalled if it makes no progress for `STALL_SECS`."""
    progress = 0
    progressed_at = time.monotonic()
    while not wait([ended], _POLL_SECS).done:
        if replay.progress != progress:
            progress = replay.progress
            progressed_at = time.monotonic()
        elif time.monotonic() - progressed_at > STALL_SECS:
            raise Stalled(f"Its code waits outside a step for more than {STALL_SECS:g} s.")
