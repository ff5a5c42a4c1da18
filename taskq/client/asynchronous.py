"""`AsyncClient`: every request of the protocol as a method. `Client` wraps these methods."""

from __future__ import annotations

import asyncio
import re
import ssl
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from datetime import datetime
from functools import partial
from typing import Any, Self
from uuid import UUID

from taskq.client.calls.batch import batch_answers, submit_all
from taskq.client.calls.moment import Duration, duration_ms, field_ms, seconds_of, wall_ms
from taskq.client.core import Core, blocks, deadline_of, on_loop
from taskq.client.features import actions as verbs
from taskq.client.features.actions import AsyncActions
from taskq.client.features.flow import AsyncBlocks, AsyncLanes, AsyncLimits
from taskq.client.features.maps import AsyncMaps
from taskq.client.features.schedules import AsyncSchedules
from taskq.client.features.search import count, search, task_names
from taskq.client.features.steps import AsyncSteps
from taskq.client.handle import AsyncTaskHandle
from taskq.client.identifier import TaskIdLike, task_id_bytes
from taskq.client.network.channel import Channel
from taskq.client.network.tls import FilePath, given_tls
from taskq.client.result import wait_for_result
from taskq.client.runtime.current_run import (
    current_run,
    pause_for_room,
    refuse_in_workflow,
    room_seconds,
)
from taskq.client.submission import (
    SubmitArguments,
    TaskSpec,
    as_command,
    as_request,
    as_spec,
    make_command,
    task_in,
)
from taskq.client.submitting.keywords import takes
from taskq.client.submitting.submitter import (
    exceed_caps,
    send_submits,
    send_until_room,
    send_within_caps,
)
from taskq.client.submitting.terms import with_upgrade_hint
from taskq.client.views import (
    Failures,
    QueueStatus,
    TaskStatus,
    WaitReason,
    WorkerStatus,
    added_up,
    queue_status,
    state_filter,
    task_details,
    task_status,
    wait_reason,
    worker_status,
)
from taskq.client.worker_session import AsyncWorkerSession, CancelNotice
from taskq.commands import (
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
    ResumeQueue,
    plainest,
)
from taskq.errors import (
    ErrorCode,
    InvalidRequest,
    NotFound,
    QueueFull,
    TaskqError,
)
from taskq.limits import BATCH_COUNT_MAX, EXPLAIN_COUNT_MAX, KIB
from taskq.messages.flow import Enqueue, NewTask, Submit
from taskq.primitives.tracebacks import hides_variables
from taskq.results import FailureGroup, Stats, TaskState
from taskq.telemetry.points import sending

TIMEOUT_SECONDS = 30.0
# Bytes of a payload that a task's status shows.
PAYLOAD_SIZE_MAX = 4 * KIB
# Failures that are looked at unless the caller says otherwise: some seconds.
FAILURE_COUNT = 100_000


