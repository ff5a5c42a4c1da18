"""Implements `Broker.run`, which runs an app's tasks one at a time in the test's thread.

If a task blocks on the result of another task, that other task runs in a background thread, called
an extra slot.

A workflow is a task that waits for its child tasks without blocking. It ends its run with a `Wait`
command, and the broker later runs the workflow again from the start.

To need fewer runs, a workflow may send a "merged" wait, such as "resume me when five children have
ended, or after a pause". The broker's clock stands still, so that pause would never end. The runner
therefore defers a merged wait until no other task is ready. It then changes the wait to "resume me
when one child has ended", and sends it.
"""

import asyncio
import sys
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any

from taskq.client.blocking import Client, WorkerSession
from taskq.client.by_name import completed_request
from taskq.client.core import finish, thread_core
from taskq.client.leases.held import Holding, LeasePhase
from taskq.client.leases.holder import Report
from taskq.client.runtime.eager import paused
from taskq.client.runtime.loop_thread import loop_thread
from taskq.commands import ExtendLease, TaskResult
from taskq.errors import TaskqError
from taskq.functions.context import Extend, state_of
from taskq.functions.function import Ended
from taskq.functions.hooks.django import sparing_open_connections
from taskq.limits import CLAIM_QUEUE_COUNT_MAX
from taskq.messages.flow import RetryAfter
from taskq.messages.needed import AWAITED_COUNT_MAX, FindNeededTask
from taskq.messages.steps import Wait
from taskq.results import ClaimedTask, TaskState
from taskq.testing.extra_slot import ExtraSlot
from taskq.testing.task_call import MakeCall, TaskCall
from taskq.worker.executors.blocked_runs import EXTRA_SLOTS_MAX, on_shared_loop
from taskq.worker.executors.calls.batch_call import as_one, outcomes_of
from taskq.worker.executors.calls.workload import Runnable, Workload
from taskq.worker.executors.executor import TaskRun
from taskq.worker.executors.runtime.shared_loop import SharedLoop
from taskq.worker.logs.replays import filter_replays
from taskq.worker.outcomes import (
    answered,
    refusal_to_start,
    report_of,
    unknown_release,
    warn_of_unread,
)
from taskq.worker.output.sender import OutputSender
from taskq.workflows.runs.host import Done, Host

if TYPE_CHECKING:
    from taskq.app.application import App


