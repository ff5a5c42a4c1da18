"""Runs each operation of an agent, such as a request or a tool call, as a step."""

from __future__ import annotations

import asyncio
import copy
import threading
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Executor, Future
from contextvars import ContextVar
from dataclasses import replace
from functools import partial
from typing import Any, Literal

from pydantic import ValidationError
from pydantic_ai import (
    Agent,
    ModelMessage,
    ModelResponse,
    RetryFeedbackPart,
    RunContext,
    RunUsage,
    ToolFailed,
)
from pydantic_ai.durable_exec import (
    JSON_CODEC,
    BoundDurableOperation,
    CapabilityOperationId,
    DurableOperation,
    DurableOperationBackend,
    DurableOperationId,
    EventStreamHandlerId,
    JournalOperationNamer,
    ModelRequestId,
    ToolsetCallToolId,
    ToolsetGetToolsId,
    ToolsetValidateToolArgumentsId,
    durable_unit_scope,
    record_durable_unit,
)

from taskq.client.runtime.current_run import current_workflow
from taskq.contrib.pydantic_ai.calls import refusals_in, stored_call
from taskq.contrib.pydantic_ai.deps import watching_deps
from taskq.contrib.pydantic_ai.failures import failure_of, rebuilt
from taskq.contrib.pydantic_ai.loop import is_data, is_opened_here, is_shared, on_shared_loop
from taskq.contrib.pydantic_ai.names import AgentRun, agent_runs, place_of
from taskq.contrib.pydantic_ai.options import options_of
from taskq.contrib.pydantic_ai.steps import Data, step
from taskq.functions.context import begin_again, current_task, take_back
from taskq.functions.hooks.around import capture, capture_async
from taskq.functions.interruption import ThreadInterruption, await_within, call_within
from taskq.workflows.coroutines.conductor import conductor_for
from taskq.workflows.runs.attempts import OF_WORKFLOW
from taskq.workflows.runs.errors import CancelRequested, StepFailed
from taskq.workflows.runs.run import Run, running_step
from taskq.workflows.runs.values import problem_of
from taskq.workflows.steps import cancel_requested

# Whether the running step is a request to a model.
is_in_request: ContextVar[bool] = ContextVar("taskq_agent_request", default=False)

Handler = Callable[[], Awaitable[Any]]

# How soon a request notices a cancel that another asyncio task of its workflow has got.
_LOOK_SECS = 0.1
# The attribute of an exception from which the library takes the beginning of a response.
_STREAMED = "_pydantic_ai_streamed_before_failing"
_NOT_MADE = "The call was not made."


class StepBackend(DurableOperationBackend[None]):
    """The backend of the agent with this name.
    `streams`: whether its requests write their text."""

    def __init__(self, agent: str, *, streams: bool) -> None:
        self.agent, self.streams = agent, streams

    def bind(self, operation: DurableOperation[Any, Any, Any]) -> _Operation:
        return _Operation(self, operation)

    def config_for_tool(
        self, operation: DurableOperation[Any, Any, Any], *, tool: object | None, tool_name: str
    ) -> Literal[False] | None:
        return None

    def registrations(self) -> Sequence[Callable[..., object]]:
        return ()

    def execution_attempt(self) -> int:
        return current_task().attempt


