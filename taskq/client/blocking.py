"""`Client`, the client for programs without an event loop.

`Client` wraps an `AsyncClient`, which is called its core. The functions `blocking` and
`iterating` from `taskq/client/core.py` turn the core's coroutines into blocking methods.

A client can be shared between threads. It also works in a forked child, which opens its own
connection.
"""

import ssl
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Concatenate, Self

from taskq.client.asynchronous import TIMEOUT_SECONDS, AsyncClient
from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.core import (
    Caller,
    after_pipeline,
    blocking,
    described_as,
    finish,
    for_caller,
    iterating,
    on_loop,
    thread_core,
    timeout_seconds,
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
from taskq.client.read_ahead import InPipeline
from taskq.client.runtime.current_run import refuse_in_workflow
from taskq.client.runtime.loop_thread import loop_thread
from taskq.client.runtime.watch import StallTimeout
from taskq.client.submission import (
    SubmitArguments,
    TaskSpec,
    as_spec,
    make_command,
    passed_of,
)
from taskq.client.submitting.failures import converting_handles
from taskq.client.submitting.keywords import takes
from taskq.client.submitting.marks import Passed, passed_in
from taskq.client.worker_session import HEARTBEAT_SECONDS, AsyncWorkerSession, CancelNotice
from taskq.errors import ConnectionFailed, OutcomeUnknown
from taskq.messages.flow import Submit
from taskq.primitives.signatures import signature_of
from taskq.primitives.tracebacks import hides_variables


def _blocking_handle(client: Client, handle: AsyncTaskHandle) -> TaskHandle:
    return TaskHandle(client, handle._source)


def _blocking_batch[**P](
    method: Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, list[AsyncTaskHandle]]],
) -> Callable[Concatenate[Any, P], list[TaskHandle]]:
    """Makes a method blocking, as well as the handles in its result or in its PipelineFailed."""

    def wrapper(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> list[TaskHandle]:
        convert = partial(_blocking_handle, self)
        with converting_handles(convert):
            return list(map(convert, finish(method(thread_core(self), *args, **kwargs))))

    return described_as(method, wrapper, list[TaskHandle])


class Client:
    """Talks to a cluster. It connects at the first call.

    For example:

        with Client() as client:
            handle = client.submit("emails", b"ann@example.com")
            result = handle.result(timeout=60)

    The arguments are:

    - `url`: `taskq://KEY@host1:6379,host2:6379`, or `taskqs://` for TLS. The default is the
      variable `TASKQ_URL` if it is set, and otherwise `taskq://127.0.0.1:6379`.
    - `timeout`: the time limit for each call, including retries.
    - `name`: the client's name in the nodes' logs.
    - `ca_file`: the certificate of the authority that signed the nodes' certificates. By default
      the client trusts the system's authorities.
    - `cert_file`, `key_file`: the client's own certificate and key, if the nodes require them.
    - `ssl_context`: a TLS context to use instead of those three files.

    The files can also be set in the URL, or in the variables `TASKQ_CA_FILE`, `TASKQ_CERT_FILE` and
    `TASKQ_KEY_FILE`.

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
        self.core = AsyncClient(
            url,
            timeout=timeout,
            name=name,
            ca_file=ca_file,
            cert_file=cert_file,
            key_file=key_file,
            ssl_context=ssl_context,
        )

    def __repr__(self) -> str:
        return f"<Client {self.core.channel}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connection, and fails the calls in progress. It is safe to call this twice."""
        finish(after_pipeline(thread_core(self)))  # First send the submits of any open pipeline.
        # `end` returns the link, which holds the sockets, or None if nothing is open.
        link = self.core.channel.end()
        if link is None:
            return
        thread = loop_thread()
        if thread.runs(link.loop):
            # These errors mean that the background thread's event loop is not responding.
            with suppress(ConnectionFailed, OutcomeUnknown):
                thread.run(link.close(), StallTimeout(0.0))
        if not link.closed:
            # The link's loop is unresponsive, or does not run in the background thread. Ask that
            # loop to close the link, but do not wait.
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
        command = make_command(queue, payload, name, options)
        return self._submit(command, passed_in(options), timeout, retry_full)

    def submit_spec(
        self,
        task: TaskSpec | Mapping[str, Any],
        *,
        timeout: Duration | None = None,
        retry_full: bool = False,
    ) -> TaskHandle:
        """Submits the task that a `TaskSpec` describes, and returns its handle.

        - `task`: a `TaskSpec`, or a mapping with its fields.
        - `timeout`, `retry_full`: as in `submit`.
        """
        return self._submit(as_spec(task).command(), passed_of(task), timeout, retry_full)

    def _submit(
        self, command: Submit, passed: Passed, timeout: Duration | None, retry_full: bool
    ) -> TaskHandle:
        pipeline = current_pipeline(self.core.channel)
        if pipeline is None:
            handle = finish(thread_core(self)._submit(command, passed, timeout, retry_full))
            return _blocking_handle(self, handle)
        refuse_in_workflow("Client.submit")
        seconds = None if timeout is None else seconds_of(timeout, "timeout")
        submit = pipeline.put(command, passed, seconds, bool(retry_full))
        source = InPipeline(pipeline, submit)
        self.core._read_ahead.submitted(source)
        return TaskHandle(self, source)

    def pipeline(self, *, timeout: Duration | None = None, retry_full: bool = False) -> Pipeline:
        """Returns a context manager in which this thread's submits return immediately.

        Inside `with client.pipeline():`, submits are sent in the background, in batches and in
        order. All of them are on disk when the block ends. If any has failed, the block raises
        PipelineFailed.

        - `timeout`: the time limit for each batch.
        - `retry_full`: wait until a full queue has capacity. If you pass `timeout`, or inside a
          task, the wait ends once no task has been accepted for the length of the timeout.

        For example:

            with client.pipeline():
                handles = [client.submit("emails", address) for address in addresses]
        """
        seconds = None if timeout is None else seconds_of(timeout, "timeout")
        return Pipeline(self.core, seconds, retry_full=bool(retry_full))

    result = blocking(AsyncClient.result)
    _plain_result = result  # The original method, with which `_has_own_result` compares `result`.
    submit_many = _blocking_batch(AsyncClient.submit_many)
    submit_atomic = _blocking_batch(AsyncClient.submit_atomic)
    tasks = iterating(AsyncClient.tasks)
    dead = iterating(AsyncClient.dead)
    search = iterating(AsyncClient.search)
    count = blocking(AsyncClient.count)
    task_names = blocking(AsyncClient.task_names)
    stop_worker = blocking(AsyncClient.stop_worker)

    def call(self, command: Any, timeout: Duration | None = None) -> Any:
        """Sends any command of the protocol, and returns the reply."""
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
    purge_queue = blocking(AsyncClient.purge_queue)
    delete_queue = blocking(AsyncClient.delete_queue)
    redrive = blocking(AsyncClient.redrive)
    delete_dead = blocking(AsyncClient.delete_dead)
    ping = blocking(AsyncClient.ping)

    def _has_own_result(self) -> bool:
        """Returns whether a subclass or a mock has overridden `result`.

        If so, handles must call the override instead of fetching results themselves.
        """
        return getattr(self.result, "__func__", None) is not Client._plain_result

    @property
    def schedules(self) -> Schedules[TaskHandle]:
        """The schedules of the cluster: tasks that it submits periodically."""
        return Schedules(self.core.schedules, lambda handle: _blocking_handle(self, handle))

    @property
    def maps(self) -> Maps:
        """The small replicated maps of the cluster."""
        return Maps(self.core.maps)

    @property
    def limits(self) -> Limits:
        """The rate and concurrency limits that apply across all workers."""
        return Limits(self.core.limits)

    @property
    def lanes(self) -> Lanes:
        """The tenants of the queues, and their weights."""
        return Lanes(self.core.lanes)

    @property
    def blocks(self) -> Blocks:
        """The rules that stop the tasks of a given name or lane from starting."""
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
        """Returns a handle for the existing task `task_id`, without sending a request.

        The task may have been submitted by another program.
        """
        return TaskHandle(self, task_id_bytes(task_id))

    def worker(
        self,
        *,
        name: str = "",
        concurrency: int = 1,
        heartbeat_interval: Duration = 15.0,
        on_cancel: Callable[[CancelNotice], None] | None = None,
    ) -> WorkerSession:
        """Creates a session with a new random worker id, for a program that claims tasks itself.

        - `name`: the worker's name in the list of workers.
        - `concurrency`: how many tasks the worker runs at once.
        - `heartbeat_interval`: how often the program will call `heartbeat`.
        - `on_cancel`: called when one of the worker's tasks is asked to stop. It runs in the
          background thread, and must return quickly.
        """

        async def make(_: AsyncClient) -> AsyncWorkerSession:
            return self.core.worker(
                name=name,
                concurrency=concurrency,
                heartbeat_interval=heartbeat_interval,
                on_cancel=on_cancel,
            )

        session = finish(on_loop(thread_core(self), make, self.core.channel.timeout))
        return WorkerSession(session)


def awaited(client: Client) -> AsyncClient:
    """Returns an `AsyncClient` that shares the client's connection and works on any event loop."""
    return for_caller(client.core, Caller.OTHER_LOOP)


def _blocking_session_method[**P, Value](
    method: Callable[Concatenate[AsyncWorkerSession, P], Coroutine[Any, Any, Value]],
    default_timeout: float | None = None,
) -> Callable[Concatenate[Any, P], Value]:
    """Turns a method of `AsyncWorkerSession` into a blocking method.

    A session's state belongs to the event loop, so the whole method runs there.
    """
    # The index of `timeout` in `args`, which does not include `self`.
    timeout_index = list(signature_of(method).parameters).index("timeout") - 1

    def wrapper(self: WorkerSession, /, *args: P.args, **kwargs: P.kwargs) -> Value:
        keywords: dict[str, Any] = kwargs  # The same dictionary, with a type that allows lookups.
        timeout: Any = args[timeout_index] if timeout_index < len(args) else keywords.get("timeout")
        if timeout is None:
            timeout = default_timeout
        core: Any = for_caller(self.core._client, Caller.THREAD)
        seconds = timeout_seconds(core, timeout)
        # `claim` may wait `wait` seconds for tasks to arrive. That time is added to the timeout.
        seconds += seconds_of(keywords.get("wait") or 0, "wait")
        return finish(on_loop(core, lambda _: method(self.core, *args, **kwargs), seconds))

    return described_as(method, wrapper)


class WorkerSession:
    """Lets a custom worker claim tasks and report their outcomes. `Client.worker` creates it.

    To simply run functions as tasks, use `Worker` instead. A session is used like this:

        session = client.worker(name="shouter")
        for task in session.claim(["texts"], wait=10):
            session.complete(task, task.payload.upper())
    """

    def __init__(self, core: AsyncWorkerSession) -> None:
        self.core = core

    @property
    def worker_id(self) -> bytes:
        """The worker's id, which is 16 random bytes. A forked child gets a new id."""
        return self.core.worker_id

    register = _blocking_session_method(AsyncWorkerSession.register)
    deregister = _blocking_session_method(AsyncWorkerSession.deregister)
    claim = _blocking_session_method(AsyncWorkerSession.claim)
    complete = _blocking_session_method(AsyncWorkerSession.complete)
    complete_many = _blocking_session_method(AsyncWorkerSession.complete_many)
    fail = _blocking_session_method(AsyncWorkerSession.fail)
    release = _blocking_session_method(AsyncWorkerSession.release)
    extend = _blocking_session_method(AsyncWorkerSession.extend)
    heartbeat = _blocking_session_method(AsyncWorkerSession.heartbeat, HEARTBEAT_SECONDS)