class Runner:
    """A minimal worker for one app. `now` and `advance` read and move the broker's clock.

    Creating it runs the app's `on_process_start` hooks.
    """

    def __init__(
        self, app: App, client: Client, now: Callable[[], datetime], advance: Callable[[int], None]
    ) -> None:
        self._client = client
        self._advance = advance
        self._shared = SharedLoop()
        # The ids of the running tasks, by lease token.
        self._running: dict[int, bytes] = {}
        # The deferred `Wait` commands, each with its workflow.
        self._deferred_waits: list[tuple[ClaimedTask, Wait]] = []
        self._output = OutputSender(loop_thread().loop, self._client.core.send, self._running.get)
        self._host = Host(self._send, now=now, outlet=self._output)
        self._host.has_other_workers = False
        self._workload = Workload(app, repr(app))
        with sparing_open_connections():
            self._workload.start(self._shared.loop)
        self._has_async_start_hooks = self._shared.thread is not None

    def close(self) -> None:
        """Runs the app's stop hooks, and ends any background work that its tasks have left."""
        self._workload.stop()
        self._shared.close()

    def run(self, *, replay: bool) -> int:
        """Runs tasks until none is ready, and returns the number of runs. See `Broker.run`."""
        self._workload.reload()
        filter_replays()
        self._host.replays = replay
        session = self._client.worker(name="Broker.run")
        session.register()
        count = 0
        queues = self._workload.queues[:CLAIM_QUEUE_COUNT_MAX]
        try:
            while True:
                tasks = session.claim(queues)
                if not tasks:
                    self._advance(0)  # This processes the timers that are already due.
                    queues = self._queues_with_work()
                    tasks = session.claim(queues)
                if tasks:
                    count += self._run(session, tasks[0], depth=0)
                elif not self.send_deferred_waits():
                    return count
        finally:
            self._host.replays = False
            session.deregister()

    def run_eagerly(
        self, session: WorkerSession, task: ClaimedTask, make_call: MakeCall, *, skips_backoff: bool
    ) -> None:
        """Runs one task for `Broker.eager`. `make_call` calls the task's function.

        With `skips_backoff`, a task that fails is ready again at once.
        """
        self._workload.reload()
        filter_replays()
        self._run(session, task, depth=0, make_call=make_call, skips_backoff=skips_backoff)

    def send_deferred_waits(self) -> int:
        """Sends the deferred waits, changed so that one ended child resumes each workflow.

        Call this when no other task is ready, so that no more children will end. Returns the number
        of waits.
        """
        count = len(self._deferred_waits)
        if not count:
            return 0
        # Forbid new merged waits. `_report_end` allows them again when the next task ends.
        self._host.merges_wakes = False
        while self._deferred_waits:
            task, wait = self._deferred_waits.pop(0)
            self._report(task, wait._replace(ended=1))
        return count

    def _queues_with_work(self) -> list[str]:
        """Returns the app's queues, and any other queues in which its tasks are ready.

        `options(queue=...)` can put a task into a queue that the app does not declare.
        """
        ready = self._client.tasks(state=TaskState.READY)
        ready_queues = [task.queue for task in ready if self._workload.find(task.name)]
        distinct = list(dict.fromkeys(ready_queues + self._workload.queues))
        return distinct[:CLAIM_QUEUE_COUNT_MAX]

    @paused()
    def _run_needed(self, session: WorkerSession, depth: int, awaited: list[bytes]) -> int | None:
        """Runs one of the `awaited` tasks, or a task that they depend on.

        Returns the number of runs, or None if there was nothing to do.
        """
        queues = self._workload.queues[:CLAIM_QUEUE_COUNT_MAX]
        needed = self._find_needed(awaited, queues)
        if needed is None:
            self._advance(0)  # This processes the timers that are already due.
            queues = self._queues_with_work()
            needed = self._find_needed(awaited, queues)
        if needed is not None:
            tasks = loop_thread().run(session.core.claim_by_id(queues, needed))
            return self._run(session, tasks[0], depth) if tasks else None
        if not self.send_deferred_waits():
            return None
        return 0  # No task has run, but the waits may have made a workflow ready.

    def _find_needed(self, awaited: list[bytes], queues: list[str]) -> bytes | None:
        """Returns the id of a ready task that the `awaited` tasks need, or None."""
        for start in range(0, len(awaited), AWAITED_COUNT_MAX):
            query = FindNeededTask(awaited[start : start + AWAITED_COUNT_MAX], queues)
            task_id: bytes | None = self._client.call(query).task_id
            if task_id is not None:
                return task_id
        return None

    def _run(
        self,
        session: WorkerSession,
        claimed: ClaimedTask,
        depth: int,
        make_call: MakeCall = TaskCall.make,
        *,
        skips_backoff: bool = False,
    ) -> int:
        """Runs a task and the tasks that it waits for. Returns the total number of runs.

        `depth` is 0 in the test's thread, 1 in an extra slot, 2 in a nested extra slot, and so on.
        `run_eagerly` describes the last two arguments.
        """
        task = self._workload.accept(claimed)
        if task is None:
            # This app cannot run the task, so give it back to the broker.
            release = unknown_release(claimed, self._workload.names, self._workload.encryption)
            self._report(claimed, release)
            return 0
        refusal = self._workload.refusal_of_marked(task)
        if refusal is None and task.at_most_once:
            refusal = refusal_to_start(task, self._workload)
        if refusal is not None:
            self._report(task, refusal)
            return 0
        runnable = self._workload.find(task.name)
        assert runnable is not None, "an accepted task has a function"
        run_needed = partial(self._run_needed, session, depth + 1)
        extra_slot = ExtraSlot(run_needed if depth < EXTRA_SLOTS_MAX else None)
        try:
            ended = self._run_function(runnable, task, extra_slot, make_call)
        finally:
            extra_slot.close()
        self._report_end(runnable, task, ended, skips_backoff=skips_backoff)
        return 1 + extra_slot.join()

    def _run_function(
        self, runnable: Runnable, task: ClaimedTask, extra_slot: ExtraSlot, make_call: MakeCall
    ) -> Ended:
        """Calls a task's function, waits until its output is stored, and returns its outcome."""
        # A batch function gets a batch that contains only this task.
        task_or_batch = as_one([task]) if runnable.rules.batch else task
        run = TaskRun(task_or_batch, arrived=0.0, deadline_wall=None)
        on_wait_change = (
            on_shared_loop(extra_slot.changed) if runnable.is_async else extra_slot.changed
        )
        queues = [task.queue, *self._workload.queues]
        context = run.context(self._extend(task), on_wait_change, self._host, queues)
        extra_slot.context = context
        # "Stuck" tells the task that its worker has no free slot. Until this task ends, only the
        # tasks that it awaits can run.
        context.set_stuck(stuck=True, queues=context.served_queues)
        self._running[task.token] = task.task_id
        call = TaskCall(
            runnable,
            context,
            run.task.payload,
            variables=self._workload.clean.new(),
            background=self._shared,
            needs_background=self._has_async_start_hooks,
        )
        try:
            ended = make_call(call)
        finally:
            loop_thread().run(self._end(task.token))
        error = state_of(context).error_in_test
        if error is not None and _is_pytest_outcome(error):
            # End the task first. Otherwise the next submit would run it again.
            failure = Ended(ok=False, error=ended.error, retry=False)
            self._report(task, report_of(task, failure, secs=0.0))
            raise error
        return ended

    def _report_end(
        self, runnable: Runnable, task: ClaimedTask, ended: Ended, *, skips_backoff: bool
    ) -> None:
        """Reports the outcome of a run to the broker, unless it is a wait that must be deferred."""
        # A Ctrl-C inside the task was caught as the task's error, but should stop the test.
        if ended.is_ctrl_c:
            raise KeyboardInterrupt
        if runnable.rules.batch:
            (ended,) = outcomes_of(ended, 1)
        report = report_of(task, ended, secs=0.0)
        if skips_backoff and _asks_for_retry(report):
            report = RetryAfter(task.task_id, task.token, ended.error, delay_ms=0)
        if not isinstance(report, Wait):
            self._report(task, report)
            # A task has ended, so allow merged waits again.
            self._host.merges_wakes = True
        elif report.ended and report.pause_ms and self._host.merges_wakes:
            # This is a merged wait: it has both a number of children (`ended`) and a pause.
            self._deferred_waits.append((task, report))
        else:
            self._report(task, report)

    async def _end(self, token: int) -> None:
        """Closes a run's output, and waits until the output is stored."""
        stored = self._output.end(token)
        del self._running[token]
        if stored is not None:
            await stored

    async def _flush(self, token: int) -> None:
        stored = asyncio.Event()
        self._output.flush(token, stored.set)
        await stored.wait()

    def _report(self, task: ClaimedTask, report: Report | None) -> None:
        """Sends an outcome to the broker, and any further report that the reply requires."""
        while report is not None:
            reply = self._ask(report)
            warn_of_unread(task.task_id, getattr(reply, "unread_signals", 0))
            answer = reply if isinstance(reply, TaskqError) else TaskState(reply.state)
            unused_statistics: Counter[str] = Counter()
            holding = Holding(task, LeasePhase.SENDING, None)
            # `answered` returns the next report to send, or None.
            report = answered(unused_statistics, holding, report, answer)

    def _extend(self, task: ClaimedTask) -> Extend:
        """Returns the callback through which a task extends its lease."""

        def extend(token: int, lease_ms: int | None) -> Future[int]:
            future: Future[int] = Future()
            future.set_result(
                self._client.call(ExtendLease(task.task_id, token, lease_ms)).lease_ms
            )
            return future

        return extend

    def _send(self, command: Any, done: Done) -> None:
        """Sends a workflow's command after its pending output, and passes the reply to `done`."""
        if self._output.may_have(command.token):
            loop_thread().run(self._flush(command.token))
        done(self._ask(command))

    def _ask(self, command: Any) -> Any:
        """Sends a command and returns the reply. An error is returned instead of raised."""
        try:
            return self._client.call(finish(completed_request(thread_core(self._client), command)))
        except TaskqError as error:
            return error


def _is_pytest_outcome(error: BaseException) -> bool:
    """Returns whether `pytest.fail`, `pytest.xfail` or `pytest.skip` has raised an exception."""
    pytest = sys.modules.get("pytest")
    return pytest is not None and isinstance(error, (pytest.fail.Exception, pytest.skip.Exception))


def _asks_for_retry(report: Report) -> bool:
    """Returns whether a report fails an attempt, and lets the task use up one of its retries."""
    if isinstance(report, TaskResult):
        return not report.ok and report.retry
    return isinstance(report, RetryAfter)