class _Operation(BoundDurableOperation[Any, Any, Any]):
    def __init__(self, backend: StepBackend, operation: DurableOperation[Any, Any, Any]) -> None:
        self._backend, self._operation = backend, operation
        self._is_request = isinstance(operation.operation_id, ModelRequestId)

    @property
    def operation(self) -> DurableOperation[Any, Any, Any]:
        return self._operation

    async def __call__(self, params: Any, *, config: object | None = None) -> Any:
        if current_workflow.get(None) is None:  # inside another step, which stores what it needs
            return await self._operation.handler(params)
        run, runs = agent_runs()
        ctx: RunContext[Any] = params.ctx if hasattr(params, "ctx") else params.run_context
        own = runs.of(self._backend.agent, ctx)
        stopped: ModelResponse | None = None
        while True:
            # After a request was stopped, the next step raises the cancel. If another asyncio task
            # has got that, and the workflow goes on, the model is asked again.
            try:
                result, is_stopped = await self._step(run, own, params, ctx)
            except CancelRequested as cancel:
                own.is_cancelled = True
                if stopped is not None and stopped.parts:  # for the run's messages and usage
                    setattr(cancel, _STREAMED, stopped)
                raise
            if stopped is not None:
                ctx.usage.incr(stopped.usage)
            if not is_stopped:
                return result
            stopped = result

    async def _step(
        self, run: Run, own: AgentRun, params: Any, ctx: RunContext[Any]
    ) -> tuple[Any, bool]:
        """The result of the operation, and whether a cancel has stopped it."""
        operation_id = self._operation.operation_id
        name = own.name(_what(operation_id, params, ctx))
        _refuse_if_late(run, own, name, operation_id, ctx)
        rejected = _note_request(own, name, ctx, params.messages) if self._is_request else []
        options, has_run = OF_WORKFLOW, False
        if isinstance(operation_id, ToolsetCallToolId) and name not in run.history.steps:
            options = options_of(getattr(params, "tool", params).tool_def)

        async def call() -> Data:
            nonlocal has_run
            has_run = True
            for earlier in rejected if self._backend.streams else ():
                take_back(run.context, earlier)
            try:
                data = await self._run(run, own, params, ctx, options.timeout)
            except Exception as error:  # noqa: BLE001 - raised again
                begin_again(run.context, name)  # a retry or a fallback gives another answer
                raise failure_of(run, error, options)  # noqa: B904 - it is that error, or its cause
            if self._is_request and len(ctx.messages) > 1:
                data["refused"] = refusals_in(own, ctx.messages[-1])
            if self._is_request and ctx.run_step == 1 and own.digest:
                data["prompt"] = own.digest
            return data

        try:
            stored = await step(name, call, options._replace(timeout=None))
        except StepFailed as failed:
            raise rebuilt(run, failed)  # noqa: B904 - it has its cause
        finally:
            record_durable_unit(executed=has_run)
            own.is_replaying = not has_run and own.is_replaying is not False
        try:
            if "usage" in stored:
                ctx.usage.incr(JSON_CODEC.load(RunUsage, stored["usage"]))
            return self._operation.result_codec.load(stored["result"]), "stopped" in stored
        except (ValidationError, KeyError) as error:
            raise run.steps.changed(
                name, f"cannot be decoded: its value{problem_of(error)}"
            ) from None

    async def _run(
        self, run: Run, own: AgentRun, params: Any, ctx: RunContext[Any], limit_ms: int | None
    ) -> Data:
        operation, before, is_stopped = self._operation, None, False
        if is_tool := isinstance(operation.operation_id, ToolsetCallToolId):
            # An agent inside the tool may add to the usage. Other tools run meanwhile, and later
            # runs do not call this one, so it counts on a copy, and the difference is stored.
            before = copy.deepcopy(params.ctx.usage)
            params = replace(params, ctx=replace(params.ctx, usage=copy.deepcopy(before)))
        tool = getattr(params, "tool", None)
        is_in_thread = is_tool and not getattr(tool, "is_async", True)
        handler = partial(operation.handler, params)
        if limit_ms:
            handler = partial(_call_in_time, limit_ms, handler, is_in_thread=is_in_thread)
        stays = is_in_thread or is_opened_here(tool) or not is_data(ctx.deps)
        if (operation.config_role == "model" or not stays) and is_shared(run, ctx.agent):
            handler = partial(on_shared_loop, run, handler)
        if is_tool:
            handler = partial(_call_to_its_end, run, own, handler, is_in_thread=is_in_thread)
        token = is_in_request.set(self._is_request)
        try:
            with durable_unit_scope():
                if self._is_request:
                    result, is_stopped = await _request_until_cancel(run, handler)
                elif is_tool and not run.is_direct:
                    with watching_deps(ctx.deps, self._backend.agent, params.name):
                        result = await handler()
                else:
                    result = await handler()
        finally:
            is_in_request.reset(token)
        stored = {"result": operation.result_codec.dump(result)}
        if is_stopped:
            stored["stopped"] = True
        if before is not None and params.ctx.usage != before:
            stored["usage"] = JSON_CODEC.dump(RunUsage, params.ctx.usage - before)
        return stored


async def replay_step(own: AgentRun, name: str, ctx: RunContext[Any]) -> Data:
    """Passes a stored step of a tool without its operation."""

    async def never() -> Data:
        raise AssertionError("the step is stored")

    own.passed.add(name)
    try:
        stored = await step(name, never)
    except StepFailed as failed:
        raise rebuilt(agent_runs()[0], failed)  # noqa: B904 - it has its cause
    finally:
        record_durable_unit(executed=False)
    if "usage" in stored:
        ctx.usage.incr(JSON_CODEC.load(RunUsage, stored["usage"]))
    return stored


def _refuse_if_late(
    run: Run, own: AgentRun, name: str, operation: DurableOperationId, ctx: RunContext[Any]
) -> None:
    """A call gets no new step once the model has been told its outcome."""
    is_validation = isinstance(operation, ToolsetValidateToolArgumentsId)
    if name in run.history.steps or not (is_validation or isinstance(operation, ToolsetCallToolId)):
        return
    call = stored_call(own, ctx, ctx.tool_call_id)
    if call is not None and (call.is_closed or (is_validation and call.is_finished(ctx))):
        raise ToolFailed(_NOT_MADE)


