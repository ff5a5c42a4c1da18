"""Provides `DjangoBroker`, which runs Django tasks in tests without a cluster or a worker.

Tasks run in the test's own thread, so they share its database transaction:

    with DjangoBroker() as broker:
        welcome.enqueue(user.pk)
        broker.run()
"""

import functools
import inspect
import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Any
from unittest import mock

from asgiref.sync import async_to_sync
from django import conf
from django.db import DatabaseError, connections
from django.db.transaction import Atomic
from django.test import TestCase
from django.utils import timezone, translation

from taskq.app.application import App
from taskq.client.calls.moment import Duration
from taskq.client.runtime.eager import running_afterwards
from taskq.contrib.django.backend import Backend
from taskq.contrib.django.framework import Task
from taskq.contrib.django.options import BackendOptions
from taskq.contrib.django.run import DjangoRun
from taskq.contrib.django.worker import ProjectApp, backend_of
from taskq.testing import Broker

__all__ = ["DjangoBroker"]


class DjangoBroker(Broker):
    """An in-memory broker that replaces the configured cluster until it is closed.

    - `backend`: the backend's alias in the setting `TASKS`.
    - `start`: the initial time of the broker's clock, as for `taskq.testing.Broker`.
    - `settings`: cluster settings to override, as for `taskq.testing.Broker`.
    - `eager`: whether `enqueue` runs its task before it returns, as for `taskq.testing.Broker`.

    Django's `TestCase` never commits, so `run` and `advance` simulate a commit. They call the
    `on_commit` callbacks that were registered since the broker was created, except those that were
    rolled back. An eager broker calls them as soon as the code under test would have committed,
    except inside `captureOnCommitCallbacks`.
    """

    def __init__(
        self,
        *,
        backend: str = "default",
        start: datetime | None = None,
        settings: Mapping[str, int] | None = None,
        eager: bool = False,
    ) -> None:
        task_backend = backend_of(backend)
        self._project = ProjectApp(task_backend, _runner)
        super().__init__(start=start, settings=settings)
        self._own_apps.append(self._project)
        # The number of open `captureOnCommitCallbacks` blocks.
        self._capture_count = 0
        self._cleanup.callback(self._project.close)
        self._cleanup.callback(task_backend._app.close)
        self._receive_all_submits()
        for connection in connections.all():
            on_commit = functools.partial(self._on_commit, connection.on_commit)
            self._cleanup.enter_context(mock.patch.object(connection, "on_commit", on_commit))
        self._watch_transactions()
        # Without `start`, the test is assumed to compute its dates from the real time.
        if start is None:
            self._shift_run_after()
        self.eager = eager

    def _on_commit(self, register: Callable[..., None], func: Any, robust: bool = False) -> None:
        """Replaces a connection's `on_commit` method. `register` is the original method."""
        # A value that is not callable stays unwrapped, so that Django raises its usual error.
        register(_Callback(func) if callable(func) else func, robust)
        self._commit_if_eager()

    def _watch_transactions(self) -> None:
        """Makes the broker notice the end of `atomic` blocks, and `captureOnCommitCallbacks`."""
        exit_atomic = Atomic.__exit__
        capture = vars(TestCase)["captureOnCommitCallbacks"].__func__

        def exit_and_commit(block: Atomic, kind: Any, error: Any, trace: Any) -> None:
            exit_atomic(block, kind, error, trace)
            if kind is None:
                self._commit_if_eager()

        @contextmanager
        def counted_capture(case: type[TestCase], /, **options: Any) -> Iterator[Any]:
            with capture(case, **options) as callbacks:
                self._capture_count += 1
                try:
                    yield callbacks
                finally:
                    self._capture_count -= 1

        patches = (
            mock.patch.object(Atomic, "__exit__", exit_and_commit),
            mock.patch.object(TestCase, "captureOnCommitCallbacks", classmethod(counted_capture)),
        )
        for patch in patches:
            self._cleanup.enter_context(patch)

    def _commit_if_eager(self) -> None:
        """Simulates a commit, unless the code under test has a transaction open in any database."""
        if not self.eager or self._capture_count:
            return
        if not any(map(_has_own_transaction, connections.all(initialized_only=True))):
            with running_afterwards():
                _commit()

    def _shift_run_after(self) -> None:
        """Translates each task's `run_after` to the broker's clock.

        Programs compute `run_after` from the real time, but `advance` moves only the broker's time.
        A date that is an hour after the real time therefore becomes an hour after the broker's
        time.
        """
        spec_of_call = BackendOptions.spec_of_call

        def shifted(*args: Any) -> Any:
            spec = spec_of_call(*args)
            if spec.run_at is not None:
                self._catch_up()
                spec.run_at = self.now + (spec.run_at - timezone.now().astimezone(UTC))
            return spec

        self._cleanup.enter_context(mock.patch.object(BackendOptions, "spec_of_call", shifted))

    def run(self, app: App | None = None, *, replay: bool = False) -> int:
        """Runs tasks until none is ready, including the tasks that they enqueue.

        - `app`: a taskq app whose tasks are run instead of the Django project's tasks.
        - `replay`: as for `taskq.testing.Broker.run`.

        Returns the number of attempts that were run.
        """
        _commit()
        count = super().run(app or self._project, replay=replay)
        while _commit():
            count += super().run(app or self._project, replay=replay)
        return count

    def advance(self, duration: Duration) -> None:
        """Moves the broker's clock forward, so that retries, delays and schedules become due."""
        _commit()
        super().advance(duration)

    def sync_schedules(self) -> None:
        """Registers the schedules that are defined with `periodic`.

        The broker does not register them by itself. Otherwise any `advance` could start scheduled
        tasks, depending on the time of day at which the test runs.
        """
        self._project.sync_schedules()


