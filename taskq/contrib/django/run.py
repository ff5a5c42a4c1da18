"""Runs one attempt of a Django task in a worker, and sends Django's task signals.

The signal `task_finished` must report the outcome that the cluster has stored. That may differ from
the function's outcome, for example if the cluster refuses the result. So these steps follow each
attempt:

- The worker reports the outcome to the cluster.
- A background thread polls the cluster until the outcome is stored.
- If the task has finished, that thread sends `task_finished`.

The next attempt in the same worker thread waits for these steps. Signals therefore stay in order,
and cannot pile up.
"""

import functools
import inspect
import logging
import threading
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextvars import copy_context
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from asgiref.sync import sync_to_async
from django.db import close_old_connections
from django.utils import timezone

from taskq.client import Client
from taskq.client.runtime.real_sleep import real_sleep
from taskq.client.views import TaskStatus
from taskq.contrib.django import commit, results
from taskq.contrib.django.backend import Backend
from taskq.contrib.django.framework import (
    Task,
    TaskContext,
    TaskResult,
    TaskResultStatus,
    has_receivers,
    normalize_json,
    signals_named,
)
from taskq.errors import ConnectionFailed, TaskqError, Unavailable
from taskq.functions.context import TaskContext as AttemptContext
from taskq.functions.context import current_task
from taskq.functions.function import PayloadError, failed
from taskq.functions.hooks.around import is_coroutine
from taskq.functions.rules import NoRetry, Retry, Rules
from taskq.results import TaskState

if TYPE_CHECKING:
    from django.db.backends.base.base import BaseDatabaseWrapper

# How long to wait for a task's status, or for pending signals, before continuing without them.
STATUS_TIMEOUT_SECS = 5.0
# The pause between two polls starts at `PAUSE_SECS`, and doubles up to `PAUSE_SECS_MAX`.
PAUSE_SECS = 0.002
PAUSE_SECS_MAX = 0.5
# How long to keep polling. This matches a worker's default wait for an unreachable cluster.
GIVE_UP_SECS = 60.0

_log = logging.getLogger("taskq.worker")


def runner(backend: Backend, task: Task[..., Any]) -> Callable[..., Any]:
    """Wraps a Django task in a function that a taskq worker can call.

    Its result is annotated as `object`, because `Any` would turn the keys of dicts into text.
    """

    def plain(*args: Any, **kwargs: Any) -> object:
        django_run = DjangoRun(backend, task, args, kwargs)
        try:
            context_args = django_run.begin()
            value = task.func(*context_args, *args, **kwargs)
            if inspect.iscoroutine(value):  # an async task with a synchronous decorator
                return _await_outcome(django_run, lambda: value)
            return django_run.succeed(value)
        except BaseException as error:
            django_run.fail(error)
            raise

    async def coroutine(*args: Any, **kwargs: Any) -> object:
        django_run = DjangoRun(backend, task, args, kwargs)

        async def body() -> Any:
            context_args = await sync_to_async(django_run.begin)()
            return await task.func(*context_args, *args, **kwargs)

        return await _await_outcome(django_run, body)

    return coroutine if is_coroutine(task.func) else plain


async def _await_outcome(
    django_run: DjangoRun, body: Callable[[], Awaitable[Any]]
) -> dict[str, Any]:
    """Awaits an async task, and passes its outcome to `django_run`."""
    # Receivers of signals may use the database, which Django forbids on an event loop.
    try:
        return await sync_to_async(django_run.succeed)(await body())
    except BaseException as error:
        await sync_to_async(django_run.fail)(error)
        raise


def report_crash(backend: Backend, run: AttemptContext, error: BaseException) -> None:
    """Sends `task_finished` from the worker's main process if a task's process has died."""

    def send(status: TaskStatus | None) -> None:
        if status is not None:
            _send_finished(backend, backend.get_result(str(run.id)), error)

    # For a dead process, the worker creates a `ChildProcessError` without raising it. The missing
    # traceback distinguishes that error from one that the task has raised.
    has_crashed = isinstance(error, ChildProcessError) and error.__traceback__ is None
    if has_crashed:
        _when_stored(backend.client, run, send)


