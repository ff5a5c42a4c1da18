"""Runs the tasks of an app for `Broker.run`: one at a time, in the thread of the test.

While a run waits for another task, that task runs in a thread of its own.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any

from taskq.client.blocking import Client, WorkerSession
from taskq.client.leases.held import Holding, LeasePhase
from taskq.client.leases.holder import Report
from taskq.client.runtime.loop_thread import loop_thread
from taskq.commands import ExtendLease
from taskq.errors import TaskqError
from taskq.functions.context import Extend, TaskContext, enter
from taskq.functions.function import Ended
from taskq.functions.hooks.django import sparing_open_connections
from taskq.limits import CLAIM_QUEUE_COUNT_MAX
from taskq.messages.needed import AWAITED_COUNT_MAX, FindNeededTask
from taskq.messages.steps import Wait
from taskq.results import ClaimedTask, TaskState
from taskq.testing.extra_slot import ExtraSlot
from taskq.worker.executors.batch_call import as_one, outcomes_of
from taskq.worker.executors.blocked_runs import EXTRA_SLOTS_MAX, on_shared_loop
from taskq.worker.executors.executor import TaskRun
from taskq.worker.executors.shared_loop import SharedLoop
from taskq.worker.executors.workload import Runnable, Workload
from taskq.worker.logs.replays import filter_replays
from taskq.worker.outcomes import answered, report_of, unknown_release, warn_of_unread
from taskq.worker.output.sender import OutputSender
from taskq.workflows.runs.host import Done, Host

if TYPE_CHECKING:
    from taskq.app.application import App


class Runner:
    """A worker for one app. Its process hooks run when it is made and closed. `now` and `advance`
    read and move the broker's time."""

    def __init__(
        self, app: App, client: Client, now: Callable[[], datetime], advance: Callable[[int], None]
    ) -> None:
        self._client = client
        self._advance = advance
        self._shared = SharedLoop()
        # By token, the id of the task that runs now.
        self._running: dict[int, bytes] = {}
        # Waits for several children or a pause. Time stands still, so they are sent last.
        self._merged: list[tuple[ClaimedTask, Wait]] = []
        self._output = OutputSender(loop_thread().loop, self._client.core.send, self._running.get)
        self._host = Host(self._send, now=now, outlet=self._output)
        self._workload = Workload(app, repr(app))
        self._workload.start(self._shared.loop)

    def close(self) -> None:
        """Ends what the app's tasks have left in the background."""
        self._workload.stop()
        self._shared.close()

    def run(self, *, replay: bool) -> int:
        """See `Broker.run`."""
        self._workload.reload()
        filter_replays()
        self._host.replays = replay
        session = self._client.worker(name="Broker.run")
        session.register()
        count, queues = 0, self._workload.queues[:CLAIM_QUEUE_COUNT_MAX]
        try:
            while True:
                if not (tasks := session.claim(queues)):
                    self._advance(0)
                    queues = self._queues_with_work()
                    if not (tasks := session.claim(queues)):
                        if not self._merged:
                            return count
                        self._wake_merged()
                        continue
                count += self._run(session, tasks[0], 0)
        finally:
            session.deregister()

    def _wake_merged(self) -> None:
        """Nothing else is ready, so no further child will end. Each of these runs once more."""
        self._host.merges_wakes = False
        while self._merged:
            task, wait = self._merged.pop(0)
            self._report(task, wait._replace(ended=1))

    def _queues_with_work(self) -> list[str]:
        """`options(queue=...)` may put a task into a queue that the app does not name."""
        ready = self._client.tasks(state=TaskState.READY)
        own, find = self._workload.queues, self._workload.find
        others = [task.queue for task in ready if find(task.name)]
        return list(dict.fromkeys(others + own))[:CLAIM_QUEUE_COUNT_MAX]

    def _run_needed(self, session: WorkerSession, depth: int, awaited: list[bytes]) -> int | None:
        """Runs one task that the awaited ones depend on. Returns how many runs that were, or None
        if there is nothing to do."""
        queues = self._workload.queues[:CLAIM_QUEUE_COUNT_MAX]
        needed = self._find_needed(awaited, queues)
        if needed is None:
            self._advance(0)
            queues = self._queues_with_work()
            needed = self._find_needed(awaited, queues)
        if needed is not None:
            tasks = loop_thread().run(session.core.claim_by_id(queues, needed))
            return self._run(session, tasks[0], depth) if tasks else None
        if not self._merged:
            return None
        self._wake_merged()
        return 0

    def _find_needed(self, awaited: list[bytes], queues: list[str]) -> bytes | None:
        for start in range(0, len(awaited), AWAITED_COUNT_MAX):
            question = FindNeededTask(awaited[start : start + AWAITED_COUNT_MAX], queues)
            task_id: bytes | None = self._client.call(question).task_id
            if task_id is not None:
                return task_id
        return None

    def _run(self, session: WorkerSession, claimed: ClaimedTask, depth: int) -> int:
        """Runs a task, and the tasks that it waits for. Returns how many runs that were.

        `depth` is the number of extra slots in use, including that of this task.
        """
        task = self._workload.accept(claimed)
        if task is None:
            known = self._workload.names, self._workload.encryption
            self._report(claimed, unknown_release(claimed, *known))
            return 0
        found = self._workload.find(task.name)
        assert found is not None, "an accepted task has a function"
        run_needed = partial(self._run_needed, session, depth + 1)
        extra_slot = ExtraSlot(run_needed if depth < EXTRA_SLOTS_MAX else None)
        try:
            ended = self._run_function(found, task, extra_slot)
        finally:
            extra_slot.close()
        self._report_end(found, task, ended)
        return 1 + extra_slot.join()

    def _run_function(self, found: Runnable, task: ClaimedTask, extra_slot: ExtraSlot) -> Ended:
        run = TaskRun(as_one([task]) if found.rules.batch else task, 0.0, None)
        waits = on_shared_loop(extra_slot.changed) if found.is_async else extra_slot.changed
        queues = [task.queue, *self._workload.queues]
        context = extra_slot.context = run.context(self._extend(task), waits, self._host, queues)
        # Only the tasks that it waits for can run before it has ended.
        context.set_stuck(True, context.served_queues)
        self._running[task.token] = task.task_id
        try:
            return self._workload.clean.run(self._call, found, context, run.task.payload)
        finally:
            loop_thread().run(self._end(task.token))

    def _report_end(self, found: Runnable, task: ClaimedTask, ended: Ended) -> None:
        if ended.error.startswith(KeyboardInterrupt.__name__):
            raise KeyboardInterrupt
        (ended,) = outcomes_of(ended, 1) if found.rules.batch else [ended]
        report = report_of(task, ended, 0.0)
        if (
            isinstance(report, Wait)
            and report.ended
            and report.pause_ms
            and self._host.merges_wakes
        ):
            self._merged.append((task, report))
        else:
            self._report(task, report)
            self._host.merges_wakes |= not isinstance(report, Wait)

    async def _end(self, token: int) -> None:
        stored = self._output.end(token)
        del self._running[token]
        if stored is not None:
            await stored

    async def _flush(self, token: int) -> None:
        stored = asyncio.Event()
        self._output.flush(token, stored.set)
        await stored.wait()

    def _call(self, found: Runnable, context: TaskContext, payload: bytes) -> Ended:
        enter(context)
        if not found.is_async:
            with sparing_open_connections():
                return found.run(payload, context.headers, None)
        running = found.run_async(payload, context.headers, lambda: context.stop_reason)
        return asyncio.run_coroutine_threadsafe(running, self._shared.loop()).result()

    def _report(self, task: ClaimedTask, report: Report | None) -> None:
        while report is not None:
            reply = self._ask(report)
            warn_of_unread(task.task_id, getattr(reply, "unread_signals", 0))
            answer = reply if isinstance(reply, TaskqError) else TaskState(reply.state)
            report = answered(Counter(), Holding(task, LeasePhase.SENDING, None), report, answer)

    def _extend(self, task: ClaimedTask) -> Extend:
        def extend(token: int, lease_ms: int | None) -> Future[int]:
            future: Future[int] = Future()
            future.set_result(
                self._client.call(ExtendLease(task.task_id, token, lease_ms)).lease_ms
            )
            return future

        return extend

    def _send(self, command: Any, done: Done) -> None:
        if self._output.may_have(command.token):
            loop_thread().run(self._flush(command.token))
        done(self._ask(command))

    def _ask(self, command: Any) -> Any:
        try:
            return self._client.call(command)
        except TaskqError as error:
            return error
