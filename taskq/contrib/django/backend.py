"""The backend for Django's task framework. It submits tasks to taskq and reads their results.

By default, a task that is enqueued inside a transaction is submitted after the commit. With the
option `outbox`, the task is instead written to a database table as part of the transaction. A relay
then sends the committed rows to the cluster.
"""

import contextlib
import functools
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any
from uuid import UUID

from django.core import checks
from django.db import connections
from django.utils import timezone

from taskq.app.application import App
from taskq.client import Client
from taskq.client.calls.moment import Duration
from taskq.client.identifier import new_task_id
from taskq.client.runtime import eager
from taskq.client.runtime.current_run import refuse_in_workflow
from taskq.client.submission import TaskSpec
from taskq.client.views import TaskStatus
from taskq.commands import DescribeTask, SubmitTask
from taskq.contrib.django import discovery, results
from taskq.contrib.django.commit import after_commit, submit_after_commit, submit_now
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
from taskq.contrib.django.submits import Submit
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

if TYPE_CHECKING:
    from django.db.backends.base.base import BaseDatabaseWrapper

# If a task's arguments are larger than this, `enqueue` connects to the cluster to learn the size
# limit. Smaller arguments are unlikely to exceed the limit, so they do not justify that delay.
_CONNECT_THRESHOLD = 64 * KIB
# Replaces `_CONNECT_THRESHOLD` when the outbox is used. It is higher, because with an outbox a
# transaction should not have to wait for the cluster. By default, every cluster accepts this size.
_OUTBOX_CONNECT_THRESHOLD = MIB
_CHECK_TIMEOUT_SECS = 2.0


