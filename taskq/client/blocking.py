"""`Client`: the methods of `AsyncClient`, for programs without an event loop.

`taskq/client/core.py` says how a coroutine becomes a blocking method. A client can be used from
several threads, and in a forked child, which makes a connection of its own.
"""

from __future__ import annotations

import inspect
import ssl
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

from taskq.client.asynchronous import TIMEOUT_SECONDS, AsyncClient
from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.core import (
    Caller,
    after_pipeline,
    blocking,
    converting,
    deadline_of,
    described_as,
    finish,
    for_caller,
    iterating,
    on_loop,
    thread_core,
    through_call,
)
from taskq.client.features.actions import Actions
from taskq.client.features.flow import Blocks, Lanes, Limits
from taskq.client.features.maps import Maps
from taskq.client.features.schedules import Schedules
from taskq.client.features.steps import Steps
from taskq.client.handle import AsyncTaskHandle, TaskHandle
from taskq.client.identifier import TaskIdLike, task_id_bytes
from taskq.client.network.tls import FilePath
from taskq.client.pipeline import Pipeline, current_pipeline
from taskq.client.read_ahead import InPipeline, ReadAhead
from taskq.client.runtime.current_run import refuse_in_workflow
from taskq.client.runtime.loop_thread import loop_thread
from taskq.client.runtime.watch import StallTimeout
from taskq.client.submission import (
    SubmitArguments,
    TaskSpec,
    as_spec,
    make_command,
)
from taskq.client.submitting.keywords import takes
from taskq.client.worker_session import HEARTBEAT_SECONDS, AsyncWorkerSession, CancelNotice
from taskq.errors import ConnectionFailed, OutcomeUnknown, TaskqError
from taskq.messages.flow import Submit
from taskq.primitives.tracebacks import hides_variables

P = ParamSpec("P")
Value = TypeVar("Value")


def _handle(client: Client, handle: AsyncTaskHandle) -> TaskHandle:
    return TaskHandle(client, handle._source)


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
        self._read_ahead = ReadAhead()

    def __repr__(self) -> str:
        return f"<Client {self.core.channel}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends open calls and the connection. A second close does nothing."""
        finish(after_pipeline(thread_core(self)))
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

    def submit_spec(
        self,
        task: TaskSpec | Mapping[str, Any],
        *,
        timeout: Duration | None = None,
        retry_full: bool = False,
    ) -> TaskHandle:
        """Submits a task that a `TaskSpec` describes; see `submit`."""
        return self._submit(as_spec(task).command(), timeout, retry_full)

    def _submit(self, command: Submit, timeout: Duration | None, retry_full: bool) -> TaskHandle:
        if (pipeline := current_pipeline(self.core.channel)) is None:
            return _handle(self, finish(thread_core(self)._submit(command, timeout, retry_full)))
        refuse_in_workflow("Client.submit")
        seconds = None if timeout is None else seconds_of(timeout, "timeout")
        submit = pipeline.put(command, seconds, bool(retry_full))
        return TaskHandle(self, self._read_ahead.submitted(InPipeline(pipeline, submit)))

    def pipeline(self, *, timeout: Duration | None = None, retry_full: bool = False) -> Pipeline:
        """`with client.pipeline():` makes this thread's submits in the block return at once. They
        are sent in batches, in order, and all are on disk when the block ends. If any has failed,
        it raises PipelineFailed.

        `timeout` is the deadline of each batch. With `retry_full`, submits wait for room until no
        task has found any for that long.
        """
        return Pipeline(self.core, deadline_of(self.core, timeout), retry_full=bool(retry_full))

    result = _plain_result = blocking(AsyncClient.result)
    submit_many = converting(AsyncClient.submit_many, _handles)
    submit_atomic = converting(AsyncClient.submit_atomic, _all_handles)
    tasks = iterating(AsyncClient.tasks)
    dead = iterating(AsyncClient.dead)
    search = iterating(AsyncClient.search, through_call)
    count = blocking(AsyncClient.count, through_call)
    task_names = blocking(AsyncClient.task_names, through_call)
    stop_worker = blocking(AsyncClient.stop_worker, through_call)

    def call(self, command: Any, timeout: Duration | None = None) -> Any:
        """Sends any command of the registry and returns its reply."""
        return finish(thread_core(self).call(command, timeout))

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
    purge_queue = blocking(AsyncClient.purge_queue, through_call)
    delete_queue = blocking(AsyncClient.delete_queue)
    redrive = blocking(AsyncClient.redrive)
    delete_dead = blocking(AsyncClient.delete_dead)
    ping = blocking(AsyncClient.ping)

    def _has_own_result(self) -> bool:
        """Whether a subclass or a mock has replaced `result`. Handles must then call that."""
        return getattr(self.result, "__func__", None) is not Client._plain_result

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
        on_cancel: Callable[[CancelNotice], None] | None = None,
    ) -> WorkerSession:
        """A worker session with a new random worker id, for programs that claim tasks by
        themselves.

        `on_cancel` is called when a task that this worker holds is to stop. It runs in the
        background thread and must return quickly.
        """

        async def make(_: AsyncClient) -> AsyncWorkerSession:
            return self.core.worker(
                name=name,
                concurrency=concurrency,
                heartbeat_interval=heartbeat_interval,
                on_cancel=on_cancel,
            )

        return WorkerSession(finish(on_loop(thread_core(self), make, self.core.channel.timeout)))


def awaited(client: Client) -> AsyncClient:
    """The core of a blocking client, for coroutines on any event loop."""
    return for_caller(client.core, Caller.OTHER_LOOP)


def _of_session(
    method: Callable[Concatenate[AsyncWorkerSession, P], Coroutine[Any, Any, Value]],
    default_timeout: float | None = None,
) -> Callable[Concatenate[Any, P], Value]:
    """The blocking form of a session's method. A session's state belongs to the event loop, so the
    whole method runs there."""
    place = list(inspect.signature(method).parameters).index("timeout") - 1

    def waits(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Value:
        given: dict[str, Any] = kwargs
        timeout: Any = args[place] if place < len(args) else given.get("timeout")
        core = for_caller(self.core._client, Caller.THREAD)
        seconds = deadline_of(core, default_timeout if timeout is None else timeout)
        seconds += seconds_of(given.get("wait") or 0, "wait")
        return finish(on_loop(core, lambda _: method(self.core, *args, **kwargs), seconds))

    return described_as(method, waits)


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

    register = _of_session(AsyncWorkerSession.register)
    deregister = _of_session(AsyncWorkerSession.deregister)
    claim = _of_session(AsyncWorkerSession.claim)
    complete = _of_session(AsyncWorkerSession.complete)
    complete_many = _of_session(AsyncWorkerSession.complete_many)
    fail = _of_session(AsyncWorkerSession.fail)
    release = _of_session(AsyncWorkerSession.release)
    extend = _of_session(AsyncWorkerSession.extend)
    heartbeat = _of_session(AsyncWorkerSession.heartbeat, HEARTBEAT_SECONDS)
