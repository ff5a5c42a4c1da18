"""`AsyncClient`: every request of the protocol as a method. `Client` wraps these methods."""

from __future__ import annotations

import asyncio
import math
import re
import ssl
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from datetime import datetime
from typing import Any, Self
from uuid import UUID

from taskq.client.blocking_methods import PAGE_COUNT
from taskq.client.calls.batch import batch_answers, submit_all
from taskq.client.calls.moment import Duration, duration_ms, field_ms, seconds_of, wall_ms
from taskq.client.current_run import (
    current_run,
    pause_for_room,
    refuse_in_workflow,
    room_seconds,
)
from taskq.client.features.blocks import AsyncBlocks
from taskq.client.features.lanes import AsyncLanes
from taskq.client.features.limits import AsyncLimits
from taskq.client.features.maps import AsyncMaps
from taskq.client.features.run_wait import RunWait
from taskq.client.features.schedules import AsyncSchedules
from taskq.client.features.steps import AsyncSteps
from taskq.client.features.submitter import Submitter
from taskq.client.features.terms import with_upgrade_hint
from taskq.client.handle import AsyncTaskHandle
from taskq.client.identifier import TaskIdLike, task_id_bytes
from taskq.client.keywords import takes
from taskq.client.network.channel import Channel
from taskq.client.network.tls import FilePath, given_tls
from taskq.client.operations.actions import AsyncActions, purge_queue, stop_worker
from taskq.client.operations.search import count, search
from taskq.client.operations.steps import awaited, next_page, streamed_async
from taskq.client.operations.task_names import task_names
from taskq.client.read_ahead import ReadAhead
from taskq.client.submission import (
    SubmitArguments,
    TaskSpec,
    as_command,
    as_request,
    as_spec,
    make_command,
    task_in,
)
from taskq.client.views import (
    CancelStatus,
    QueueStatus,
    TaskStatus,
    WorkerStatus,
    outcome_of,
    queue_status,
    state_filter,
    task_details,
    task_status,
    worker_status,
)
from taskq.client.waiting import Failures, WaitReason, added_up, wait_reason
from taskq.client.worker_session import AsyncWorkerSession
from taskq.commands import (
    CancelRequested,
    CancelTask,
    DeleteDead,
    DeleteQueue,
    DescribeTask,
    ExplainQueues,
    ExplainTasks,
    FindTasks,
    GetStats,
    ListDead,
    ListFailures,
    ListQueues,
    ListTasks,
    ListWorkers,
    PauseQueue,
    Ping,
    PutQueue,
    QueryStatus,
    RedriveDead,
    ResumeQueue,
    plainest,
)
from taskq.errors import (
    ConnectionFailed,
    ErrorCode,
    InvalidRequest,
    NotFound,
    TaskqError,
)
from taskq.limits import BATCH_COUNT_MAX, EXPLAIN_COUNT_MAX, KIB
from taskq.messages.flow import Enqueue, NewTask, Submit
from taskq.primitives.tracebacks import hides_variables
from taskq.results import FINAL_STATES, FailureGroup, Stats, TaskState
from taskq.telemetry.points import sending

TIMEOUT_SECONDS = 30.0
# How long one question for a result waits at the node, unless there are many. Then it is renewed.
RESULT_WAIT_SECONDS = 20.0
# How often a wait inside a task's run looks whether it can ever end.
STUCK_LOOK_SECONDS = 1.0
# Bytes of a payload that a task's status shows.
PAYLOAD_SIZE_MAX = 4 * KIB
# Failures that are looked at unless the caller says otherwise: some seconds.
FAILURE_COUNT = 100_000


