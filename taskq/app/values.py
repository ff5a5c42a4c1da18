"""Defines `taskq.Value`, through which a running task publishes its state to other programs."""

from types import GenericAlias
from typing import TYPE_CHECKING, Any, Self, overload
from uuid import UUID

from taskq.app.sending import Addressee, Target
from taskq.app.signals import DeclaredType, check_text
from taskq.app.value_limit import value_size_max
from taskq.client.asynchronous import AsyncClient
from taskq.client.calls.moment import Duration
from taskq.client.core import finish
from taskq.client.features.talking import TimeLimit
from taskq.client.timeouts import timed_out
from taskq.errors import ErrorCode, PermissionDenied
from taskq.functions.context import current_task, outputs_of
from taskq.functions.encryption import opened
from taskq.functions.output import TEXT_SIZE_MAX
from taskq.messages import sealed
from taskq.messages.output import ReadValues, ValuePage
from taskq.results import FINAL_STATES
from taskq.workflows.runs.records.values import UNSET
from taskq.workflows.runs.run import running_step, running_workflow

if TYPE_CHECKING:
    import taskq
else:
    from taskq.loading import root_package as taskq


class Value[Sent = Any]:
    """A named piece of state that a task or workflow publishes.

        stage = taskq.Value("stage", str)

        stage.set("packing")    # in the task
        stage.get(handle)       # in any program

    - `name`: the name under which the value is stored.
    - `type`: the value's type. Values are stored as JSON, and converted like a task's arguments.

    The cluster keeps each task's latest value for as long as it keeps the task. Reading a value
    needs no worker. Raises TypeError or ValueError if the name is invalid.
    """

    __module__ = "taskq"
    if not TYPE_CHECKING:
        # At run time, accept any number of type arguments.
        __class_getitem__ = classmethod(GenericAlias)

    @overload
    def __init__(self, name: str, type: type[Sent]) -> None: ...
    @overload
    def __init__(self, name: str, type: object = ...) -> None: ...

    def __init__(self, name: str, type: object = UNSET) -> None:
        check_text(name, "name")
        self.name = name
        # The first argument is the prefix of errors such as "value stage: it has 9,000,000 bytes".
        self._type = DeclaredType(f"value {name}: it", type)

    def __repr__(self) -> str:
        return f"<Value {self.name}>"

    def set(self, value: Sent) -> None:
        """Publishes a new value for the running task, workflow or step.

        - `value`: the new value, which must match the declared type.

        This method does not wait, so it has no async version. The value is stored before the task
        ends, completes another step or answers a signal.

        Raises TypeError if the value does not match the type. Raises ValueError if it is too large,
        or if the task has too many values. After an error, the previous value remains.
        """
        try:
            context = current_task()
        except LookupError:
            raise LookupError(f"value {self.name}: set() works only in a task that runs") from None
        # The caller is a plain task, the body of a workflow, or a step inside a workflow.
        run = running_workflow()  # None unless the caller is the body of a workflow.
        step = running_step()  # None unless the caller is a step.
        if run is not None and run.is_halted:
            # Ignore calls from `finally` blocks that run because the workflow is being suspended.
            return
        enclosing_run = run  # The run to which the body or step belongs. None in a plain task.
        if enclosing_run is None and step is not None:
            enclosing_run = step.run
        try:
            data = self._type.packed(value)
            if len(data) > TEXT_SIZE_MAX:  # Smaller values are always allowed.
                self._type.check_size(len(data), value_size_max(context, len(data)))
        except (TypeError, ValueError) as error:
            if run is not None:
                run.final(error)  # Do not retry the workflow for this error.
            raise
        # A workflow repeats old calls of `set` when it is replayed. `order` is the call's position
        # in the workflow, so that a repeated call does not overwrite a newer value.
        order: list[int] = []
        # A direct run is a plain function call without a cluster, and is never replayed.
        if enclosing_run is not None and not enclosing_run.is_direct:
            is_in_step = run is None
            # A step shares its position with the code before it. The last item breaks that tie,
            # so that the step's value counts as newer.
            order = [*enclosing_run.order, int(is_in_step)]
        for output in outputs_of(context):  # A batch has one output for each of its tasks.
            output.set_value(self.name, data, order)
            # Send the value now, except from the body of a workflow that runs on a worker. There,
            # the workflow engine sends it at the next new step, wait or end.
            if run is None or run.is_direct:
                output.send_values()

    def get(
        self, of: Target, *, queue: str | None = None, app: taskq.App | None = None
    ) -> Sent | None:
        """Returns a task's current value, or None if the task has not set it.

        - `of`: a handle, a task's id, a unique key, or a spec with a unique key.
        - `queue`: the task's queue, if `of` is a unique key.
        - `app`: selects the cluster, if `of` is not a handle and the program uses several clusters.

        In a workflow, call it inside a step.

        Raises TypeError if the stored value does not match the type. It can also raise NotFound or
        DecryptionError.
        """
        watch = self.watch(of, queue=queue, app=app)
        client = watch.addressee.blocking_core(instead="get_async")
        return finish(watch.read(client))  # `finish` runs the coroutine in this thread.

    async def get_async(
        self, of: Target, *, queue: str | None = None, app: taskq.App | None = None
    ) -> Sent | None:
        """The async version of `get`."""
        watch = self.watch(of, queue=queue, app=app)
        return await watch.read(watch.addressee.async_core())

    def watch(
        self,
        of: Target,
        *,
        timeout: Duration | None = None,
        queue: str | None = None,
        app: taskq.App | None = None,
    ) -> ValueWatch[Sent]:
        """Returns an iterator over a task's current and later values. It supports `async for`.

            for current in stage.watch(handle):
                print(current)

        The iteration ends when the task ends. If the value changes faster than it is read,
        intermediate values are skipped.

        - `timeout`: how long the task may take to end. After that, iterating raises TimeoutError.

        The other arguments and errors are the same as for `get`.
        """
        run = running_workflow()
        if run is not None:
            text = f"value {self.name}: it may differ in each run of a workflow; read it in a step"
            raise run.final(RuntimeError(text))
        return ValueWatch(self.name, self._type, Addressee(of, queue, app, "of"), timeout)


