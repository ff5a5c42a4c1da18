"""`Client`: the methods of `AsyncClient`, for programs without an event loop.

Each method runs its coroutine on the event loop that all clients of the process share, and waits
for it. `blocking` makes such a method, with the same signature. A client can be used from several
threads, and in a forked child, which makes a connection of its own.
"""

from __future__ import annotations

import ssl
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Self

from taskq.client.asynchronous import TIMEOUT_SECONDS, AsyncClient
from taskq.client.blocking_methods import blocking, converting, documented_as, iterating, run_for
from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.current_run import current_run, refuse_in_workflow
from taskq.client.features.blocks import Blocks
from taskq.client.features.lanes import Lanes
from taskq.client.features.limits import Limits
from taskq.client.features.maps import Maps
from taskq.client.features.schedules import Schedules
from taskq.client.features.steps import Steps
from taskq.client.features.terms import with_upgrade_hint
from taskq.client.handle import AsyncTaskHandle, TaskHandle
from taskq.client.identifier import TaskIdLike, task_id_bytes
from taskq.client.keywords import takes
from taskq.client.network.direct import ANSWER_SECONDS
from taskq.client.network.tls import FilePath
from taskq.client.operations.actions import Actions, purge_queue, stop_worker
from taskq.client.operations.search import count, search
from taskq.client.operations.steps import streamed, waited
from taskq.client.operations.task_names import task_names
from taskq.client.pipeline.block import Pipeline, current_pipeline, wait_for_pipeline
from taskq.client.read_ahead import FETCH_SECONDS, Ticket, collected, fetched_result
from taskq.client.request import request
from taskq.client.runtime.loop_thread import loop_thread
from taskq.client.runtime.watch import StallTimeout, call_stall_timeout, result_stall_timeout
from taskq.client.submission import (
    SubmitArguments,
    TaskSpec,
    as_request,
    as_spec,
    make_command,
    task_in,
)
from taskq.client.views import outcome_of
from taskq.client.worker_session import HEARTBEAT_SECONDS, AsyncWorkerSession
from taskq.commands import CancelRequested, QueryStatus
from taskq.errors import ConnectionFailed, InvalidRequest, OutcomeUnknown, QueueFull, TaskqError
from taskq.messages.flow import NewTask, Submit
from taskq.primitives.tracebacks import hides_variables
from taskq.results import FINAL_STATES, TaskView
from taskq.telemetry.points import sending

# How long the caller's own thread waits for a result. After that the event loop does.
_DIRECT_WAIT_MS = int(ANSWER_SECONDS * 1000 / 2)


def _handle(client: Client, handle: AsyncTaskHandle) -> TaskHandle:
    return TaskHandle(client, handle._id, handle._joined)


def _handles(
    client: Client, outcomes: list[AsyncTaskHandle | TaskqError]
) -> list[TaskHandle | TaskqError]:
    return [
        outcome if isinstance(outcome, TaskqError) else _handle(client, outcome)
        for outcome in outcomes
    ]


def _all_handles(client: Client, handles: list[AsyncTaskHandle]) -> list[TaskHandle]:
    return [_handle(client, handle) for handle in handles]


