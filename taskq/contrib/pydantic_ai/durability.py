"""Provides `TaskqDurability`, the capability that lets a Pydantic AI agent survive restarts.

Each model request and tool call becomes a step, which is a call whose result the workflow stores.
When the workflow resumes, it replays its code, and finished steps return their stored results.

In this module, `run` is the current execution of the workflow. `run.conductor` schedules the
asyncio tasks of an async workflow, and is None in a synchronous workflow. `agent_run` is one call
of `agent.run()`. Its label, such as "support#2", is the prefix of its step names.
"""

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
from taskq.contrib.pydantic_ai.loop import close_on_opening_loop
from taskq.contrib.pydantic_ai.names import (
    AgentRun,
    AgentRuns,
    current_execution,
    signal_name,
    warn_of_change,
)
from taskq.contrib.pydantic_ai.outputs import OutputReplay
from taskq.contrib.pydantic_ai.replay import CallReplay
from taskq.contrib.pydantic_ai.steps import Data, ResultCodec, step, stored_data, wait
from taskq.functions.context import current_task, take_back
from taskq.functions.rules import NoRetry
from taskq.workflows.runs.errors import CancelRequested, Suspended, leaves
from taskq.workflows.runs.records.history import OK, STEP
from taskq.workflows.runs.run import Run, running_workflow
from taskq.workflows.steps import sleep, sleep_async

# The current agent run, for the hooks that do not receive a `RunContext`.
_current: ContextVar[AgentRun] = ContextVar("taskq_agent_run")

# Matches the step name of an agent run's first request. Group 1 is the run's label.
_FIRST_REQUEST = re.compile(r"(.*): model 1( \(\d+\))?")


def _not_storable(error: Exception) -> UserError:
    return UserError(f"The result cannot be stored as JSON: {error}")