def _note_request(
    own: AgentRun, name: str, ctx: RunContext[Any], sent: list[ModelMessage]
) -> list[str]:
    """The step `name` asks the model. Returns the steps of the response that it replaces, because a
    validator or a hook has rejected that."""
    if sent and isinstance(sent[-1], ModelResponse):  # the provider continues it
        own.response.append(name)
        return []
    parts = [part for message in ctx.messages[-1:] for part in message.parts]
    is_retry = any(isinstance(part, RetryFeedbackPart) for part in parts)
    rejected = own.response if is_retry or ctx.run_step == own.turn else []
    own.response, own.turn = [name], ctx.run_step
    return rejected


def _what(operation: DurableOperationId, params: Any, ctx: RunContext[Any]) -> str:
    """The name of an operation within its run. Models, and the toolsets of tools, are left out:
    a deploy may change them without repeating a call."""
    place = place_of(ctx, ctx.tool_call_id)
    match operation:
        case ModelRequestId():
            return f"model {place}"
        case ToolsetCallToolId():
            return f"tool {place} {params.name}"
        case ToolsetValidateToolArgumentsId():
            return f"validate {place} {params.name}"
        case ToolsetGetToolsId(toolset_id=toolset):
            return f"tools {place} {toolset}"
        case CapabilityOperationId(capability_id=capability, operation=method):
            return f"{capability}.{method} {place}"
        case EventStreamHandlerId():
            event = params.event
            call_id = getattr(event, "tool_call_id", None)
            return f"event {place_of(ctx, call_id)} {event.event_kind}"
        case _:
            return f"{JournalOperationNamer('').operation_name(operation).lstrip('_')} {place}"


# --- ending early: a cancel stops a request but lets a tool end, and a tool may time out ----------


async def _request_until_cancel(run: Run, handler: Handler) -> tuple[Any, bool]:
    """Inside a step: the result of a request, and whether a cancel has stopped it. Then the result
    is the response as far as it has come."""
    running = running_step()
    assert running is not None
    is_spared = running.attempts.is_shielded or bool(
        run.cancel.number and not run.cancel.due_number
    )
    request = asyncio.create_task(capture_async(handler))
    watch = asyncio.create_task(cancel_requested())
    try:
        while not (request.done() or watch.done() or (run.cancel.number and not is_spared)):
            await asyncio.wait([request, watch], timeout=_LOOK_SECS, return_when="FIRST_COMPLETED")
    finally:
        watch.cancel()
        is_stopped = request.cancel()
        await asyncio.wait([request, watch])
    if not is_stopped:
        return request.result().unwrap(), False
    result = None if request.cancelled() else request.result().value
    if result is None:
        return ModelResponse([], state="interrupted"), True
    return result, getattr(result, "state", None) == "interrupted"


async def _call_to_its_end(run: Run, own: AgentRun, handler: Handler, *, is_in_thread: bool) -> Any:
    """Inside a step: the result of a tool. If one call raises, the library cancels the others. But
    an undo must not overtake them, and a thread cannot be cancelled."""
    if (conductor := conductor_for(run)) is None:  # its tools run one at a time
        return await handler()
    call = asyncio.create_task(capture_async(handler))
    try:
        await asyncio.wait([call])
    except asyncio.CancelledError:
        is_stopping = conductor.is_stopping
        if is_stopping or not (is_in_thread or own.is_cancelled):
            call.cancel()
        try:
            await asyncio.wait([call])
        finally:
            call.cancel()
        if is_stopping or not own.is_cancelled:
            raise
    return call.result().unwrap()


async def _call_in_time(limit_ms: int, handler: Handler, *, is_in_thread: bool) -> Any:
    """Raises SoftTimeout in a tool that takes longer, and waits for its end."""
    threads = _Threads(limit_ms)

    async def call() -> Any:
        with Agent.using_thread_executor(threads):
            return await handler()

    try:
        return await (call() if is_in_thread else await_within(limit_ms, call()))
    except Exception:
        await asyncio.gather(*map(asyncio.wrap_future, threads.calls), return_exceptions=True)
        raise


class _Threads(Executor):
    """What the library calls a plain tool with: a thread of its own, with a soft time limit."""

    def __init__(self, limit_ms: int) -> None:
        self._limit_ms = limit_ms
        self.calls: list[Future[Any]] = []

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        future: Future[Any] = Future()
        future.set_running_or_notify_cancel()
        self.calls.append(future)

        def work() -> None:
            call = partial(function, *args, **kwargs)
            value, error = capture(call_within, self._limit_ms, call, ThreadInterruption())
            if error is None:
                future.set_result(value)
            else:
                future.set_exception(error)

        threading.Thread(target=work, name="taskq-step", daemon=True).start()
        return future
