"""Sends a worker's reports, and retries each until the cluster has answered it.

A report ends the lease on a task. Until it is answered, heartbeats continue to extend the lease.
The answer goes to the holder, which is the component that runs the tasks. Reports are sent in three
ways:

- Outcomes (`TaskResult`) are sent in batches, one batch at a time. Outcomes that arrive in the
  meantime go into the next batch, so batches grow with the load.
- Tasks that are given back unstarted are sent together, without waiting for other batches.
- All other reports are sent immediately, each in its own request.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from itertools import islice
from typing import Any

from taskq.client.calls.batch import outcome_batches
from taskq.client.leases.contact import FAILURES, Contact, is_temporary
from taskq.client.leases.held import Held, LeasePhase
from taskq.client.leases.holder import Answer, Holder, Report
from taskq.client.leases.link import Release, Unstarted, WorkerLink
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.commands import TaskResult
from taskq.errors import ErrorCode, RequestRefused, TaskqError
from taskq.limits import BATCH_COUNT_MAX
from taskq.messages.flow import PauseRun, RetryAfter
from taskq.results import TaskState
from taskq.telemetry.points import settling


class Reports:
    """The unanswered reports of one worker.

    - `changed`: is set whenever a report has been answered.
    - `spawn`: runs a coroutine in the background.
    - `name`: the worker's name, for traces.
    """

    def __init__(
        self,
        link: WorkerLink,
        holder: Holder,
        held: Held,
        contact: Contact,
        changed: asyncio.Event,
        spawn: Callable[[Coroutine[Any, Any, None]], object],
        name: str,
    ) -> None:
        # The number of unanswered barriers. A barrier is a report that must take effect before the
        # worker claims more tasks. There are two kinds: `PauseRun` pauses a rate or concurrency
        # limit, and `Unstarted` gives back a task that should start before any newer task.
        self.barrier_count = 0
        self._link = link
        self._holder = holder
        self._held = held
        self._contact = contact
        self._changed = changed
        self._spawn = spawn
        self._name = name
        self._outcomes: deque[TaskResult] = deque()
        self._unstarted: list[Unstarted] = []
        self._has_outcomes = asyncio.Event()

    def put(self, report: Report, after: asyncio.Future[None] | None = None) -> None:
        """Queues a report for sending. If `after` is set, the report waits for that future."""
        if isinstance(report, Unstarted):
            self.barrier_count += 1
            self._unstarted.append(report)
            # Each `_send_unstarted` call takes up to BATCH_COUNT_MAX reports from the list, so one
            # call is spawned for the first report of each batch.
            starts_batch = len(self._unstarted) % BATCH_COUNT_MAX == 1
            if starts_batch:
                self._spawn(self._send_unstarted())
        elif not isinstance(report, TaskResult):
            if isinstance(report, PauseRun):
                self.barrier_count += 1
            self._spawn(self._send_alone(report, after))
        elif after is None:
            self._outcomes.append(report)
            self._has_outcomes.set()
        else:
            after.add_done_callback(lambda _: self.put(report))

    async def send_outcomes(self) -> None:
        """Sends batches of outcomes until it is cancelled. Failed requests do not end the loop."""
        while True:
            if not self._outcomes:
                self._has_outcomes.clear()
                await self._has_outcomes.wait()
            # Send as many of the oldest outcomes as fit into one request.
            batch = outcome_batches(islice(self._outcomes, BATCH_COUNT_MAX))[0]
            for _ in batch:
                self._outcomes.popleft()
            await self._send_batch(batch)

    async def _send_batch(self, batch: list[TaskResult]) -> None:
        """Sends a batch. If the whole batch is refused, sends its outcomes one by one."""
        tasks = (self._held[outcome.token].task for outcome in batch)
        answers: list[Any]
        try:
            # `settling` traces the request. `trace_answers` returns its argument unchanged.
            with settling(tasks, self._name) as trace_answers:
                answers = trace_answers(await self._link.send(batch))
            self._contact.answered()
        except FAILURES as error:
            if len(batch) > 1 and _may_be_one_bad_outcome(error):
                for outcome in batch:
                    await self._send_batch([outcome])
                return
            answers = [error] * len(batch)
        await self._handle_answers(batch, answers)

    async def _send_alone(
        self, report: RetryAfter | Release, after: asyncio.Future[None] | None
    ) -> None:
        if after is not None:
            await after
        answer: Any
        try:
            if isinstance(report, RetryAfter):
                with settling([self._held[report.token].task], self._name) as trace_answers:
                    (answer,) = trace_answers([await self._link.retry_after(report)])
            else:
                states = await self._link.release([report])
                (answer,) = states or [TaskState.READY]  # A link need not return the states.
            self._contact.answered()
        except FAILURES as error:
            answer = error
        await self._handle_answers([report], [answer])
        if isinstance(report, PauseRun):
            await self._lift_barriers(1)

    async def _send_unstarted(self) -> None:
        batch = self._unstarted[:BATCH_COUNT_MAX]
        del self._unstarted[:BATCH_COUNT_MAX]
        answer: Any = TaskState.READY
        try:
            await self._link.release(batch)
            self._contact.answered()
        except FAILURES as error:
            answer = error
        await self._handle_answers(batch, [answer] * len(batch))
        await self._lift_barriers(len(batch))

    async def _lift_barriers(self, count: int) -> None:
        """Lets the worker claim again after `count` barriers have been answered."""
        # The reply to an earlier claim may have arrived together with the barrier's answer. Yield
        # once, so that the holder gets the claimed tasks while `barrier_count` is still positive.
        # The holder then sees the barrier, and can give those tasks back.
        await real_sleep_async(0)
        self.barrier_count -= count
        self._changed.set()

    async def _handle_answers(self, reports: Sequence[Report], answers: list[Answer]) -> None:
        """Passes final answers to the holder, and retries reports that failed temporarily."""
        held = self._held
        retries: list[tuple[Report, TaskqError]] = []
        for report, answer in zip(reports, answers, strict=True):
            holding = held[report.token]
            if isinstance(answer, FAILURES) and is_temporary(answer):
                holding.was_repeated = True
                retries.append((report, answer))
                continue
            replacement = self._holder.answered(holding, report, answer)
            if replacement is not None:
                self.put(replacement)
            elif holding.phase is LeasePhase.SENDING:  # Otherwise the holder has resumed the run.
                held.forget(report.token)
        self._changed.set()
        if retries:
            _, first_error = retries[0]
            await self._contact.pause(first_error)
            for report, _ in retries:
                self.put(report)


def _may_be_one_bad_outcome(error: BaseException) -> bool:
    """Returns whether a single bad outcome may have caused the refusal of a whole batch."""
    if not isinstance(error, RequestRefused) or is_temporary(error):
        return False
    return error.code != ErrorCode.UNAUTHENTICATED
