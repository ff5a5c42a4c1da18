"""Values: the latest state that a task has published under a name."""

from __future__ import annotations

from types import GenericAlias
from typing import TYPE_CHECKING, Any, Generic, Self, overload
from uuid import UUID

from taskq.app.sending import Addressee, Target
from taskq.app.signals import DeclaredType, Sent, check_text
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
from taskq.workflows.runs.run import running_step, running_workflow

if TYPE_CHECKING:
    from taskq.app.application import App


class Value(Generic[Sent]):
    """State that a task or workflow publishes: `stage = taskq.Value("stage", str)`.

    Each task keeps the latest value under the name, for as long as the task is kept. It is written
    as JSON and converted by `type`, as the arguments of a task are. Reading it needs no worker.
    """

    __module__ = "taskq"
    if not TYPE_CHECKING:
        __class_getitem__ = classmethod(GenericAlias)

    @overload
    def __init__(self, name: str, type: type[Sent]) -> None: ...
    @overload
    def __init__(self, name: str, type: object = ...) -> None: ...

    def __init__(self, name: str, type: Any = Any) -> None:
        check_text(name, "name")
        self.name = name
        self._type = DeclaredType(f"value {name}: it", type)

    def __repr__(self) -> str:
        return f"<Value {self.name}>"

    def set(self, value: Sent) -> None:
        """In a task, a workflow or a step: publishes the value. It does not wait, so coroutines
        call it, too. The value is stored before the task's next step result, answer or end.

        Raises TypeError if the value does not fit its type, and ValueError if it is too large or
        the task has too many. The earlier value then stays.
        """
        try:
            context = current_task()
        except LookupError:
            raise LookupError(f"value {self.name}: set() works only in a task that runs") from None
        run, step = running_workflow(), running_step()
        if run is not None and run.is_halted:  # in a `finally` that a suspension unwinds
            return
        owner = run or (step.run if step else None)
        try:
            data = self._type.packed(value)
            if len(data) > TEXT_SIZE_MAX:
                self._type.check_size(len(data), value_size_max(context, len(data)))
        except (TypeError, ValueError) as error:
            if run is not None:
                run.final(error)
            raise
        order = [] if owner is None or owner.is_direct else [*owner.order, int(run is None)]
        for output in outputs_of(context):
            output.set_value(self.name, data, order)
            if run is None or run.is_direct:
                output.send_values()

    def get(self, of: Target, *, queue: str | None = None, app: App | None = None) -> Sent | None:
        """The value of a task, or None if it has set none. `of`, `queue` and `app` name the task as
        in `Signal.send`. In a workflow, call it inside a step.

        Raises NotFound, DecryptionError, and TypeError if the value does not fit the type.
        """
        watch = self.watch(of, queue=queue, app=app)
        return finish(watch.read(watch.addressee.blocking_core("get_async")))

    async def get_async(
        self, of: Target, *, queue: str | None = None, app: App | None = None
    ) -> Sent | None:
        """`get` for asyncio code."""
        watch = self.watch(of, queue=queue, app=app)
        return await watch.read(watch.addressee.async_core())

    def watch(
        self,
        of: Target,
        *,
        timeout: Duration | None = None,
        queue: str | None = None,
        app: App | None = None,
    ) -> ValueWatch[Sent]:
        """The present value of a task and each later one, for `for` or `async for`. If the value
        changes faster than it is read, only the latest is seen. The loop ends with the task.

        It raises TimeoutError if the task has not ended after `timeout`, and what `get` raises.
        """
        if (run := running_workflow()) is not None:
            text = f"value {self.name}: it may differ in each run of a workflow; read it in a step"
            raise run.final(RuntimeError(text))
        return ValueWatch(self.name, self._type, Addressee(of, queue, app, "of"), timeout)


class ValueWatch(Generic[Sent]):
    """Follows one value of one task. It holds nothing in the cluster, so it need not be closed."""

    def __init__(
        self, name: str, kind: DeclaredType, addressee: Addressee, timeout: Duration | None
    ) -> None:
        self.addressee, self._type, self._limit = addressee, kind, TimeLimit(timeout)
        self._question = ReadValues(b"", name, reveal=True)
        # The last reply; None before the first.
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
        """The present value, or None."""
        page: ValuePage = await client.call(await self._addressed(client))
        return self._decoded(page) if page.values else None

    async def _next(self, client: AsyncClient) -> Sent:
        while self._page is None or self._page.state not in FINAL_STATES:
            question = await self._addressed(client)
            if self._page is not None and not self._limit.left:
                task = UUID(bytes=question.task_id)
                text = f"task {task} has not ended within {self._limit.seconds:g} s"
                raise await timed_out(client, task.bytes, self._limit.seconds, text)
            self._page = page = await self._limit.wait(client, question)
            self._question = question._replace(version=page.version)
            if page.values and page.version != question.version:
                return self._decoded(page)
        raise StopAsyncIteration

    async def _addressed(self, client: AsyncClient) -> ReadValues:
        if not self._question.task_id:
            task_id = await self.addressee.task_id(client, self._limit)
            self._question = self._question._replace(task_id=task_id)
        return self._question

    def _decoded(self, page: ValuePage) -> Sent:
        name, _, data = page.values[0]
        clear = opened_value(self.addressee, self._question.task_id, name, data)
        value: Sent = self._type.read(clear)
        return value


def opened_value(addressee: Addressee, task_id: bytes, name: str, data: bytes | None) -> bytes:
    """The JSON of a value from the cluster. Raises PermissionDenied and DecryptionError."""
    if data is None:
        text = f"value {name}: the task has hide_args, so a viewer's key cannot read it"
        raise PermissionDenied(ErrorCode.PERMISSION_DENIED.value, text)
    return opened(addressee.encryption, data, sealed.VALUE, task_id, name.encode())