class _Callback:
    """Wraps an `on_commit` callback so that it runs at most once.

    Django's `captureOnCommitCallbacks` also runs callbacks, and leaves them registered. Without
    this wrapper, the broker would run them again.
    """

    def __init__(self, function: Callable[[], object]) -> None:
        self._function = function
        self.was_called = False

    def __call__(self) -> None:
        if not self.was_called:
            self.was_called = True
            self._function()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._function, name)

    def __eq__(self, other: object) -> bool:
        return self._function == other

    def __hash__(self) -> int:
        return hash(self._function)


def _has_own_transaction(connection: Any) -> bool:
    """Returns whether the code under test, and not only a `TestCase`, has a transaction open."""
    return not all(block._from_testcase for block in connection.atomic_blocks)


def _commit() -> bool:
    """Simulates a commit by running the pending `on_commit` callbacks.

    Callbacks that are registered meanwhile are run too. Returns whether any callback was run.
    """
    due = []
    for connection in connections.all(initialized_only=True):
        if _has_own_transaction(connection):
            continue
        for _, callback, is_robust in connection.run_on_commit:
            if isinstance(callback, _Callback) and not callback.was_called:
                due.append((callback, is_robust))
    for callback, is_robust in due:
        try:
            callback()
        except Exception:
            if not is_robust:
                raise
            logging.getLogger("django.test").exception("A robust on_commit callback has failed.")
    if due:
        _commit()
    return bool(due)


class _RunInTest(DjangoRun):
    """A task attempt that sends `task_finished` in the test's thread, not in the background."""

    def _end(self, error: BaseException | None, value: object) -> None:
        self._send(error, value, status=None)


def _runner(backend: Backend, task: Task[..., Any]) -> Callable[..., Any]:
    """Wraps a Django task in a synchronous function that the broker can call.

    An async task is run with `async_to_sync`, so that its database queries use the test's thread.
    """

    def call(*args: Any, **kwargs: Any) -> object:
        run = _RunInTest(backend, task, args, kwargs)
        try:
            # Reset the language and the time zone, because a task in a real worker does not inherit
            # them from the code that enqueued it.
            language = translation.override(conf.settings.LANGUAGE_CODE)
            with language, timezone.override(None), _protected_transactions():
                context_args = run.begin()
                value = task.func(*context_args, *args, **kwargs)
                if inspect.iscoroutine(value):
                    value = async_to_sync(_awaited)(value)
            return run.succeed(value)
        except BaseException as error:
            run.fail(error)
            raise

    return call


@contextmanager
def _protected_transactions() -> Iterator[None]:
    """Keeps the test's transaction usable if a query fails inside the block.

    After a failed query, the block's changes are rolled back to a savepoint. After any other
    exception, the changes are kept, as they would be in a worker.
    """
    savepoints = []
    for connection in connections.all(initialized_only=True):
        if connection.in_atomic_block:
            savepoints.append((connection, connection.savepoint()))
    has_failed = False
    try:
        yield
    except DatabaseError as error:
        # A real failure has the driver's exception as its cause. An error from a mock does not.
        has_failed = error.__cause__ is not None
        raise
    finally:
        for connection, savepoint in savepoints:
            # PostgreSQL aborts the whole transaction after any failed query.
            is_aborted = has_failed and connection.vendor == "postgresql"
            if connection.needs_rollback or is_aborted:
                # Django refuses all queries while `needs_rollback` is set, so clear it first.
                connection.set_rollback(False)
                connection.savepoint_rollback(savepoint)


async def _awaited(coroutine: Awaitable[Any]) -> Any:
    return await coroutine