def _send(name: str, backend: Backend, result: TaskResult[Any]) -> None:
    for signal in signals_named(name):
        signal.send_robust(type(backend), task_result=result)


def _send_finished(backend: Backend, result: TaskResult[Any], error: BaseException | None) -> None:
    if error is None:
        _send("task_finished", backend, result)
        return
    # Send the signal from an `except` block, so that receivers find the error in `sys.exc_info()`.
    try:
        raise error
    except BaseException:  # noqa: BLE001
        _send("task_finished", backend, result)


class DjangoRun:
    """Tracks the current attempt of a task, and sends its signals.

    An exception in a signal receiver is logged, and does not change the task's outcome.
    """

    def __init__(
        self, backend: Backend, task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> None:
        self._backend = backend
        self._run = current_task()
        self._task = results.as_enqueued(task, backend.alias, self._run.queue, self._run.headers)
        self._result = results.new_result(self._task, str(self._run.id), args, kwargs)
        # For each database connection, the number of `atomic` blocks that the worker's hooks had
        # opened before the task started.
        self._blocks: dict[BaseDatabaseWrapper, int] = {}

    def begin(self) -> list[TaskContext]:
        """Sends `task_started`.

        Returns the leading arguments for the task's function. The list holds a `TaskContext` if the
        task takes one, and is otherwise empty.
        """
        self._blocks = commit.open_blocks()
        # Wait until `task_finished` has been sent for this thread's previous task.
        wait(_this_thread.last_job, STATUS_TIMEOUT_SECS)
        now = timezone.now()
        results.update(
            self._result,
            status=TaskResultStatus.RUNNING,
            enqueued_at=results.enqueued_at(self._run.headers),
            started_at=now,
            last_attempted_at=now,
            worker_ids=results.worker_ids([], self._run.attempt),
        )
        # The status costs a request. Fetch it only if the function can read it through its context,
        # or if there are earlier attempts to report.
        if self._task.takes_context or self._run.attempt > 1:
            status = self._status()
            if status:
                results.apply_status(self._result, status)
        _send("task_started", self._backend, self._result)
        return [TaskContext(task_result=self._result)] if self._task.takes_context else []

    def succeed(self, value: object) -> dict[str, Any]:
        """Handles the function's return value, and returns the result for the cluster to store.

        Raises `PayloadError` if the value cannot be stored as JSON. That error is not retried,
        because the task's work is already done.

        Raises `TransactionManagementError` if the function left a transaction open. The transaction
        is rolled back, because later tasks could otherwise neither commit nor enqueue.
        """
        if (left_open := commit.roll_back_to(self._blocks)) is not None:
            raise left_open
        try:
            data = normalize_json(results.plain(value))
            stored = results.result_to_store(self._result, data)
        except (TypeError, ValueError, RecursionError) as error:
            kind = "TypeError" if isinstance(error, TypeError) else "ValueError"
            raise PayloadError(
                f"{kind}: the task has run, but its return value cannot be stored as JSON "
                f"({error}); return strings, numbers, lists and dicts"
            ) from error
        self._end(error=None, value=data)
        return stored

    def fail(self, error: BaseException) -> None:
        """Handles an exception from the function, and rolls back any transaction it left open."""
        commit.roll_back_to(self._blocks)
        self._end(error, value=None)

    def _end(self, error: BaseException | None, value: object) -> None:
        """Arranges for `task_finished` to be sent, unless the task will run again."""
        send = functools.partial(self._send, error, value)
        # A failure uses the background thread even if the project has no receivers. Django's
        # logging may send an email about the failure, and the worker should not wait for that.
        if error is not None or has_receivers("task_finished"):
            _when_stored(self._backend.client, self._run, send)
        else:
            # Only Django's logging receives the signal, so send it without polling the cluster.
            send(status=None)

    def _send(self, error: BaseException | None, value: object, status: TaskStatus | None) -> None:
        """Sends `task_finished`. If `status` is None, the function's own outcome is reported."""
        # Change a copy, because a receiver of `task_started` may still hold the original.
        result = replace(self._result)
        if status is not None:
            results.apply_status(result, status)
        elif error is None:
            results.update(result, status=TaskResultStatus.SUCCESSFUL, finished_at=timezone.now())
        elif self._may_run_again(error):
            return
        else:
            error_text = failed(error).error
            errors = [*result.errors, results.error_of(error_text)]
            results.update(
                result, status=TaskResultStatus.FAILED, finished_at=timezone.now(), errors=errors
            )
        if result.status == TaskResultStatus.SUCCESSFUL:
            results.update(result, _return_value=value)
        _send_finished(self._backend, result, error)

    def _may_run_again(self, error: BaseException) -> bool:
        """Returns whether the cluster may start another attempt after this error."""
        error = Rules().deciding(error)
        # An attempt that was stopped from outside, or that asked to run later, may be repeated even
        # if the task has no retries left.
        if self._run.is_cancelled or (isinstance(error, Retry) and error.after_ms is not None):
            return True
        retries_max: int = self._backend.configured.of(self._task, "max_retries")
        if isinstance(error, NoRetry | PayloadError) or not retries_max:
            return False
        status = self._status()
        if status:
            return status.retries < status.max_retries
        # The status is unavailable, so assume that each earlier attempt has used one retry.
        return self._run.attempt <= retries_max

    def _status(self) -> TaskStatus | None:
        """Returns the task's status, or None on an error, such as a missing read permission."""
        try:
            return self._backend.client.status(
                self._run.id, args=False, timeout=STATUS_TIMEOUT_SECS
            )
        except TaskqError:
            return None


class _ThreadState(threading.local):
    """The background signal sender of one thread that runs tasks."""

    def __init__(self) -> None:
        self.sender = ThreadPoolExecutor(1, thread_name_prefix="taskq-task-finished")
        # The sender's latest job, in a list for `wait`. The list is empty before the first job.
        self.last_job: list[Future[None]] = []


_this_thread = _ThreadState()
# The unfinished jobs of all senders.
_pending: set[Future[None]] = set()


def _when_stored(
    client: Client, run: AttemptContext, send: Callable[[TaskStatus | None], None]
) -> None:
    """Calls `send` in a background thread once the cluster has stored the attempt's outcome.

    - If this attempt has finished the task, `send` receives the task's status.
    - If the status cannot be read, `send` receives None.
    - Otherwise, such as before a retry, `send` is not called.
    """
    sending = _this_thread.sender.submit(copy_context().run, _watch, client, run, send)
    _this_thread.last_job = [sending]
    _pending.add(sending)
    sending.add_done_callback(_pending.discard)


def wait_for_signals() -> None:
    """Waits for the pending signals to be sent. Called when a worker process stops."""
    wait(_pending.copy(), STATUS_TIMEOUT_SECS)


def _watch(client: Client, run: AttemptContext, send: Callable[[TaskStatus | None], None]) -> None:
    """Does the work of `_when_stored` in the background thread."""
    try:
        status = _poll_until_ended(client, run)
        if status is None or (status.finished and status.attempt == run.attempt):
            close_old_connections()
            send(status)
            close_old_connections()
    except Exception:  # noqa: BLE001 - nothing else in this thread would log the error
        _log.exception("task_finished was not sent for the task %s.", run.id)


def _poll_until_ended(client: Client, run: AttemptContext) -> TaskStatus | None:
    """Polls until the cluster shows that the attempt has ended, and returns the task's status.

    Returns None if the cluster refuses the query. Raises `TimeoutError` after `GIVE_UP_SECS`, or if
    the process is exiting.
    """
    deadline = time.monotonic() + GIVE_UP_SECS
    pause = PAUSE_SECS
    while time.monotonic() < deadline:
        real_sleep(pause)
        pause = min(2 * pause, PAUSE_SECS_MAX)
        try:
            status = client.status(run.id, args=False, timeout=STATUS_TIMEOUT_SECS)
        except ConnectionFailed, Unavailable:
            if not threading.main_thread().is_alive():  # the process is exiting
                raise
            continue
        except TaskqError:
            return None
        if status.state is not TaskState.LEASED or status.attempt != run.attempt:
            return status
        if not threading.main_thread().is_alive():
            break
    raise TimeoutError("the cluster has not stored the outcome of the run")
