"""Runs the code of an app for `taskq check`: as a worker would, but without writes to a cluster,
and without waiting for code that does not return."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from contextvars import ContextVar, copy_context
from typing import Any, Self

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
from taskq.worker.executors.shared_loop import SharedLoop
from taskq.worker.executors.workload import Runnable, Workload
from taskq.workflows.checking import CheckedCall, Replay

# A replay is given up if its code comes to no further step for so long.
STALL_SECS = 5.0
_LOOK_SECS = 0.1

# The commands that the running replay was refused. It is also set in one that was given up.
_refused: ContextVar[list[str] | None] = ContextVar("taskq_refused", default=None)


class Unchecked(Exception):
    """A workflow cannot be checked. The text says why."""


class Stalled(Unchecked):
    """Its code waits outside a step."""


class Replayer:
    """While it is entered, no client of this process changes anything in a cluster."""

    def __init__(self, workload: Workload) -> None:
        self._workload = workload
        self._shared = SharedLoop()
        self._is_entered = self._has_given_up = False

    def __enter__(self) -> Self:
        self._is_entered, Channel.guard = True, self._guard
        try:
            self._workload.start(lambda: self._shared.loop())  # noqa: PLW0108 - it may be replaced
        except WorkerError as error:
            warn(f"The check goes on without the process hooks. {error}")
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self._workload.stop()
            self._shared.close()
        finally:
            self._is_entered = False
            if not self._has_given_up:
                Channel.guard = None

    def _guard(self, command: Any) -> Any:
        """See `Channel.guard`. A workflow may cancel a child in each run, so that seems to work."""
        row, refused = MESSAGE_OF[type(command)], _refused.get()
        if row.sort is Sort.READ or not (self._is_entered or refused is not None):
            return None
        if isinstance(command, CancelTask):
            return CancelReply(TaskState.CANCELLED, False)
        if refused is not None:
            refused.append(type(command).__name__)
        raise TaskqError(f"taskq check refuses to send {type(command).__name__}")

    def play(self, found: Runnable, task: TaskStatus, host: Replay) -> Ended:
        """Calls the function of a workflow. Raises Unchecked."""
        headers = {**task.headers, RESUMED_HEADER: ""}
        context = TaskContext(
            task.id.bytes, 0, task.queue, task.name, task.attempt + 1, headers, host=host
        )
        context.retries_left = max(task.max_retries - task.retries, 0)
        variables, refused = self._workload.clean.new(), list[str]()
        variables.run(enter, context)
        variables.run(_refused.set, refused)
        start = self._on_loop if found.is_async else _in_thread
        ended, stop = variables.run(
            start, found._replace(kind=CheckedCall), task.payload or b"", context
        )
        try:
            _await(ended, host)
        except BaseException:  # also Ctrl-C
            self._has_given_up = last_words.has_stuck_threads = True
            context.cancel(STOPPING_REASON)
            stop()
            raise
        if refused:
            raise Unchecked(f"It sends the command {refused[0]} outside a step.")
        return ended.result()

    def _on_loop(self, found: Runnable, payload: bytes, context: TaskContext) -> _Started:
        running = found.run_async(payload, context.headers, lambda: context.stop_reason)
        ended = asyncio.run_coroutine_threadsafe(running, self._shared.loop())

        def stop() -> None:
            ended.cancel()
            self._shared = SharedLoop()  # the code may block its loop

        return ended, stop


# How a run has ended, and what stops it.
_Started = tuple[Future[Ended], Callable[[], None]]


def _in_thread(found: Runnable, payload: bytes, context: TaskContext) -> _Started:
    ended: Future[Ended] = Future()
    interruption: Future[ThreadInterruption] = Future()

    def work() -> None:
        with suppress(RunStopped):  # it may come after the function has ended
            interruption.set_result(ThreadInterruption())
            ended.set_result(found.run(payload, context.headers, None))

    threading.Thread(None, copy_context().run, "taskq-check", (work,), daemon=True).start()
    return ended, lambda: interruption.result().stop(STOPPING_REASON)


def _await(ended: Future[Ended], host: Replay) -> None:
    progress, moved = 0, time.monotonic()
    while not wait([ended], _LOOK_SECS).done:
        if host.progress != progress:
            progress, moved = host.progress, time.monotonic()
        elif time.monotonic() - moved > STALL_SECS:
            raise Stalled(f"Its code waits outside a step for more than {STALL_SECS:g} s.")