class Backend(BaseTaskBackend):
    """A Django task backend that runs tasks on taskq. Name it in the setting `TASKS`.

    - `alias`: the backend's key in `TASKS`.
    - `params`: the backend's entry in `TASKS`.

    Raises `ImproperlyConfigured` if the entry's `OPTIONS` are invalid.
    """

    task_class = TaskWithOptions

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    @hides_variables
    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        self.configured = read_options(alias, params)
        # Django stores `queues` as a set, but a worker serves the queues in the configured order.
        self.queue_order: list[str] = list(params.get("QUEUES", self.queues))
        self._last_valid_task: Task[..., Any] | None = None

    @property
    def client(self) -> Client:
        """The taskq client, for operations that Django lacks, such as `cancel(result.id)`."""
        return self._app.client

    @property
    def _app(self) -> App:
        options = self.configured
        return _shared_app(options.url, options.request_timeout, options.codec)

    def check(self, **kwargs: Any) -> Iterator[checks.CheckMessage]:
        """Validates the URL for `manage.py check`, without connecting to the cluster."""
        try:
            Client(self.configured.url).close()
        except (TypeError, ValueError) as error:
            yield checks.Error(f"TASKS[{self.alias!r}]: {error}", id="taskq.E001")

    @errors_of_both()
    def validate_task(self, task: Task[..., Any]) -> None:
        """Raises InvalidTask if Django or the cluster would refuse the task's options."""
        super().validate_task(task)
        if task is self._last_valid_task:  # a task is frozen, and `enqueue` validates it each time
            return
        try:
            self.configured.spec(task).command()  # building the command validates the options
        except (TypeError, ValueError, InvalidRequest) as error:
            raise InvalidTask(f"{task.module_path}: {error}") from None
        discovery.note(task)  # registers the task, so that it can be found by name
        self._last_valid_task = task

    def enqueue(
        self, task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> TaskResult[Any]:
        """Submits a task, and returns its `TaskResult`.

        Inside a transaction, the task is sent after the commit, unless `enqueue_on_commit` is off.
        Raises `InvalidTask` for invalid options, and otherwise the same errors as `Client.submit`.
        """
        refuse_in_workflow("enqueue")
        self.validate_task(task)
        result = results.new_result(task, str(UUID(bytes=new_task_id())), args, kwargs)
        results.update(result, backend=self.alias)
        spec = self.configured.spec_of_call(result, results.headers_of(task))

        def announce() -> None:
            results.update(result, enqueued_at=timezone.now())
            for signal in signals_named("task_enqueued"):
                signal.send(type(self), task_result=result)

        if not self.configured.of(task, "enqueue_on_commit"):
            submit_now(Submit(self.client, spec, announce))
        elif self.configured.databases:  # the option `outbox` is set
            self._check_size(len(spec.payload), _OUTBOX_CONNECT_THRESHOLD)
            self._add_to_outbox(spec, announce)
        else:
            self._check_size(len(spec.payload), _CONNECT_THRESHOLD)
            submit_after_commit(Submit(self.client, spec, announce))
        return result

    def _add_to_outbox(self, spec: TaskSpec, announce: Callable[[], None]) -> None:
        """Writes a task to an outbox, and calls `announce` after the commit.

        Several databases may have an outbox. The first one with an open transaction is used.

        If none has an open transaction, the first outbox is used. The write is then postponed until
        the project's other databases have committed.
        """
        candidates = [connections[alias] for alias in self.configured.databases]
        in_transaction = [candidate for candidate in candidates if _is_in_transaction(candidate)]
        connection = in_transaction[0] if in_transaction else candidates[0]

        def write() -> None:
            with eager.running_afterwards():
                add(connection, spec, app=self._app)
                if connection.in_atomic_block:
                    connection.on_commit(announce)
                else:
                    announce()

        if in_transaction:
            write()
        else:
            after_commit(write)

    def _check_size(self, size: int, connect_threshold: int) -> None:
        """Rejects oversized arguments while the transaction can still be rolled back.

        Without this check, the cluster would refuse the task only after the commit. The task
        would then be missing, or remain as a refused row in the outbox.

        The client learns the size limit when it connects. This method opens a connection only if
        `size` exceeds `connect_threshold`.
        """
        channel = self.client.core.channel
        if size > connect_threshold:
            deadline = time.monotonic() + _CHECK_TIMEOUT_SECS
            with contextlib.suppress(TaskqError):  # submitting the task will report the error
                # A ping opens the connection. It can return just before `connected` becomes true,
                # so it may have to be repeated.
                while not channel.connected:
                    remaining = deadline - time.monotonic()
                    if remaining <= 0:
                        break
                    self.client.ping(timeout=remaining)
        size_max = channel.payload_size_max
        if size_max is not None and size > size_max:
            text = f"the arguments have {size} bytes; the limit is {size_max} (payload_size_max)"
            raise as_exception(Refusal(ErrorCode.PAYLOAD_TOO_LARGE, text))

    @errors_of_both()
    def get_result(self, result_id: str) -> TaskResult[Any]:
        """Returns the current `TaskResult` of the task with the id `result_id`.

        Raises `TaskResultDoesNotExist` if the task is unknown or does not belong to this project.
        Raises `DecryptionError` if the task's data cannot be decrypted.
        """
        try:
            task_id = UUID(str(result_id))
        except ValueError:
            raise TaskResultDoesNotExist(result_id) from None
        if self.configured.databases:
            with contextlib.suppress(NotFound):
                return self._result_of(self.client.status(task_id))
            if (unsent := self._in_outbox(task_id)) is not None:
                return unsent
        # Without an outbox, this is the only query. With an outbox, the query is repeated, because
        # a relay may have moved the task to the cluster between the two lookups above.
        try:
            return self._result_of(self.client.status(task_id))
        except NotFound:
            raise TaskResultDoesNotExist(result_id) from None

    def _in_outbox(self, task_id: UUID) -> TaskResult[Any] | None:
        """Returns the result of a task that is still in an outbox, and otherwise None.

        If the task's row was refused, raises `TaskResultDoesNotExist` with the reason.
        """
        for alias in self.configured.databases:
            found = join(connections[alias]).table.about(str(task_id))
            if found is None:
                continue
            row, state = found
            if state is RowState.REFUSED:
                raise TaskResultDoesNotExist(
                    f"{task_id}: row {row.id} of the outbox was refused: {row.error}"
                )
            entry = decode(row.body)
            if not isinstance(entry, SubmitTask | NewTask):
                continue  # the row does not submit a task; it may hold a workflow signal
            task = discovery.find_task(entry.name, self.configured.include)
            if task:
                task = results.as_enqueued(task, self.alias, entry.queue, entry.headers)
                # `opened` decrypts the payload, if necessary. For that, it needs the task's name
                # and content type, which together are called the payload's place.
                place = place_of_payload(entry.name, entry.headers)
                payload = opened(self.configured.codec, entry.payload, *place)
                call = results.decoded(payload)
                args = call.get("args", ())
                kwargs = call.get("kwargs", {})
                return results.new_result(task, str(task_id), args, kwargs)
        return None

    def _result_of(self, status: TaskStatus) -> TaskResult[Any]:
        """Builds Django's `TaskResult` from the cluster's status of a task."""
        task = discovery.find_task(status.name, self.configured.include)
        if task is None:
            raise TaskResultDoesNotExist(f"{status.id}: the project has no task {status.name!r}")
        task = results.as_enqueued(task, self.alias, status.queue, status.headers)
        stored = results.decoded(self._stored_json(status))
        args = stored.get("args", ())
        kwargs = stored.get("kwargs", {})
        result = results.new_result(task, str(status.id), args, kwargs)
        results.apply_status(result, status)
        results.update(result, _return_value=stored.get("return_value"))
        return result

    def _stored_json(self, status: TaskStatus) -> bytes | None:
        """Returns the decrypted result of a completed task, or the payload of any other task.

        Both are JSON objects with the task's arguments. Returns None if the data is unavailable.
        """
        keys = self.configured.codec
        if status.state is TaskState.COMPLETED:
            result = self.client.result(status.id)
            if not result:
                return result
            return opened(keys, result, sealed.RESULT, status.id.bytes)
        payload = status.payload
        if payload is not None and len(payload) < status.size:
            # The status contains only the beginning of a large payload. Ask for as much as a query
            # can return.
            payload = self.client.call(DescribeTask(status.id.bytes, FRAME_SIZE_MAX // 2)).payload
        if payload is None or len(payload) != status.size:
            return None
        return opened(keys, payload, *place_of_payload(status.name, status.headers))


def _is_in_transaction(connection: BaseDatabaseWrapper) -> bool:
    """Returns whether a database connection is in an atomic block or has autocommit turned off."""
    if connection.in_atomic_block:
        return True
    return bool(connection.connection) and not connection.autocommit


@functools.cache
@hides_variables
def _shared_app(url: str | None, timeout: Duration, codec: Encrypted | None) -> App:
    """Returns the `App` for these options.

    Django creates a backend for each thread and each async request. Caching the `App` lets those
    backends share one connection.
    """
    return App(url, timeout=timeout, codec=codec or "json")
