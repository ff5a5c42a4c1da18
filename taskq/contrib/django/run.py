"""One run of a Django task in a worker: its context, its signals, its database connections."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from asgiref.sync import sync_to_async
from django.db import close_old_connections, reset_queries
from django.utils import timezone

from taskq.client.views import TaskStatus
from taskq.contrib.django import results
from taskq.contrib.django.backend import Backend
from taskq.contrib.django.framework import (
    Task,
    TaskContext,
    TaskResultStatus,
    normalize_json,
    signals,
)
from taskq.errors import TaskqError
from taskq.worker.functions.context import current_task
from taskq.worker.functions.failure import describe
from taskq.worker.functions.rules import NoRetry, Retry

# A run goes on without the history of its task if the cluster takes longer to tell it.
ASK_TIMEOUT_SECS = 5.0


def runner(backend: Backend, task: Task[..., Any]) -> Callable[..., Any]:
    """The function that a worker calls for a task."""

    def plain(*args: Any, **kwargs: Any) -> Any:
        run = Run(backend, task, args, kwargs)
        try:
            return run.succeed(task.func(*run.begin(), *args, **kwargs))
        except BaseException as error:
            run.fail(error)
            raise

    async def coroutine(*args: Any, **kwargs: Any) -> Any:
        # Receivers of signals may use the database, which Django forbids on an event loop.
        run = Run(backend, task, args, kwargs)
        try:
            value = await task.func(*await sync_to_async(run.begin)(), *args, **kwargs)
            return await sync_to_async(run.succeed)(value)
        except BaseException as error:
            await sync_to_async(run.fail)(error)
            raise

    return coroutine if inspect.iscoroutinefunction(task.func) else plain


class Run:
    """The current run. An error in a receiver of a signal is logged, and changes no outcome."""

    def __init__(
        self, backend: Backend, task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> None:
        self._backend = backend
        self._run = current_task()
        self._task = results.as_enqueued(task, backend.alias, self._run.queue, self._run.headers)
        self._result = results.new_result(self._task, str(self._run.id), args, kwargs)

    def begin(self) -> list[TaskContext]:
        """Sends `task_started`. Returns what the function takes before its arguments."""
        # As around a request: a connection that is broken or too old is replaced.
        reset_queries()
        close_old_connections()
        now = timezone.now()
        results.update(
            self._result,
            status=TaskResultStatus.RUNNING,
            enqueued_at=results.enqueued_at(self._run.headers),
            started_at=now,
            last_attempted_at=now,
            worker_ids=results.worker_ids([], self._run.attempt),
        )
        if (self._task.takes_context or self._run.attempt > 1) and (status := self._status()):
            results.take_status(self._result, status)
        signals.task_started.send_robust(type(self._backend), task_result=self._result)
        return [TaskContext(task_result=self._result)] if self._task.takes_context else []

    def succeed(self, value: Any) -> dict[str, Any]:
        """Sends `task_finished`. Returns the result for the cluster. Raises TypeError or ValueError
        for a value that is not JSON."""
        kept = results.kept_result(self._result, normalize_json(value))
        self._finish(status=TaskResultStatus.SUCCESSFUL, _return_value=kept["return_value"])
        return kept

    def fail(self, error: BaseException) -> None:
        """Sends `task_finished`, unless the task may run again."""
        close_old_connections()
        if not self._may_run_again(error):
            errors = [*self._result.errors, results.error_of(describe(error))]
            self._finish(status=TaskResultStatus.FAILED, errors=errors)

    def _may_run_again(self, error: BaseException) -> bool:
        if self._run.is_cancelled or (isinstance(error, Retry) and error.after_ms is not None):
            return True
        retries_max: int = self._backend.configured.of(self._task, "max_retries")
        if isinstance(error, NoRetry) or not retries_max:
            return False
        status = self._status()
        return status.retries < status.max_retries if status else self._run.attempt <= retries_max

    def _finish(self, **outcome: Any) -> None:
        results.update(self._result, finished_at=timezone.now(), **outcome)
        signals.task_finished.send_robust(type(self._backend), task_result=self._result)
        close_old_connections()

    def _status(self) -> TaskStatus | None:
        """None if the cluster does not tell it, for example to a key that may only work."""
        try:
            return self._backend.client.status(self._run.id, args=False, timeout=ASK_TIMEOUT_SECS)
        except TaskqError:
            return None
