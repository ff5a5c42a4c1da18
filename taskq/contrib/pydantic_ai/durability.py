"""The capability that makes an agent durable."""

from __future__ import annotations

import re
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import aclosing, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Any, Self

from pydantic import JsonValue
from pydantic_ai import (
    AbstractToolset,
    AgentRunResult,
    AgentStreamEvent,
    PartDeltaEvent,
    PartStartEvent,
    RunContext,
    TextPart,
    TextPartDelta,
    UserError,
)
from pydantic_ai.agent import AbstractAgent, EventStreamHandler
from pydantic_ai.capabilities import AbstractCapability, CombinedCapability, WrapRunHandler
from pydantic_ai.durable_exec import (
    BaseDurabilityCapability,
    DurabilityEngineSpec,
    ExternalEventError,
    ExternalEventWaiter,
    conversation_id_from_run_id,
    replay_scope,
)
from pydantic_ai.exceptions import OutputRetriesExceeded
from pydantic_ai.models import Model
from pydantic_ai.tools import AgentDepsT

from taskq.app.signals import Signal
from taskq.client.runtime.current_run import current_workflow
from taskq.contrib.pydantic_ai.backend import StepBackend, is_in_request
from taskq.contrib.pydantic_ai.failures import would_repeat
from taskq.contrib.pydantic_ai.loop import closing_there
from taskq.contrib.pydantic_ai.names import (
    AgentRun,
    AgentRuns,
    agent_runs,
    signal_name,
    warn_of_change,
)
from taskq.contrib.pydantic_ai.outputs import OutputReplay
from taskq.contrib.pydantic_ai.replay import CallReplay
from taskq.contrib.pydantic_ai.steps import Data, ResultCodec, step, stored_data, wait
from taskq.functions.context import current_task, take_back
from taskq.functions.rules import NoRetry
from taskq.workflows.runs.errors import CancelRequested, Suspended
from taskq.workflows.runs.history import OK, STEP
from taskq.workflows.runs.run import Run, running_workflow
from taskq.workflows.steps import sleep, sleep_async

# For the calls that get no RunContext.
_current: ContextVar[AgentRun] = ContextVar("taskq_agent_run")

_FIRST_REQUEST = re.compile(r"(.*): model 1( \(\d+\))?")


def _not_storable(error: Exception) -> UserError:
    return UserError(f"The result cannot be stored as JSON: {error}")


@dataclass(init=False, kw_only=True)
class TaskqDurability(BaseDurabilityCapability[AgentDepsT]):
    """In a workflow, makes a step of each model request and tool call of its agent. Anywhere else,
    and inside a step, the agent runs as it would without it.

    - `stream`: whether the text of the model goes to the task's output while it arrives.
    - `name`: what the names of the steps begin with; by default the agent's name.
    - `models`: further model objects that runs may choose, by name.
    - `event_stream_handler`: gets the events of the run, inside steps.
    """

    engine_spec = DurabilityEngineSpec(
        engine_name="taskq",
        durable_unit_noun="step",
        durable_container_noun="workflow",
        codec=ResultCodec(),
        serialization_failure=_not_storable,
        toolset_lifecycles={
            "function": "enter-always",
            "mcp": "enter-in-durable-unit",
            "dynamic": "enter-never",
        },
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
        cancellation_error_types=(CancelRequested,),
        control_flow_error_types=(Suspended,),
        # Only the repeats of one operation are, but it also refuses work in the background of a
        # run, which a suspension would lose.
        steps_identified_by_start_order=True,
    )

    def __init__(
        self,
        *,
        stream: bool = True,
        name: str | None = None,
        models: Mapping[str, Model] | None = None,
        event_stream_handler: EventStreamHandler[AgentDepsT] | None = None,
    ) -> None:
        self._streams, self._own_handler = stream, event_stream_handler
        handler = self._write_text if stream else event_stream_handler
        super().__init__(models=models, event_stream_handler=handler, name=name)

    @property
    def in_durable_context(self) -> bool:
        return current_workflow.get(None) is not None

    def get_durable_operation_backend(self) -> StepBackend:
        return StepBackend(self.name, streams=self._streams)

    def for_agent(self, agent: AbstractAgent[AgentDepsT, Any]) -> AbstractCapability[AgentDepsT]:
        bound, name = super().for_agent(agent), self.name or agent.name or ""
        # Capabilities inside one wrapper cannot have different positions.
        is_bare = any(one is self for one in agent.root_capability.capabilities)
        return CombinedCapability([CallReplay(name, is_bare), OutputReplay(name, is_bare), bound])

    def get_wrapper_toolset(
        self, toolset: AbstractToolset[AgentDepsT]
    ) -> AbstractToolset[AgentDepsT] | None:
        if (run := running_workflow()) is not None and run.conductor is None:
            toolset = toolset.visit_and_replace(partial(closing_there, run))
        return super().get_wrapper_toolset(toolset)

    # --- a run ------------------------------------------------------------------------------------

    def get_default_run_id(self) -> str | None:
        if not self.in_durable_context:
            return None
        run, runs = agent_runs()
        return runs.new_id(run, self.name)

    def get_default_conversation_id(self, run_id: str) -> str | None:
        return conversation_id_from_run_id(run_id) if self.in_durable_context else None

    async def for_run(self, ctx: RunContext[AgentDepsT]) -> Self:
        if self.in_durable_context:
            run, runs = agent_runs()
            _check_order(run, runs, await runs.begin(run, self.name, ctx))
        return self

    async def wrap_run(
        self, ctx: RunContext[AgentDepsT], *, handler: WrapRunHandler
    ) -> AgentRunResult[Any]:
        if not self.in_durable_context:
            return await handler()
        run, runs = agent_runs()
        assert self.agent is not None
        # In a plain workflow, a step that ends the run would interrupt those beside it.
        in_turn = self.agent.parallel_tool_call_execution_mode("sequential")
        own = runs.of(self.name, ctx)
        # The span of a streamed request does not hear of its step, which runs in another task.
        traced_once = replay_scope(is_replaying=lambda: bool(own.is_replaying))
        token = _current.set(own)
        try:
            with traced_once, in_turn if run.conductor is None else nullcontext():
                return await super().wrap_run(ctx, handler=handler)
        except Exception as error:
            if would_repeat(error, run.definition.rules.retry_on) and not run.is_final(error):
                # A retry would come to it again, from the same steps. A redrive asks anew for
                # an answer that was rejected.
                is_rejected = isinstance(error, OutputRetriesExceeded)
                rejected = own.response if is_rejected and own.last_name in own.response else []
                run.final(error, rejected)
                for name in rejected if self._streams else ():
                    take_back(run.context, name)
            raise
        finally:
            _current.reset(token)

    # --- waiting ----------------------------------------------------------------------------------

    async def durable_sleep(self, seconds: float) -> None:
        name = _current.get().name("pause")
        if agent_runs()[0].conductor is None:
            sleep(name, max(seconds, 0))
        else:
            await sleep_async(name, max(seconds, 0))

    def external_event_waiter(self) -> ExternalEventWaiter:
        return _SignalWaiter()

    def _returns_cancelled_stream_output(self) -> bool:
        return True  # see `_request_until_cancel` in backend.py

    # --- text -------------------------------------------------------------------------------------

    @property
    def has_wrap_run_event_stream(self) -> bool:
        return self._own_handler is not None or (self._streams and self.in_durable_context)

    async def wrap_run_event_stream(
        self, ctx: RunContext[AgentDepsT], *, stream: AsyncIterable[AgentStreamEvent]
    ) -> AsyncIterable[AgentStreamEvent]:
        events: Any
        if self._own_handler is None:
            events = AbstractCapability[Any].wrap_run_event_stream(self, ctx, stream=stream)
        else:  # it makes a step of each event that is not the model's
            events = super().wrap_run_event_stream(ctx, stream=stream)
        async with aclosing(events):
            async for event in events:
                yield event

    async def _write_text(
        self, ctx: RunContext[AgentDepsT], events: AsyncIterable[AgentStreamEvent]
    ) -> None:
        async def written() -> AsyncIterator[AgentStreamEvent]:
            async for event in events:
                if is_in_request.get() and (text := _text_of(event)):
                    await current_task().write_async(text)
                yield event

        stream = written()
        if self._own_handler is not None:
            await self._own_handler(ctx, stream)
        async for _ in stream:
            pass