@dataclass(init=False, kw_only=True)
class TaskqDurability(BaseDurabilityCapability[AgentDepsT]):
    """Stores each model request and tool call of an agent as a workflow step.

        agent = Agent(model, name="support", capabilities=[TaskqDurability()])

    The capability has no effect when the agent runs outside a workflow, or inside a step.

    - `stream`: whether to write the model's text to the task's output as it arrives.
    - `name`: the prefix of the step names. The default is the agent's name.
    - `models`: additional models that a run may select, by name.
    - `event_stream_handler`: a function that receives the agent's events. It runs inside steps.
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
        # Start order matters, because the repeats of an operation are numbered in that order. As a
        # useful side effect, this flag makes Pydantic AI refuse background work, which would be
        # lost when the workflow is suspended.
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
        self._streams = stream
        self._user_handler = event_stream_handler
        handler = self._write_text if stream else event_stream_handler
        super().__init__(models=models, event_stream_handler=handler, name=name)

    @property
    def in_durable_context(self) -> bool:
        return current_workflow.get(None) is not None

    def get_durable_operation_backend(self) -> StepBackend:
        return StepBackend(self.name, streams=self._streams)

    def for_agent(self, agent: AbstractAgent[AgentDepsT, Any]) -> AbstractCapability[AgentDepsT]:
        """Binds the capability to an agent, and adds the hooks that keep replays consistent."""
        bound = super().for_agent(agent)
        name = self.name or agent.name or ""
        # The replay hooks should wrap the hooks of all other capabilities. They can ask for that
        # position only if this capability was given to the agent directly, and not inside a
        # wrapper.
        is_top_level = any(capability is self for capability in agent.root_capability.capabilities)
        call_replay = CallReplay(name, is_outermost=is_top_level)
        output_replay = OutputReplay(name, is_outermost=is_top_level)
        return CombinedCapability([call_replay, output_replay, bound])

    def get_wrapper_toolset(
        self, toolset: AbstractToolset[AgentDepsT]
    ) -> AbstractToolset[AgentDepsT] | None:
        run = running_workflow()
        if run is not None and run.conductor is None:
            # A synchronous workflow may use two event loops. See `loop.py`.
            toolset = toolset.visit_and_replace(partial(close_on_opening_loop, run))
        return super().get_wrapper_toolset(toolset)

    # --- running the agent ------------------------------------------------------------------------

    def get_default_run_id(self) -> str | None:
        if not self.in_durable_context:
            return None
        run, agents = current_execution()
        return agents.new_id(run, self.name)

    def get_default_conversation_id(self, run_id: str) -> str | None:
        return conversation_id_from_run_id(run_id) if self.in_durable_context else None

    async def for_run(self, ctx: RunContext[AgentDepsT]) -> Self:
        if self.in_durable_context:
            run, agents = current_execution()
            agent_run = await agents.begin(run, self.name, ctx)
            _check_order(run, agents, agent_run)
        return self

    async def wrap_run(
        self, ctx: RunContext[AgentDepsT], *, handler: WrapRunHandler
    ) -> AgentRunResult[Any]:
        if not self.in_durable_context:
            return await handler()
        run, agents = current_execution()
        assert self.agent is not None
        # A synchronous workflow calls its tools one at a time. Otherwise a step that suspends the
        # workflow would interrupt the concurrent steps.
        sequential = self.agent.parallel_tool_call_execution_mode("sequential")
        tool_mode = sequential if run.conductor is None else nullcontext()
        agent_run = agents.of(self.name, ctx)
        # Tell Pydantic AI's tracing when the agent is replaying, so that a request is traced only
        # once. Tracing cannot detect the replay of a streamed request by itself, because the
        # request's step runs in another asyncio task.
        traced_once = replay_scope(is_replaying=lambda: bool(agent_run.is_replaying))
        token = _current.set(agent_run)
        try:
            with traced_once, tool_mode:
                return await super().wrap_run(ctx, handler=handler)
        except Exception as error:
            is_futile = would_repeat(error, run.definition.rules)
            if is_futile and not run.final_errors.includes(error):
                # The steps of the model's latest answer, if the error rejects that answer.
                rejected: list[str] = []
                is_rejected = isinstance(error, OutputRetriesExceeded)
                if is_rejected and agent_run.last_name in agent_run.response_steps:
                    rejected = agent_run.response_steps
                # Prevent automatic retries, which would replay the same steps and fail again. An
                # operator can still retry the workflow, and the `rejected` steps then run again.
                for leaf in leaves(error):
                    run.final(leaf, rejected)
                if self._streams:
                    for name in rejected:
                        take_back(run.context, name)  # retracts the text from the task's output
            raise
        finally:
            _current.reset(token)

    # --- waiting ----------------------------------------------------------------------------------

    async def durable_sleep(self, seconds: float) -> None:
        name = _current.get().name("pause")
        if current_execution().run.conductor is None:
            sleep(name, max(seconds, 0))
        else:
            await sleep_async(name, max(seconds, 0))

    def external_event_waiter(self) -> ExternalEventWaiter:
        return _SignalWaiter()

    def _returns_cancelled_stream_output(self) -> bool:
        # An interrupted request returns its partial response, which `backend.py` stores.
        return True

    # --- streaming text ---------------------------------------------------------------------------

    @property
    def has_wrap_run_event_stream(self) -> bool:
        return self._user_handler is not None or (self._streams and self.in_durable_context)

    async def wrap_run_event_stream(
        self, ctx: RunContext[AgentDepsT], *, stream: AsyncIterable[AgentStreamEvent]
    ) -> AsyncIterable[AgentStreamEvent]:
        events: Any
        if self._user_handler is None:
            # No handler needs the events, so bypass the steps that the base class would create.
            events = AbstractCapability[Any].wrap_run_event_stream(self, ctx, stream=stream)
        else:
            # The base class runs the handler in a step for each event outside a model request.
            events = super().wrap_run_event_stream(ctx, stream=stream)
        async with aclosing(events):
            async for event in events:
                yield event

    async def _write_text(
        self, ctx: RunContext[AgentDepsT], events: AsyncIterable[AgentStreamEvent]
    ) -> None:
        """Writes the model's text to the task's output, and passes events to the user's handler."""

        async def write_and_forward() -> AsyncIterator[AgentStreamEvent]:
            async for event in events:
                text = _text_of(event) if is_in_request.get() else ""
                if text:
                    await current_task().write_async(text)
                yield event

        stream = write_and_forward()
        if self._user_handler is not None:
            await self._user_handler(ctx, stream)
        # Consume any events that the handler has not read.
        async for _ in stream:
            pass


