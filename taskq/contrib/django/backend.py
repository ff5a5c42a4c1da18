"""The backend of Django's tasks: submits them to the cluster, and reads their results."""

from __future__ import annotations

import contextlib
import functools
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any
from uuid import UUID

from django.core import checks
from django.db import connections
from django.utils import timezone

from taskq.app.application import App
from taskq.client import Client
from taskq.client.calls.moment import Duration
from taskq.client.identifier import new_task_id
from taskq.client.runtime.current_run import refuse_in_workflow
from taskq.client.submission import TaskSpec
from taskq.client.views import TaskStatus
from taskq.commands import DescribeTask, SubmitTask
from taskq.contrib.django import discovery, results
from taskq.contrib.django.commit import after_commit
from taskq.contrib.django.framework import (
    BaseTaskBackend,
    InvalidTask,
    Task,
    TaskResult,
    TaskResultDoesNotExist,
    errors_of_both,
    signals_named,
)
from taskq.contrib.django.options import TaskWithOptions, read_options
from taskq.errors import ErrorCode, InvalidRequest, NotFound, Refusal, TaskqError, as_exception
from taskq.functions.encryption import Encrypted, opened, place_of_payload
from taskq.limits import FRAME_SIZE_MAX, KIB, MIB
from taskq.messages import sealed
from taskq.messages.flow import NewTask
from taskq.outbox.adding import add
from taskq.outbox.entries import decode
from taskq.outbox.in_django import join
from taskq.outbox.table import RowState
from taskq.primitives.tracebacks import hides_variables
from taskq.results import TaskState
from taskq.typed.codec import JSON

# For smaller arguments it is not worth asking the cluster for its limit inside a transaction.
_ASKED_SIZE_MIN = 64 * KIB
# With the outbox, a transaction must not wait for the cluster for what every default limit allows.
_OUTBOX_ASKED_SIZE_MIN = MIB
_CHECK_TIMEOUT_SECS = 2.0