class AsyncClient:
    """Talks to a cluster from asyncio code. A client belongs to one event loop at a time.

    Arguments and errors are those of `Client`.
    """

    @hides_variables
    def __init__(
        self,
        url: str | None = None,
        *,
        timeout: Duration = TIMEOUT_SECONDS,
        name: str | None = None,
        ca_file: FilePath | None = None,
        cert_file: FilePath | None = None,
        key_file: FilePath | None = None,
        ssl_context: ssl.SSLContext | None = None,
    ) -> None:
        tls = given_tls(ssl_context, ca_file, cert_file, key_file)
        self.channel = Channel(url, seconds_of(timeout, "timeout"), name, tls)
        self._submitter = Submitter()
        self._read_ahead = ReadAhead()  # for the blocking face

    def __repr__(self) -> str:
        return f"<AsyncClient {self.channel}>"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Ends open calls and the connection. A second close does nothing."""
        await self.channel.close()

    @property
    def schedules(self) -> AsyncSchedules:
        """The schedules of the cluster: tasks that it submits periodically."""
        return AsyncSchedules(self)

    @property
    def maps(self) -> AsyncMaps:
        """The small replicated maps of the cluster."""
        return AsyncMaps(self)

    @property
    def limits(self) -> AsyncLimits:
        """Rates and concurrency that hold over all workers."""
        return AsyncLimits(self)

    @property
    def lanes(self) -> AsyncLanes:
        """The tenants of the queues, and their weights."""
        return AsyncLanes(self)

    @property
    def blocks(self) -> AsyncBlocks:
        """Kinds of task that do not start."""
        return AsyncBlocks(self)

    @property
    def steps(self) -> AsyncSteps:
        """The steps and signals of workflows."""
        return AsyncSteps(self)

    @property
    def actions(self) -> AsyncActions:
        """Cancels, redrives, deletes or runs many tasks, by their ids or by a filter."""
        return AsyncActions(self)

    # --- sending -----------------------------------------------------------------------------

    async def call(self, command: Any, timeout: Duration | None = None) -> Any:
        """Sends any command of the registry and returns its reply. The other methods use it."""
        return await self.send(command, timeout)

    def send(
        self, command: Any, timeout: Duration | None = None, **how: Any
    ) -> asyncio.Future[Any]:
        """Like `call`, but returns the future at once, so that many requests can be under way.

        `how`: see `Channel.send`.
        """
        seconds = None if timeout is None else seconds_of(timeout, "timeout")
        return self.channel.send(command, seconds, **how)

    # --- submitting --------------------------------------------------------------------------

    @takes(SubmitArguments)
    async def submit(
        self,
        queue: str,
        payload: bytes = b"",
        *,
        name: str = "",
        timeout: Duration | None = None,
        retry_full: bool = False,
        **options: Any,
    ) -> AsyncTaskHandle:
        return await self._submit(make_command(queue, payload, name, options), timeout, retry_full)

    async def submit_spec(
        self,
        task: TaskSpec | Mapping[str, Any],
        *,
        timeout: Duration | None = None,
        retry_full: bool = False,
    ) -> AsyncTaskHandle:
        """Submits a task that a `TaskSpec` describes; see `submit`."""
        return await self._submit(as_spec(task).command(), timeout, retry_full)

    async def _submit(
        self, command: Submit, timeout: Duration | None, retry_full: bool
    ) -> AsyncTaskHandle:
        refuse_in_workflow("Client.submit")
        with sending([command], self.channel.name) as sent:
            alone = as_request(sent.commands[0])
            try:
                reply = await self._send_submits(alone, timeout, retry_full=retry_full)
            except InvalidRequest as error:
                raise with_upgrade_hint(error) from None
        return AsyncTaskHandle(self, *task_in(reply))

    def _send_submits(
        self, command: Any, timeout: Duration | None, **how: Any
    ) -> asyncio.Future[Any]:
        seconds = self.channel.timeout if timeout is None else seconds_of(timeout, "timeout")
        return self._submitter.send(self.send, command, seconds, **how)

    async def submit_atomic(
        self,
        tasks: Iterable[TaskSpec | Mapping[str, Any]],
        *,
        timeout: Duration | None = None,
        retry_full: bool = False,
    ) -> list[AsyncTaskHandle]:
        """Submits all of up to 1,000 tasks, or none: then it raises as `submit` does."""
        refuse_in_workflow("Client.submit_atomic")
        specs = [as_spec(task) for task in tasks]
        if len(specs) > BATCH_COUNT_MAX:
            raise ValueError(f"tasks: must be at most {BATCH_COUNT_MAX}, not {len(specs)}")
        commands = [NewTask(*spec.command()) for spec in specs]
        if not commands:
            return []
        with sending(commands, self.channel.name) as sent:
            batch = Enqueue(sent.commands, atomic=True)
            answers = batch_answers(
                batch,
                await self._send_submits(batch, timeout, retry_full=retry_full),
            )
        return [AsyncTaskHandle(self, *answer) for answer in answers]

    async def submit_many(
        self,
        tasks: Iterable[TaskSpec | Mapping[str, Any]],
        *,
        timeout: Duration | None = None,
        retry_full: bool = False,
    ) -> list[AsyncTaskHandle | TaskqError]:
        """Submits many tasks in few requests. Returns, for each task in order, its handle or the
        error that kept it out.

        `timeout` is for all tasks together. With `retry_full`, tasks that found no room are sent
        again within it.
        """
        seconds = self.channel.timeout if timeout is None else seconds_of(timeout, "timeout")
        refuse_in_workflow("Client.submit_many")
        commands = [as_command(task) for task in tasks]
        with sending(commands, self.channel.name) as sent:
            answers = sent(
                await submit_all(
                    sent.commands,
                    self._send_submits,
                    seconds,
                    room_seconds=room_seconds(seconds, retry_full),
                    sleep=pause_for_room,
                )
            )
        return [
            AsyncTaskHandle(self, *answer)
            if isinstance(answer, tuple)
            else with_upgrade_hint(answer)
            for answer in answers
        ]

    def task(self, task_id: TaskIdLike) -> AsyncTaskHandle:
        """The handle of a task that was submitted before, perhaps by another program. Sends no
        request."""
        return AsyncTaskHandle(self, task_id_bytes(task_id))

    # --- one task ----------------------------------------------------------------------------

    async def status(
        self, task_id: TaskIdLike, *, args: bool = True, timeout: Duration | None = None
    ) -> TaskStatus:
        """The state and history of a task, without its result. `args=False` leaves out its
        arguments. Raises NotFound."""
        task = task_id_bytes(task_id)
        size_max = PAYLOAD_SIZE_MAX if args else 0
        try:
            return task_details(await self.send(DescribeTask(task, size_max), timeout))
        except InvalidRequest as error:
            if error.code != ErrorCode.UNKNOWN_MESSAGE:
                raise
        # A node of an older version answered. It does not know why the task waits.
        return task_status(await self.send(QueryStatus(task, 0, False), timeout))

    async def statuses(
        self, task_ids: Iterable[TaskIdLike], *, args: bool = True, timeout: Duration | None = None
    ) -> list[TaskStatus | None]:
        """The `status` of each task in order, or None if it does not exist. `timeout` is for each
        hundred tasks."""

        async def of_one(task_id: bytes) -> TaskStatus | None:
            try:
                return await self.status(task_id, args=args, timeout=timeout)
            except NotFound:
                return None

        ids = [task_id_bytes(task_id) for task_id in task_ids]
        found: list[TaskStatus | None] = []
        for start in range(0, len(ids), EXPLAIN_COUNT_MAX):
            found += await asyncio.gather(*map(of_one, ids[start : start + EXPLAIN_COUNT_MAX]))
        return found

    async def explain(
        self, task_ids: Iterable[TaskIdLike], *, timeout: Duration | None = None
    ) -> list[WaitReason | None]:
        """Why tasks wait: an answer for each, in order, or None if the task has ended or does not
        exist. `timeout` is for each hundred tasks."""
        ids = [task_id_bytes(task_id) for task_id in task_ids]
        return await self._explain(ExplainTasks, ids, timeout)

    async def explain_queues(
        self, names: Iterable[str], *, timeout: Duration | None = None
    ) -> list[WaitReason | None]:
        """Why the next task of each queue waits: an answer for each queue, or None if no task
        waits. `since` of an answer is when that task was submitted. `timeout` is for each hundred
        queues."""
        return await self._explain(ExplainQueues, list(names), timeout)

    async def _explain(
        self,
        kind: type[ExplainTasks | ExplainQueues],
        asked: list[Any],
        timeout: Duration | None,
    ) -> list[WaitReason | None]:
        reasons: list[WaitReason | None] = []
        for start in range(0, len(asked), EXPLAIN_COUNT_MAX):
            some = kind(asked[start : start + EXPLAIN_COUNT_MAX])
            reply = await self.send(some, timeout)
            reasons += [wait_reason(cause, reply.wall_ms) for cause in reply.causes]
        return reasons

    async def result(self, task_id: TaskIdLike, *, timeout: Duration | None = None) -> bytes | None:
        """Waits until a task has ended, and returns its result.

        Without `timeout` it waits as long as the task takes. `timeout=0` asks once; that request
        has the deadline of any other call. Raises TaskFailed with the error text of the worker,
        TaskCancelled, TaskExpired, TimeoutError, or NotFound. Inside a task it raises NoRetry if
        the wait can never end.
        """
        return await self._result(task_id_bytes(task_id), timeout, 0.0)

    async def _result(self, task: bytes, timeout: Duration | None, spent: float) -> bytes | None:
        """The caller has waited for `spent` seconds already."""
        run = current_run.get(None)
        if run is None or timeout == 0:
            return await self._wait_for_end(task, timeout, spent, None)
        with RunWait(self, run, task) as wait:
            return await self._wait_for_end(task, timeout, spent, wait)

    async def _wait_for_end(
        self, task: bytes, timeout: Duration | None, spent: float, run: RunWait | None
    ) -> bytes | None:
        loop = asyncio.get_running_loop()
        if timeout is not None:
            timeout = seconds_of(timeout, "timeout")
        deadline = math.inf if timeout is None else loop.time() + timeout - spent
        may_wait = not self.channel.is_full  # a result that is stored needs no place to wait
        while True:
            rest = max(0.0, deadline - loop.time())
            least = RESULT_WAIT_SECONDS if run is None else STUCK_LOOK_SECONDS
            wait = min(rest, self.channel.wait_seconds(least, task)) if may_wait else 0.0
            may_wait = True
            seconds = wait + self.channel.timeout
            if timeout != 0:
                seconds = min(rest, seconds)
            try:
                view = await self.send(QueryStatus(task, int(wait * 1000)), seconds)
            except ConnectionFailed:
                if seconds == rest and self.channel.connected:
                    raise _still_running(task, timeout) from None
                raise
            if view.state in FINAL_STATES:
                if run is not None:
                    run.has_ended = True
                return outcome_of(view)
            if loop.time() >= deadline:
                raise _still_running(task, timeout)
            if run is not None:
                await run.look(view.state, min(deadline - loop.time(), self.channel.timeout))

    async def cancel(
        self, task_id: TaskIdLike, *, force: bool = False, timeout: Duration | None = None
    ) -> CancelStatus:
        """Cancels a waiting task at once. Asks a running task to stop; with `force` its run no
        longer counts, and the task is cancelled at once. A workflow that has begun is asked to stop
        in every state; `force` ends it and its children without running code. Raises NotFound."""
        reply = await self.send(CancelTask(task_id_bytes(task_id), force), timeout)
        return CancelStatus(TaskState(reply.state), reply.requested)

    # --- lists and counts --------------------------------------------------------------------

    search = streamed_async(search)
    count = awaited(count)
    task_names = awaited(task_names)

    async def tasks(
        self,
        *,
        queue: str | None = None,
        state: TaskState | str | None = None,
        name: str | None = None,
        limit: int | None = None,
        newest: bool = False,
    ) -> AsyncIterator[TaskStatus]:
        """Tasks in the order of their ids, at most `limit`; with `newest` the greatest id first.
        `queue`, `state` and `name` leave out all other tasks. `state="suspended"` selects the
        workflows that wait; their state is SCHEDULED.

        The ids that taskq makes are UUIDv7, which begin with the time on the submitter's clock. So
        their order is that of the submits. A `task_id` of another kind is sorted by its value,
        whenever it was submitted: nearly every uuid4 is greater than all UUIDv7."""
        number = None if state is None else state_filter(state)
        wanted = ListTasks(queue, number, name=name, newest=newest)
        async for page in self.pages(wanted, limit):
            for view in page:
                yield task_status(view)

    async def find(self, prefix: str, *, timeout: Duration | None = None) -> UUID:
        """The task whose id begins with `prefix`: at least 4 hex digits, hyphens or not. Raises
        NotFound if there is none, ValueError if there are several or it is no such text."""
        digits = prefix.strip().replace("-", "").lower()
        if re.fullmatch("[0-9a-f]{4,32}", digits) is None:
            raise ValueError(f"{prefix!r} is not a valid id prefix: it must be 4 to 32 hex digits")
        first, last = (bytes.fromhex(digits.ljust(32, rest)) for rest in "0f")
        found = await self.send(FindTasks(first, last), timeout)
        if len(found.task_ids) == 1 and not found.more:
            return UUID(bytes=found.task_ids[0])
        if not found.task_ids and not found.more:
            text = f"there is no task whose id begins with {prefix}"
            raise NotFound(ErrorCode.NOT_FOUND.value, text)
        known = ", ".join(str(UUID(bytes=task_id)) for task_id in found.task_ids[:3])
        raise ValueError(f"several ids begin with {prefix}: use a longer prefix ({known}, ...)")

    async def dead(
        self, *, queue: str | None = None, limit: int | None = None
    ) -> AsyncIterator[TaskStatus]:
        """Dead tasks. The task that died first comes first."""
        async for page in self.pages(ListDead(queue), limit):
            for view in page:
                yield task_status(view)

    async def failures(
        self,
        *,
        queue: str | None = None,
        since: datetime | None = None,
        limit: int = FAILURE_COUNT,
    ) -> Failures:
        """What failed, in groups of tasks that failed alike: dead tasks, and those that will be
        tried again. Looks at about `limit` of them, the latest."""
        since_wall_ms = 0 if since is None else wall_ms(since, "since")
        command = ListFailures(queue, since_wall_ms)
        groups: list[FailureGroup] = []
        seen = 0
        while True:
            page = await self.send(command)
            groups += page.groups
            seen += page.seen
            if page.after is None or seen >= limit:
                return Failures(added_up(groups), page.after is None, seen)
            command = command._replace(after=page.after)

    async def queues(self) -> list[QueueStatus]:
        """All queues, by name."""
        return [queue_status(v) async for page in self.pages(ListQueues()) for v in page]

    async def workers(self) -> list[WorkerStatus]:
        """All workers, by id."""
        return [worker_status(v) async for page in self.pages(ListWorkers()) for v in page]

    async def pages(self, command: Any, limit: int | None = None) -> AsyncIterator[list[Any]]:
        """The pages of a listing command as the node sends them, at most `limit` records."""
        rest = math.inf if limit is None else limit
        while rest > 0:
            page = await self.send(command._replace(limit=int(min(rest, PAGE_COUNT))))
            records, after = page
            yield records[: int(min(rest, len(records)))]
            rest -= len(records)
            if after is None:
                return
            command = next_page(command, after)

    async def stats(self, *, timeout: Duration | None = None) -> Stats:
        """Counts over the whole cluster."""
        reply: Stats = await self.send(GetStats(), timeout)
        return reply

    async def ping(self, *, timeout: Duration | None = None) -> float:
        """Asks a node for an answer, and returns how many seconds it took."""
        started = time.perf_counter()
        await self.send(Ping(), timeout)
        return time.perf_counter() - started

    # --- queues and dead letters -------------------------------------------------------------

    async def create_queue(
        self,
        name: str,
        *,
        ageing: Duration = 0.0,
        lease: Duration | None = None,
        max_waiting: int | None = None,
        lane_max_waiting: int | None = None,
        timeout: Duration | None = None,
    ) -> None:
        """Creates a queue, or changes its caps.

        `ageing`: an older task comes before a newer one of higher priority if it is older by this
        much for each step of priority between them; 0 switches that off. `lease`: the lease of the
        queue's tasks; without it the broker's. Raises RequestRefused (`ALREADY_EXISTS`) if the
        queue exists with another ageing or lease.

        `max_waiting`: the most tasks that may wait in the queue; `lane_max_waiting`: in each of its
        lanes. A further submit raises QueueFull. 0 removes a cap, and None leaves it as it is.
        """
        times = duration_ms(ageing, "ageing"), field_ms(lease, "lease", PutQueue)
        await self.send(plainest(PutQueue(name, *times, max_waiting, lane_max_waiting)), timeout)

    async def pause_queue(self, name: str, *, timeout: Duration | None = None) -> None:
        """Pauses a queue: workers get none of its tasks. Running tasks continue."""
        await self.send(PauseQueue(name), timeout)

    async def resume_queue(self, name: str, *, timeout: Duration | None = None) -> None:
        """Resumes a paused queue: workers get its tasks again."""
        await self.send(ResumeQueue(name), timeout)

    purge_queue = awaited(purge_queue)

    async def delete_queue(self, name: str, *, timeout: Duration | None = None) -> None:
        """Deletes an empty queue. A later submit creates it again.

        Raises RequestRefused (`WRONG_STATE`) if tasks wait or run in the queue or dead tasks are
        left, and NotFound if there is no such queue.
        """
        await self.send(DeleteQueue(name), timeout)

    async def redrive(
        self, task_ids: Iterable[TaskIdLike], *, timeout: Duration | None = None
    ) -> list[TaskqError | None]:
        """Makes dead tasks ready again. Returns, for each task, None or the error."""
        return await self._for_each_dead(RedriveDead, task_ids, timeout)

    async def delete_dead(
        self, task_ids: Iterable[TaskIdLike], *, timeout: Duration | None = None
    ) -> list[TaskqError | None]:
        """Deletes dead tasks. Returns, for each task, None or the error."""
        return await self._for_each_dead(DeleteDead, task_ids, timeout)

    async def _for_each_dead(
        self,
        kind: type[RedriveDead | DeleteDead],
        task_ids: Iterable[TaskIdLike],
        timeout: Duration | None,
    ) -> list[TaskqError | None]:
        ids = [task_id_bytes(task_id) for task_id in task_ids]
        answers: list[TaskqError | None] = []
        for start in range(0, len(ids), BATCH_COUNT_MAX):
            batch = kind(ids[start : start + BATCH_COUNT_MAX])
            replies = batch_answers(batch, await self.send(batch, timeout))
            answers += [reply if isinstance(reply, TaskqError) else None for reply in replies]
        return answers

    # --- workers -----------------------------------------------------------------------------

    stop_worker = awaited(stop_worker)

    def worker(
        self,
        *,
        name: str = "",
        concurrency: int = 1,
        heartbeat_interval: Duration = 15.0,
        on_cancel: Callable[[CancelRequested], None] | None = None,
    ) -> AsyncWorkerSession:
        """A worker session with a new random worker id, for programs that claim tasks by
        themselves. Sends no request."""
        session = AsyncWorkerSession(
            self,
            name=name,
            concurrency=concurrency,
            heartbeat_interval=heartbeat_interval,
            on_cancel=on_cancel,
        )
        self.channel.listeners.add(session)
        return session


def _still_running(task: bytes, timeout: Duration | None) -> TimeoutError:
    return TimeoutError(f"task {UUID(bytes=task)} has not ended within {timeout} s")