class Client:
    """Talks to a cluster. It connects at the first call.

    - `url`: `taskq://KEY@host1:6379,host2:6379`, or `taskqs://` for TLS. Without it `TASKQ_URL`
      counts, and without that `taskq://127.0.0.1:6379`.
    - `timeout`: the deadline of each call, repeats included.
    - `name`: shown in the nodes' logs.
    - `ca_file`: the authority that signed the nodes' certificates. Without it the authorities
      that the system trusts count.
    - `cert_file`, `key_file`: the client's own certificate, if the nodes ask for one. The url may
      name the three files, and so may `TASKQ_CA_FILE`, `TASKQ_CERT_FILE` and `TASKQ_KEY_FILE`.
    - `ssl_context`: instead of the three files.

    Every method that sends a request may raise:

    - ConnectionFailed: no node answered in time. Nothing was changed.
    - OutcomeUnknown: the request may have been carried out.
    - RequestRefused, or a subclass: the cluster refused it. Nothing was changed.

    All clients of a process share one background thread, which starts at the first call. Ctrl-C
    in a call raises KeyboardInterrupt at once, and the client can be used again.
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
        tls: dict[str, Any] = {"ca_file": ca_file, "cert_file": cert_file, "key_file": key_file}
        self.core = AsyncClient(url, timeout=timeout, name=name, ssl_context=ssl_context, **tls)

    def __repr__(self) -> str:
        return f"<Client {self.core.channel}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends open calls and the connection. A second close does nothing."""
        wait_for_pipeline(self.core.channel)
        link = self.core.channel.end()
        if link is None:
            return
        thread = loop_thread()
        if thread.runs(link.loop):
            with suppress(ConnectionFailed, OutcomeUnknown):  # the loop has stalled
                thread.run(link.close(), StallTimeout(0.0))
        if not link.closed:
            link.loop.call_soon_threadsafe(link.end)

    @takes(SubmitArguments)
    def submit(
        self,
        queue: str,
        payload: bytes = b"",
        *,
        name: str = "",
        timeout: Duration | None = None,
        retry_full: bool = False,
        **options: Any,
    ) -> TaskHandle:
        return self._submit(make_command(queue, payload, name, options), timeout, retry_full)

    @documented_as(AsyncClient.submit_spec)
    def submit_spec(
        self,
        task: TaskSpec | Mapping[str, Any],
        *,
        timeout: Duration | None = None,
        retry_full: bool = False,
    ) -> TaskHandle:
        return self._submit(as_spec(task).command(), timeout, retry_full)

    def _submit(self, command: Submit, timeout: Duration | None, retry_full: bool) -> TaskHandle:
        refuse_in_workflow("Client.submit")
        channel = self.core.channel
        given = None if timeout is None else seconds_of(timeout, "timeout")
        if (pipeline := current_pipeline(channel)) is not None:
            ticket = pipeline._put(command, given, bool(retry_full))
            return TaskHandle(self, self.core._read_ahead.submitted(ticket))
        seconds = channel.timeout if given is None else given
        in_run = current_run.get(None) is not None
        if not (in_run and (retry_full or type(command) is NewTask)):
            try:
                with sending([command], channel.name) as sent:
                    alone = as_request(sent.commands[0])
                    reply = request(channel, alone, seconds, retry_full=bool(retry_full))
                return TaskHandle(self, *task_in(reply))
            except InvalidRequest as error:
                raise with_upgrade_hint(error) from None
            except QueueFull:
                if not in_run:
                    raise
        submitting = self.core._submit(command, seconds, retry_full)  # see `Submitter`
        return _handle(self, loop_thread().run(submitting, StallTimeout(seconds)))

    def pipeline(self, *, timeout: Duration | None = None, retry_full: bool = False) -> Pipeline:
        """`with client.pipeline():` makes this thread's submits in the block return at once. They
        are sent in batches, in order, and all are on disk when the block ends. If any has failed,
        it raises PipelineFailed.

        `timeout` is the deadline of each batch. With `retry_full`, submits wait for room until no
        task has found any for that long.
        """
        seconds = self.core.channel.timeout if timeout is None else seconds_of(timeout, "timeout")
        return Pipeline(self.core, seconds, retry_full=bool(retry_full))

    @documented_as(AsyncClient.result)
    def result(self, task_id: TaskIdLike, *, timeout: Duration | None = None) -> bytes | None:
        return self._result_of(task_id_bytes(task_id), timeout)

    _plain_result = result

    def _has_own_result(self) -> bool:
        """Whether a subclass or a mock has replaced `result`. Handles must then call that."""
        return getattr(self.result, "__func__", None) is not Client._plain_result

    def _result_of(self, task: bytes | Ticket, timeout: Duration | None) -> bytes | None:
        began, fetched = time.monotonic(), None
        seconds = None if timeout is None else seconds_of(timeout, "timeout")
        deadline = began + seconds if seconds else None
        wait_for_pipeline(self.core.channel, deadline)
        if isinstance(task, bytes):
            return self._wait_for_result(task, timeout, began)
        task_id, _ = task.task(deadline)
        if seconds is None or began + seconds - time.monotonic() > FETCH_SECONDS + ANSWER_SECONDS:
            fetched = fetched_result(task, self.core.channel)
        result = fetched[0] if fetched else self._wait_for_result(task_id, timeout, began)
        collected(task, result)
        return result

    def _wait_for_result(self, task: bytes, timeout: Duration | None, began: float) -> bytes | None:
        channel = self.core.channel
        stall = result_stall_timeout(channel.timeout, timeout)
        if timeout is None or seconds_of(timeout, "timeout"):
            view = channel.ask_directly(QueryStatus(task, _DIRECT_WAIT_MS), stall.seconds)
            if type(view) is TaskView and view.state in FINAL_STATES:
                return outcome_of(view)
        return loop_thread().run(self.core._result(task, timeout, time.monotonic() - began), stall)

    submit_many = converting(AsyncClient.submit_many, _handles)
    submit_atomic = converting(AsyncClient.submit_atomic, _all_handles)
    tasks = iterating(AsyncClient.tasks)
    dead = iterating(AsyncClient.dead)
    search = streamed(search)
    count = waited(count)
    task_names = waited(task_names)
    stop_worker = waited(stop_worker)
    call = blocking(AsyncClient.call)
    status = blocking(AsyncClient.status)
    statuses = blocking(AsyncClient.statuses)
    find = blocking(AsyncClient.find)
    explain = blocking(AsyncClient.explain)
    explain_queues = blocking(AsyncClient.explain_queues)
    failures = blocking(AsyncClient.failures)
    cancel = blocking(AsyncClient.cancel)
    stats = blocking(AsyncClient.stats)
    queues = blocking(AsyncClient.queues)
    workers = blocking(AsyncClient.workers)
    create_queue = blocking(AsyncClient.create_queue)
    pause_queue = blocking(AsyncClient.pause_queue)
    resume_queue = blocking(AsyncClient.resume_queue)
    purge_queue = waited(purge_queue)
    delete_queue = blocking(AsyncClient.delete_queue)
    redrive = blocking(AsyncClient.redrive)
    delete_dead = blocking(AsyncClient.delete_dead)
    ping = blocking(AsyncClient.ping)

    @property
    def schedules(self) -> Schedules[TaskHandle]:
        """The schedules of the cluster: tasks that it submits periodically."""
        return Schedules(self.core.schedules, lambda made: _handle(self, made))

    @property
    def maps(self) -> Maps:
        """The small replicated maps of the cluster."""
        return Maps(self.core.maps)

    @property
    def limits(self) -> Limits:
        """Rates and concurrency that hold over all workers."""
        return Limits(self.core.limits)

    @property
    def lanes(self) -> Lanes:
        """The tenants of the queues, and their weights."""
        return Lanes(self.core.lanes)

    @property
    def blocks(self) -> Blocks:
        """Kinds of task that do not start."""
        return Blocks(self.core.blocks)

    @property
    def steps(self) -> Steps:
        """The steps and signals of workflows."""
        return Steps(self.core.steps)

    @property
    def actions(self) -> Actions:
        """Cancels, redrives, deletes or runs many tasks, by their ids or by a filter."""
        return Actions(self)

    def task(self, task_id: TaskIdLike) -> TaskHandle:
        """The handle of a task that was submitted before, perhaps by another program. Sends no
        request."""
        return TaskHandle(self, task_id_bytes(task_id))

    def worker(
        self,
        *,
        name: str = "",
        concurrency: int = 1,
        heartbeat_interval: Duration = 15.0,
        on_cancel: Callable[[CancelRequested], None] | None = None,
    ) -> WorkerSession:
        """A worker session with a new random worker id, for programs that claim tasks by
        themselves.

        `on_cancel` is called when a task that this worker holds is to stop. It runs in the
        background thread and must return quickly.
        """

        async def make() -> AsyncWorkerSession:
            return self.core.worker(
                name=name,
                concurrency=concurrency,
                heartbeat_interval=heartbeat_interval,
                on_cancel=on_cancel,
            )

        return WorkerSession(run_for(self.core, make()))


class WorkerSession:
    """Claims tasks and reports how they ended, for a worker of your own. Made by `Client.worker`.

    A program that only wants to run functions uses `Worker`.
    """

    def __init__(self, core: AsyncWorkerSession) -> None:
        self.core = core

    @property
    def worker_id(self) -> bytes:
        """The worker's id: 16 random bytes, new for each session and in a forked child."""
        return self.core.worker_id

    register = blocking(AsyncWorkerSession.register)
    deregister = blocking(AsyncWorkerSession.deregister)
    claim = blocking(AsyncWorkerSession.claim)
    complete = blocking(AsyncWorkerSession.complete)
    complete_many = blocking(AsyncWorkerSession.complete_many)
    fail = blocking(AsyncWorkerSession.fail)
    release = blocking(AsyncWorkerSession.release)
    extend = blocking(AsyncWorkerSession.extend)
    heartbeat = blocking(
        AsyncWorkerSession.heartbeat,
        lambda _, timeout: call_stall_timeout(HEARTBEAT_SECONDS, timeout),
    )
