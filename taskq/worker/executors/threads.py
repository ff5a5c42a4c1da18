"""Runs plain functions in threads of the worker's own process."""

from __future__ import annotations

import asyncio
import os
import queue
import threading
import time

from taskq.functions.context import TaskContext, enter
from taskq.functions.function import Ended, failed
from taskq.functions.interruption import ThreadInterruption
from taskq.worker.executors.executor import Run, Runs
from taskq.worker.executors.line import Line
from taskq.worker.executors.pace import Pace
from taskq.worker.executors.waits import Waits
from taskq.worker.functions.workload import Workload


class Threads:
    """`concurrency` threads, started as they are needed.

    `stop` sets the flag `current_task().is_cancelled`. After `grace_secs` it raises RunStopped in
    the function. That takes effect between two steps of Python code: a call that blocks ends first.
    """

    def __init__(
        self, workload: Workload, concurrency: int, pace: Pace, waits: Waits, grace_secs: float
    ) -> None:
        self._workload = workload
        self._concurrency = concurrency
        self._pace = pace
        self._waits = waits
        self._grace_secs = grace_secs
        self._tickets: queue.SimpleQueue[bool] = queue.SimpleQueue()
        self._interruptions: dict[int, ThreadInterruption] = {}
        self._count = 0
        self._process = os.getpid()

    def start(self, runs: Runs) -> None:
        """Makes ready, on the worker's loop."""
        self._loop = asyncio.get_running_loop()
        self.line = Line(runs, self._pace, self._waits, self._stop)

    def run(self, run: Run) -> None:
        """See `Executor`."""
        self.line.put(run)
        self._tickets.put(True)
        if self._count < self._concurrency:
            self._count += 1
            # Daemons: a run that never ends does not keep the process from ending.
            threading.Thread(
                target=self._serve, name=f"taskq-task-{self._count}", daemon=True
            ).start()

    def _serve(self) -> None:
        while self._tickets.get():
            taken = self.line.take()
            if taken is None:
                continue  # it was given back
            claimed, context = taken
            interruption = self._interruptions[context.token] = ThreadInterruption()
            began = time.monotonic()
            try:
                ended = self._workload.clean.run(self._call, claimed, context, interruption)
            except BaseException as error:  # noqa: BLE001 - whatever it was: the slot must be free again
                ended = failed(error)
            if os.getpid() != self._process:
                os._exit(0)  # the function has forked; the outcome is the parent's
            del self._interruptions[context.token]
            self.line.done(context, ended, time.monotonic() - began)

    def _call(self, claimed: Run, context: TaskContext, interruption: ThreadInterruption) -> Ended:
        enter(context)
        found = self._workload.find(claimed.task.name)
        assert found is not None, "a task of an unknown name was not released"
        return found.run(claimed.task.payload, claimed.task.headers, interruption)

    def _stop(self, token: int, at_once: bool) -> None:
        self._loop.call_later(0 if at_once else self._grace_secs, self._interrupt, token)

    def _interrupt(self, token: int) -> None:
        interruption, context = self._interruptions.get(token), self.line.context(token)
        if interruption is not None and context is not None:
            interruption.stop(context.stop_reason)

    def close(self) -> None:
        """Ends the threads that have nothing to do. The others end with the process."""
        for _ in range(self._count):
            self._tickets.put(False)