def _text_of(event: AgentStreamEvent) -> str:
    if isinstance(event, PartStartEvent) and isinstance(event.part, TextPart):
        return str(event.part.content)
    if isinstance(event, PartDeltaEvent) and isinstance(event.delta, TextPartDelta):
        return str(event.delta.content_delta)
    return ""


class _SignalWaiter(ExternalEventWaiter):
    """The token of a wait is "ID/NAME": the task's id, and the name of the signal that ends it."""

    async def wait(
        self,
        name: str,
        *,
        ask: Callable[[str], Awaitable[JsonValue]],
        timeout: timedelta | None,  # noqa: ASYNC109 - the library's signature
    ) -> JsonValue:
        async def asking() -> Data:
            signal = signal_name(name)
            return {"signal": signal, "answer": await ask(f"{current_task().id}/{signal}")}

        asked = await step(_current.get().name(f"token {name}"), asking)
        answer: JsonValue = asked["answer"]
        try:
            return await wait(Signal(asked["signal"]), timeout) if answer is None else answer
        except TimeoutError:
            raise ExternalEventError(f"No signal arrived within {timeout}.") from None


# --- runs that a deploy has moved -----------------------------------------------------------------


def _check_order(run: Run, runs: AgentRuns, own: AgentRun) -> None:
    """Before the first step of `own`. Kills the task if that run had another place before.

    The first request of a run that is known only by its place stores a digest of its prompt.
    Another prompt may be a new wording, so that is only logged. A prompt that is stored for another
    place shows that runs were added, removed or moved.
    """
    if own.digest is None:
        return
    if runs.prompts is None:
        runs.prompts = _stored_prompts(run)
    prompts = runs.prompts
    if prompts.get(own.label) == own.digest:
        del prompts[own.label]
        return
    # A run that has failed has no digest, and a later one may have repeated its prompt.
    others = prompts if own.label in prompts else sorted(runs.displaced)
    if before := next((label for label in others if prompts[label] == own.digest), None):
        text = (
            f"The run {own.label!r} of an agent has the prompt that is stored for {before!r}: runs "
            "were added, removed or moved, and would get each other's answers. Restore the old "
            "order, give each added run a name by agent.run(..., run_id=...), and redrive the task."
        )
        raise run.fail(NoRetry(text))
    if own.label in prompts:
        runs.displaced.add(own.label)
        warn_of_change(run, own.label)


def _stored_prompts(run: Run) -> dict[str, str]:
    prompts = {}
    for name, stored in run.history.steps.items():
        found = (stored.kind, stored.outcome) == (STEP, OK) and _FIRST_REQUEST.fullmatch(name)
        if found and (digest := stored_data(run, name).get("prompt")):
            prompts[found[1]] = digest
    return prompts