class ValueWatch[Sent = Any]:
    """The iterator that `Value.watch` returns. It holds no resources, so it need not be closed."""

    def __init__(
        self, name: str, kind: DeclaredType, addressee: Addressee, timeout: Duration | None
    ) -> None:
        self.addressee = addressee
        self._type = kind
        self._limit = TimeLimit(timeout)
        # The next query to send. Its task id is empty until the task has been looked up.
        self._query = ReadValues(b"", name, reveal=True)
        # The cluster's latest reply, if any.
        self._page: ValuePage | None = None

    def __iter__(self) -> Self:
        return self

    def __aiter__(self) -> Self:
        return self

    def __next__(self) -> Sent:
        try:
            return finish(self._next(self.addressee.blocking_core("`async for`")))
        except StopAsyncIteration:
            raise StopIteration from None

    async def __anext__(self) -> Sent:
        return await self._next(self.addressee.async_core())

    async def read(self, client: AsyncClient) -> Sent | None:
        """Returns the current value, or None if the task has not set it."""
        page: ValuePage = await client.call(await self._next_query(client))
        return self._decoded(page) if page.values else None

    async def _next(self, client: AsyncClient) -> Sent:
        """Waits for the next value. Raises StopAsyncIteration once the task has ended."""
        while self._page is None or self._page.state not in FINAL_STATES:
            query = await self._next_query(client)
            # Time out if no time is left, but always read at least once.
            if self._page is not None and not self._limit.left:
                task_id = UUID(bytes=query.task_id)
                text = f"task {task_id} has not ended within {self._limit.seconds:g} s"
                raise await timed_out(client, task_id.bytes, self._limit.seconds, text)
            page: ValuePage = await self._limit.wait(client, query)
            self._page = page
            self._query = query._replace(version=page.version)
            if page.values and page.version != query.version:
                return self._decoded(page)
        raise StopAsyncIteration

    async def _next_query(self, client: AsyncClient) -> ReadValues:
        """Returns the next query. The first call looks up the task's id."""
        if not self._query.task_id:
            task_id = await self.addressee.task_id(client, self._limit)
            self._query = self._query._replace(task_id=task_id)
        return self._query

    def _decoded(self, page: ValuePage) -> Sent:
        name, _, data = page.values[0]
        clear = opened_value(self.addressee, self._query.task_id, name, data)
        value: Sent = self._type.read(clear)
        return value


def opened_value(addressee: Addressee, task_id: bytes, name: str, data: bytes | None) -> bytes:
    """Decrypts a value that the cluster has returned, and returns its JSON.

    Raises DecryptionError, or PermissionDenied if the cluster has withheld the data.
    """
    if data is None:
        text = f"value {name}: the task has hide_args, so a viewer's key cannot read it"
        raise PermissionDenied(ErrorCode.PERMISSION_DENIED.value, text)
    return opened(addressee.encryption, data, sealed.VALUE, task_id, name.encode())