class Backend(BaseTaskBackend):
    """Named in the setting `TASKS`. Raises ImproperlyConfigured for invalid `OPTIONS`."""

    task_class = TaskWithOptions

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    @hides_variables
    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        self.configured = read_options(alias, params)
        # `queues` is a set, and a worker serves queues in order.
        self.queue_order: list[str] = list(params.get("QUEUES", self.queues))

    @property
    def client(self) -> Client:
        """The client of the cluster, for what Django's tasks lack: `client.cancel(result.id)`."""
        return self._app.client

    @property
    def _app(self) -> App:
        options = self.configured
        return _shared_app(options.url, options.request_timeout, options.codec)

    def check(self, **kwargs: Any) -> Iterator[Any]:
        """For `manage.py check`: whether the url is valid. Connects to nothing."""
        try:
            Client(self.configured.url).close()
        except (TypeError, ValueError) as error:
            yield checks.Error(f"TASKS[{self.alias!r}]: {error}", id="taskq.E001")

    @errors_of_both()
    def validate_task(self, task: Task[..., Any]) -> None:
        """Raises InvalidTask if Django or the cluster would refuse the task's options."""
        super().validate_task(task)
        try:
            self.configured.spec(task).command()
        except (TypeError, ValueError, InvalidRequest) as error:
            raise InvalidTask(f"{task.module_path}: {error}") from None
        discovery.note(task)

    def enqueue(
        self, task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> TaskResult[Any]:
        """Submits a task; inside a transaction at its commit. Raises as `Client.submit`."""
        refuse_in_workflow("enqueue")
        self.validate_task(task)
        result = results.new_result(task, str(UUID(bytes=new_task_id())), args, kwargs)
        results.update(result, backend=self.alias)
        spec = self.configured.spec_of_call(result, results.headers_of(task))

        def tell() -> None:
            results.update(result, enqueued_at=timezone.now())
            for signal in signals_named("task_enqueued"):
                signal.send(type(self), task_result=result)

        def submit() -> None:
            self.client.submit_spec(spec)
            tell()

        if not self.configured.of(task, "enqueue_on_commit"):
            submit()
        elif self.configured.databases:
            self._check_size(len(spec.payload), _OUTBOX_ASKED_SIZE_MIN)
            self._add_to_outbox(spec, tell)
        else:
            self._check_size(len(spec.payload), _ASKED_SIZE_MIN)
            after_commit(submit)
        return result

    def _add_to_outbox(self, spec: TaskSpec, tell: Callable[[], None]) -> None:
        """Uses the first of the databases that is in a transaction. If none is, the row waits for
        the transactions of other databases, as a submit does."""
        listed = [connections[alias] for alias in self.configured.databases]
        inside = [
            one for one in listed if one.in_atomic_block or (one.connection and not one.autocommit)
        ]
        connection = (inside or listed)[0]

        def write() -> None:
            add(connection, spec, app=self._app)
            connection.on_commit(tell) if connection.in_atomic_block else tell()

        write() if inside else after_commit(write)

    def _check_size(self, size: int, asked_size_min: int) -> None:
        """Raises while the transaction can still be rolled back. After the commit, the error would
        stop the later submits, or leave a refused row."""
        channel = self.client.core.channel
        if size > asked_size_min:
            deadline = time.monotonic() + _CHECK_TIMEOUT_SECS
            with contextlib.suppress(TaskqError):  # the submit reports it
                # A new connection may answer before the channel has taken it over.
                while not channel.connected and (left := deadline - time.monotonic()) > 0:
                    self.client.ping(timeout=left)
        if (size_max := channel.payload_size_max) is not None and size > size_max:
            text = f"the arguments have {size} bytes; the limit is {size_max} (payload_size_max)"
            raise as_exception(Refusal(ErrorCode.PAYLOAD_TOO_LARGE, text))

    @errors_of_both()
    def get_result(self, result_id: str) -> TaskResult[Any]:
        """What the cluster knows of a task. Raises TaskResultDoesNotExist, also for a task that is
        not one of this project's, and DecryptionError."""
        try:
            task_id = UUID(str(result_id))
        except ValueError:
            raise TaskResultDoesNotExist(result_id) from None
        if self.configured.databases:
            with contextlib.suppress(NotFound):
                return self._result_of(self.client.status(task_id))
            if (unsent := self._in_outbox(task_id)) is not None:
                return unsent
        try:  # also if a relay has sent and deleted the row meanwhile
            return self._result_of(self.client.status(task_id))
        except NotFound:
            raise TaskResultDoesNotExist(result_id) from None

    def _in_outbox(self, task_id: UUID) -> TaskResult[Any] | None:
        """The result of a task whose row is still to be sent. Raises TaskResultDoesNotExist with
        the reason if the row was refused."""
        for alias in self.configured.databases:
            if (found := join(connections[alias]).table.about(str(task_id))) is None:
                continue
            row, state = found
            if state is RowState.REFUSED:
                raise TaskResultDoesNotExist(
                    f"{task_id}: row {row.id} of the outbox was refused: {row.error}"
                )
            entry = decode(row.body)
            if isinstance(entry, SubmitTask | NewTask) and (
                task := discovery.find_task(entry.name, self.configured.include)
            ):
                task = results.as_enqueued(task, self.alias, entry.queue, entry.headers)
                place = place_of_payload(entry.name, entry.headers)
                call = JSON.decode(opened(self.configured.codec, entry.payload, *place) or b"{}")
                args, kwargs = call.get("args", ()), call.get("kwargs", {})
                return results.new_result(task, str(task_id), args, kwargs)
        return None

    def _result_of(self, status: TaskStatus) -> TaskResult[Any]:
        task = discovery.find_task(status.name, self.configured.include)
        if task is None:
            raise TaskResultDoesNotExist(f"{status.id}: the project has no task {status.name!r}")
        task = results.as_enqueued(task, self.alias, status.queue, status.headers)
        kept = JSON.decode(self._kept(status) or b"{}")
        args, kwargs = kept.get("args", ()), kept.get("kwargs", {})
        result = results.new_result(task, str(status.id), args, kwargs)
        results.take_status(result, status)
        results.update(result, _return_value=kept.get("return_value"))
        return result

    def _kept(self, status: TaskStatus) -> bytes | None:
        """The result of a completed task, else its whole payload if that can be read."""
        keys = self.configured.codec
        if status.state is TaskState.COMPLETED:
            result = self.client.result(status.id)
            return result and opened(keys, result, sealed.RESULT, status.id.bytes)
        payload = status.payload
        if payload is not None and len(payload) < status.size:
            payload = self.client.call(DescribeTask(status.id.bytes, FRAME_SIZE_MAX // 2)).payload
        if payload is None or len(payload) != status.size:
            return None
        return opened(keys, payload, *place_of_payload(status.name, status.headers))


@functools.cache
@hides_variables
def _shared_app(url: str | None, timeout: Duration, codec: Encrypted | None) -> App:
    """Django makes a backend for each thread and each async request. They share a connection."""
    return App(url, timeout=timeout, codec=codec or "json")