class AsyncClient(Core):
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
        seconds = deadline_of(self, timeout)
        with sending([command], self.channel.name) as sent:
            try:
                reply = await self._send_submit(as_request(sent.commands[0]), seconds, retry_full)
            except InvalidRequest as error:
                raise with_upgrade_hint(error) from None
        return AsyncTaskHandle(self, *task_in(reply))

    async def _send_submit(self, request: Any, seconds: float, retry_full: bool) -> Any:
        """A thread first sends it by itself, which is quicker, unless it is in a run that
        `send_until_room` has to name or to tell of a wait."""
        in_run = current_run.get(None) is not None
        if seconds and blocks(self) and not (in_run and (retry_full or type(request) is Enqueue)):
            try:
                return self.channel.request(request, seconds, retry_full=bool(retry_full))
            except QueueFull:
                if not in_run:
                    raise
        return await self._send_on_loop(request, seconds, retry_full)

    async def _send_on_loop(self, request: Any, seconds: float, retry_full: bool) -> Any:
        send = partial(send_until_room, command=request, seconds=seconds, retry_full=retry_full)
        return await on_loop(self, send, seconds or self.channel.timeout)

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
            reply = await self._send_on_loop(batch, deadline_of(self, timeout), retry_full)
            answers = batch_answers(batch, reply)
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
        again within it. `timeout=0` sends them once, as in `submit`.
        """
        seconds = deadline_of(self, timeout)
        refuse_in_workflow("Client.submit_many")
        commands = [as_command(task) for task in tasks]

        async def send_all(own: Core) -> list[Any]:
            if not seconds:
                send = partial(send_within_caps, own)
                return await submit_all(sent.commands, send, own.channel.timeout)
            deadline = time.monotonic() + seconds
            send = partial(send_submits, own)
            room = room_seconds(seconds, retry_full)
            answers = await submit_all(
                sent.commands, send, seconds, room_seconds=room, sleep=pause_for_room
            )
            return await exceed_caps(own, sent.commands, answers, deadline)

        with sending(commands, self.channel.name) as sent:
            answers = sent(await on_loop(self, send_all, seconds or self.channel.timeout))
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
            return task_details(await self.call(DescribeTask(task, size_max), timeout))
        except InvalidRequest as error:
            if error.code != ErrorCode.UNKNOWN_MESSAGE:
                raise
        # A node of an older version answered. It does not know why the task waits.
        return task_status(await self.call(QueryStatus(task, 0, False), timeout))

    async def statuses(
        self, task_ids: Iterable[TaskIdLike], *, args: bool = True, timeout: Duration | None = None
    ) -> list[TaskStatus | None]:
        """The `status` of each task in order, or None if it does not exist. `timeout` is for each
        hundred tasks."""

        async def of_one(own: AsyncClient, task_id: bytes) -> TaskStatus | None:
            try:
                return await own.status(task_id, args=args, timeout=timeout)
            except NotFound:
                return None

        async def of_all(own: AsyncClient) -> list[TaskStatus | None]:
            found: list[TaskStatus | None] = []
            for start in range(0, len(ids), EXPLAIN_COUNT_MAX):
                some = ids[start : start + EXPLAIN_COUNT_MAX]
                found += await asyncio.gather(*(of_one(own, one) for one in some))
            return found

        ids = [task_id_bytes(task_id) for task_id in task_ids]
        return await on_loop(self, of_all, deadline_of(self, timeout))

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
            reply = await self.call(some, timeout)
            reasons += [wait_reason(cause, reply.wall_ms) for cause in reply.causes]
        return reasons

    async def result(self, task_id: TaskIdLike, *, timeout: Duration | None = None) -> bytes | None:
        """Waits until a task has ended, and returns its result.

        Without `timeout` it waits as long as the task takes. `timeout=0` asks once; that request
        has the deadline of any other call. Raises TaskFailed with the error text of the worker,
        TaskCancelled, TaskExpired, TimeoutError, or NotFound. Inside a task it raises NoRetry if
        the wait can never end.
        """
        return await wait_for_result(self, task_id_bytes(task_id), timeout)

    cancel = verbs.cancel

    # --- lists and counts --------------------------------------------------------------------

    search = search
    count = count
    task_names = task_names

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
        found = await self.call(FindTasks(first, last), timeout)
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
            page = await self.call(command)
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

    async def stats(self, *, timeout: Duration | None = None) -> Stats:
        """Counts over the whole cluster."""
        reply: Stats = await self.call(GetStats(), timeout)
        return reply

    async def ping(self, *, timeout: Duration | None = None) -> float:
        """Asks a node for an answer, and returns how many seconds it took."""
        started = time.perf_counter()
        await self.call(Ping(), timeout)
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
        await self.call(plainest(PutQueue(name, *times, max_waiting, lane_max_waiting)), timeout)

    async def pause_queue(self, name: str, *, timeout: Duration | None = None) -> None:
        """Pauses a queue: workers get none of its tasks. Running tasks continue."""
        await self.call(PauseQueue(name), timeout)

    async def resume_queue(self, name: str, *, timeout: Duration | None = None) -> None:
        """Resumes a paused queue: workers get its tasks again."""
        await self.call(ResumeQueue(name), timeout)

    purge_queue = verbs.purge_queue

    async def delete_queue(self, name: str, *, timeout: Duration | None = None) -> None:
        """Deletes an empty queue. A later submit creates it again.

        Raises RequestRefused (`WRONG_STATE`) if tasks wait or run in the queue or dead tasks are
        left, and NotFound if there is no such queue.
        """
        await self.call(DeleteQueue(name), timeout)

    redrive = verbs.redrive
    delete_dead = verbs.delete_dead

    # --- workers -----------------------------------------------------------------------------

    stop_worker = verbs.stop_worker

    def worker(
        self,
        *,
        name: str = "",
        concurrency: int = 1,
        heartbeat_interval: Duration = 15.0,
        on_cancel: Callable[[CancelNotice], None] | None = None,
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