def _text_of(event: AgentStreamEvent) -> str:
    if isinstance(event, PartStartEvent) and isinstance(event.part, TextPart):
        return str(event.part.content)
    if isinstance(event, PartDeltaEvent) and isinstance(event.delta, TextPartDelta):
        return str(event.delta.content_delta)
    return ""


class _SignalWaiter(ExternalEventWaiter):
    """Implements Pydantic AI's external events with workflow signals.

    The callback `ask` receives a token of the form "ID/NAME". The token holds the workflow's task
    id, and the name of the signal that ends the wait.
    """

    async def wait(
        self,
        name: str,
        *,
        ask: Callable[[str], Awaitable[JsonValue]],
        timeout: timedelta | None,  # noqa: ASYNC109 - the library's signature
    ) -> JsonValue:
        async def send_token() -> Data:
            signal = signal_name(name)
            return {"signal": signal, "answer": await ask(f"{current_task().id}/{signal}")}

        request = await step(_current.get().name(f"token {name}"), send_token)
        answer: JsonValue = request["answer"]
        if answer is None:  # `ask` had no immediate answer
            try:
                answer = await wait(Signal(request["signal"]), timeout)
            except TimeoutError:
                raise ExternalEventError(f"No signal arrived within {timeout}.") from None
        return answer


# --- detecting reordered agent runs ---------------------------------------------------------------


def _check_order(run: Run, agents: AgentRuns, agent_run: AgentRun) -> None:
    """Fails the workflow if a code change has moved an agent run to a different position.

    An agent run without a `run_id` is identified by its position among the workflow's agent runs.
    If runs are added, removed or reordered, they would replay each other's answers. To detect that,
    each run's first request stores a digest of its prompt.

    If this run's prompt is stored for another position, the run has moved. If the prompt is
    entirely new, it may only have been reworded, so a warning is enough.
    """
    if agent_run.digest is None:
        return
    if agents.prompts is None:
        agents.prompts = _stored_prompts(run)
    prompts = agents.prompts  # the stored digests that no agent run has matched yet, by label
    if prompts.get(agent_run.label) == agent_run.digest:
        del prompts[agent_run.label]
        return
    if agent_run.label in prompts:
        # This position had a different prompt. Search all positions for the current prompt.
        candidates = list(prompts)
    else:
        # No digest is stored for this position, perhaps because its request failed. The workflow
        # may then have tried the same prompt in a later run, which must not count as a move. So
        # search only `displaced`, the positions whose prompt is known to have changed.
        candidates = sorted(agents.displaced)
    old_label = next((label for label in candidates if prompts[label] == agent_run.digest), None)
    if old_label:
        text = (
            f"The run {agent_run.label!r} of an agent has the prompt that is stored for "
            f"{old_label!r}: runs were added, removed or moved, and would get each other's "
            "answers. Restore the old order, give each added run a name by "
            "agent.run(..., run_id=...), and redrive the task."
        )
        raise run.fail(NoRetry(text))
    if agent_run.label in prompts:
        agents.displaced.add(agent_run.label)
        warn_of_change(run, agent_run.label)


def _stored_prompts(run: Run) -> dict[str, str]:
    """Returns the stored prompt digest of each agent run, by label."""
    prompts = {}
    for name, stored in run.history.steps.items():
        if stored.kind != STEP or stored.outcome != OK:
            continue
        match = _FIRST_REQUEST.fullmatch(name)
        if match:
            digest = stored_data(run, name).get("prompt")
            if digest:
                prompts[match[1]] = digest
    return prompts
