"""Makes each tool call of a replayed agent end in the same way as it did originally.

When a workflow resumes, it replays its code. Each tool call runs as a step, whose result the
workflow stores and returns again in a replay. But validators, `prepare` functions, predicates and
hooks run again, and may now decide differently.

Such code may still transform a result before the model receives the result. But it must not change
approved arguments, or change which of these outcomes a call had:

- made: the tool ran.
- refused: the model received an error, or a hook's result, instead of the tool's result.
- deferred: the call had to wait for an approval or an external result.

`StoredCall` in `calls.py` describes what the workflow has stored about a call.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from pydantic_ai import (
    AbstractToolset,
    ApprovalRequired,
    CallDeferred,
    DeferredToolRequests,
    DeferredToolResults,
    ModelRetry,
    RunContext,
    ToolCallPart,
    ToolDefinition,
    ToolFailed,
    ToolsetTool,
    WrapperToolset,
)
from pydantic_ai.capabilities import (
    AbstractCapability,
    CapabilityOrdering,
    WrapToolExecuteHandler,
    WrapToolValidateHandler,
)
from pydantic_ai.exceptions import (
    SkipToolExecution,
    SkipToolValidation,
    ToolFailedError,
    ToolRetryError,
)
from pydantic_core import SchemaValidator, core_schema

from taskq.client.runtime.current_run import current_workflow
from taskq.contrib.pydantic_ai.arguments import data_of, holds_iterator, restored_arguments
from taskq.contrib.pydantic_ai.backend import replay_step
from taskq.contrib.pydantic_ai.calls import StoredCall, calls_of_turn, deferral_error, stored_call
from taskq.contrib.pydantic_ai.names import AgentRun, current_execution, last_response, place_of
from taskq.contrib.pydantic_ai.steps import Data, read_note, returned_by, stored_data, write_note
from taskq.workflows.runs.errors import CancelRequested

_CHANGED = (
    "The call was not made, because its arguments no longer have the values that were approved. "
    "Call the tool again to ask for a new approval."
)
_GONE = "The call was not made, because its tool is no longer available."
# The causes of the refusals that happen before the tool is called.
_EARLY_CAUSES = ("validation_error", "unknown_tool", "unavailable_tool")
_ANYTHING = SchemaValidator(core_schema.any_schema())


class Asker:
    """The base class of `Approvals`, the capability that waits for the answers to deferred calls.

    It lets this module recognize `Approvals` without a circular import.
    """


@dataclass
class Companion(AbstractCapability[Any]):
    """The base class of the capabilities that `TaskqDurability` adds to an agent."""

    agent: str  # the name with which the agent's step names begin
    is_outermost: bool  # whether its hooks wrap those of all other capabilities

    @classmethod
    def get_serialization_name(cls) -> None:
        return None

    def get_ordering(self) -> CapabilityOrdering:
        return CapabilityOrdering(position="outermost" if self.is_outermost else None)


class CallReplay(Companion):
    """Hooks that give each tool call its stored outcome, overriding validators and other hooks."""

    def get_wrapper_toolset(self, toolset: AbstractToolset[Any]) -> AbstractToolset[Any] | None:
        return None if current_workflow.get(None) is None else _Tools(toolset, self.agent)

    async def wrap_tool_validate(
        self,
        ctx: RunContext[Any],
        *,
        call: ToolCallPart,
        tool_def: ToolDefinition,
        args: str | dict[str, Any],
        handler: WrapToolValidateHandler,
    ) -> dict[str, Any]:
        """Validates a call's arguments. Arguments that were valid originally remain valid."""
        agent_run, stored = _find(self.agent, ctx)
        if agent_run is None or stored is None:
            validated: dict[str, Any] = await handler(args)
            return validated
        is_deferred = stored.is_deferred(ctx)
        was_valid = is_deferred or stored.is_finished(ctx)
        shown = None  # the arguments that the approver saw
        if is_deferred and stored.deferral:
            shown = stored.deferral.get("args")
        try:
            validated = await handler(args)
        except SkipToolValidation as skip:
            validated = skip.validated_args
        except Exception as error:
            # Ignore an exception that contradicts the stored outcome. A validator defers a call by
            # raising an exception, which Pydantic AI wraps and exposes as `error.deferral`.
            unwrapped = getattr(error, "deferral", error)
            if isinstance(unwrapped, ApprovalRequired | CallDeferred):
                if is_deferred:
                    raise  # the validator defers the call, which matches the stored outcome
                # The deferral is new. Ignore it if the call was originally made or refused.
                is_ignored = was_valid or stored.refusal is not None
            else:
                # The validator now fails. Ignore that if the arguments were valid originally.
                is_ignored = was_valid and not isinstance(error, CancelRequested)
            if not is_ignored:
                raise
            # Validation returned nothing, so use the best available form of the arguments.
            validated = getattr(error, "validated_args", None) or shown or call.args_as_dict()
        if was_valid:
            # Replay the stored validation steps. A deferred call has a second such step, which
            # belongs after its approval, so only the first is replayed now.
            validations = stored.validations[:1] if is_deferred else stored.validations
            await _catch_up(agent_run, ctx, validations)
            with suppress(ValueError):
                return restored_arguments(validated, shown or {})
        elif ctx.tool_call_approved and not stored.is_closed:
            # The call is approved, and the model has not received its outcome yet.
            return _approved_arguments(self.agent, agent_run, ctx, call, validated)
        return validated

    async def wrap_tool_execute(
        self,
        ctx: RunContext[Any],
        *,
        call: ToolCallPart,
        tool_def: ToolDefinition,
        args: dict[str, Any],
        handler: WrapToolExecuteHandler,
    ) -> Any:
        """Repeats a call's stored deferral, refusal or result. Executes a new call normally."""
        agent_run, stored = _find(self.agent, ctx)
        if agent_run is None or stored is None:
            return await handler(args)
        if stored.deferral is not None and stored.is_deferred(ctx):
            # The call was deferred originally, so defer it again.
            if stored.has_deferred_itself:
                # The tool's own function deferred the call, so replay that first step.
                await _call_and_discard(handler, args)
                await _catch_up(agent_run, ctx, stored.attempts[:1])
            raise deferral_error(stored.deferral)
        refusal = stored.refusal
        if refusal and (stored.is_finished(ctx) or not stored.final_step):
            # The call was refused originally, so repeat the refusal. There are two cases:
            # - The tool finished in this attempt. A call that needs approval has two attempts, one
            #   before the approval and one after it.
            # - The tool never finished, so the call has no final step.
            cause = refusal.retry.cause if refusal.retry else None
            if refusal.outcome != "denied" and cause not in _EARLY_CAUSES:
                # The tool may have been called before the refusal. If it runs as workflow code
                # instead of as one step, it must be called again to replay its own steps.
                await _call_and_discard(handler, args)
            await _catch_up(agent_run, ctx, stored.attempts)
            if refusal.outcome == "success":  # a hook supplied the result
                raise SkipToolExecution(refusal.content)
            if refusal.outcome != "retried":
                raise ToolFailedError(refusal)
            # The model was asked to retry. Count that against the tool's retry limit.
            assert ctx.tool_manager is not None
            ctx.tool_manager.failed_tools.add(call.tool_name)
            raise ToolRetryError(refusal)
        if stored.is_finished(ctx):
            return await _finish(agent_run, stored, ctx, handler, args)
        # The call is new. `_Tools.get_tools` may have turned off the tool's deferral, in order to
        # replay another call of the same tool. In that case, defer this call here.
        kind = agent_run.original_tool_kinds.get((ctx.run_step, call.tool_name))
        if kind is not None and not ctx.tool_call_approved:
            if kind == "unapproved":
                raise ApprovalRequired
            raise CallDeferred
        agent_run.answered_by_hook.discard(call.tool_call_id)
        try:
            return await handler(args)
        except SkipToolExecution:
            agent_run.answered_by_hook.add(call.tool_call_id)
            raise

    async def handle_deferred_tool_calls(
        self, ctx: RunContext[Any], *, requests: DeferredToolRequests
    ) -> DeferredToolResults | None:
        """Records deferred calls, and makes sure that they are answered as they were originally."""
        if current_workflow.get(None) is None:
            return None
        agent_run = current_execution().agents.of(self.agent, ctx)
        askers = (item for item in ctx.capabilities.values() if isinstance(item, Asker))
        asker: Any = next(askers, None)
        results = DeferredToolResults()
        # For each call that still needs an answer, whether it originally went to `Approvals`.
        were_asked = []
        for part in (*requests.approvals, *requests.calls):
            call_id = part.tool_call_id
            stored = stored_call(agent_run, ctx, call_id)
            if stored is not None and asker is None:
                # Without `Approvals`, nothing else records the deferral.
                deferral = _note_deferral(agent_run, stored, ctx, requests, part)
                note_shown(self.agent, ctx, call_id, deferral["args"])
            # If the call was made without a wait, one of the user's handlers approved it. Repeat
            # that approval, because the handler may now decide differently.
            was_asked = stored is not None and stored.was_asked
            was_made = stored is not None and stored.final_step is not None
            may_have_waited = was_asked or agent_run.has_external_waits
            if was_made and not may_have_waited and part in requests.approvals:
                results.approvals[call_id] = True
            else:
                were_asked.append(was_asked)
        # Whether some calls still need an answer, and all of them originally went to `Approvals`.
        goes_to_asker = asker is not None and were_asked and all(were_asked)
        if results.approvals or goes_to_asker:
            # The user's handlers must see every call, but never receive those that this hook
            # answers. So pass the calls to the handlers explicitly.
            answers = await _answers_of_handlers(ctx, requests)
            if asker is None or not goes_to_asker:
                answers.approvals |= results.approvals
                return answers
            # The user's handlers originally left these calls to `Approvals`. Ignore their new
            # answers, and replay the waits.
            remaining = requests.remaining(results)
            assert remaining is not None
            asker_results = await asker.handle_deferred_tool_calls(ctx, requests=remaining)
            if asker_results:
                results.update(asker_results)
        return results


async def _answers_of_handlers(
    ctx: RunContext[Any], requests: DeferredToolRequests
) -> DeferredToolResults:
    """Passes deferred calls to the user's own handlers, and returns their answers.

    The handlers must see every call in every replay, even if its outcome is stored. A handler may
    read one approval message per call from a queue of workflow signals. If a call were skipped, the
    handler would apply that call's approval to a later call.
    """
    answers = DeferredToolResults()
    for name, capability in ctx.capabilities.items():
        if isinstance(capability, Companion | Asker) or name not in ctx.active_capability_ids:
            continue
        remaining = requests.remaining(answers)
        if remaining:
            new_answers = await capability.handle_deferred_tool_calls(ctx, requests=remaining)
            if new_answers:
                answers.update(new_answers)
    return answers


def _find(agent: str, ctx: RunContext[Any]) -> tuple[AgentRun | None, StoredCall | None]:
    """Returns the agent run and the current call's history. Both are None outside a workflow."""
    if current_workflow.get(None) is None:
        return None, None
    agent_run = current_execution().agents.of(agent, ctx)
    return agent_run, stored_call(agent_run, ctx, ctx.tool_call_id)


# --- arguments ------------------------------------------------------------------------------------


def note_shown(agent: str, ctx: RunContext[Any], call_id: str, args: Data) -> None:
    """Remembers the arguments that were shown to a call's approver.

    The approval applies to these arguments, even if a later `agent.run()` makes the call.
    """
    if response := last_response(ctx.messages):
        current_execution().agents.shown[agent, response.run_id, call_id] = args


def _note_deferral(
    agent_run: AgentRun,
    stored: StoredCall,
    ctx: RunContext[Any],
    requests: DeferredToolRequests,
    part: ToolCallPart,
) -> Data:
    """Stores and returns the details of a deferred call, for an agent without `Approvals`."""
    if stored.deferral is not None and "args" in stored.deferral:
        return stored.deferral
    deferral = {"kind": requests.kind(part.tool_call_id), **approval_details(requests, part)}
    write_note(agent_run, f"deferred {place_of(ctx, part.tool_call_id)}", deferral)
    return deferral


def approval_details(requests: DeferredToolRequests, part: ToolCallPart) -> Data:
    """Returns the "args" and "metadata" of a deferred call, as the approver sees them."""
    args = requests.validated_args.get(part.tool_call_id)
    metadata = requests.metadata.get(part.tool_call_id, {})
    return {
        "args": data_of(part.args_as_dict() if args is None else args),
        "metadata": data_of(metadata),
    }


def _approved_arguments(
    agent: str, agent_run: AgentRun, ctx: RunContext[Any], call: ToolCallPart, args: dict[str, Any]
) -> dict[str, Any]:
    """Returns the validated arguments of a call, restored to the values that were approved.

    Raises `ToolFailed` if those values cannot be restored.
    """
    response = last_response(ctx.messages)
    assert response is not None
    shown = current_execution().agents.shown.get((agent, response.run_id, call.tool_call_id))
    original = next(part for part in response.tool_calls if part.tool_call_id == call.tool_call_id)
    if shown is None:
        return args
    try:
        if call.args in (original.args, shown):  # the approver has not edited the arguments
            return restored_arguments(args, shown)
        # The approver has edited some arguments, and sent the others back as they were shown. Those
        # others have now passed through the validators twice, so restore their shown values.
        replacements = call.args_as_dict()
        unchanged = {
            name: value
            for name, value in shown.items()
            if name in replacements and replacements[name] == value
        }
        # Store the final arguments in the workflow's history, so that retries use the same values.
        subject = f"approved {place_of(ctx, call.tool_call_id)}"
        noted = read_note(agent_run, subject).get("args", {})
        args = restored_arguments(args, unchanged | noted)
        storable = {name: value for name, value in args.items() if not holds_iterator(value)}
        write_note(agent_run, subject, {"args": data_of(storable)})
        return args
    except ValueError:
        raise ToolFailed(_CHANGED) from None


# --- stored outcomes ------------------------------------------------------------------------------


async def _finish(
    agent_run: AgentRun,
    stored: StoredCall,
    ctx: RunContext[Any],
    handler: WrapToolExecuteHandler,
    args: dict[str, Any],
) -> Any:
    """Returns or raises the stored outcome of a finished call.

    The call goes through the other hooks as usual. If they now block the call or reject its result,
    the stored outcome is used directly.
    """
    assert stored.final_step is not None
    # The names of the steps that have been replayed. It grows if `handler` reaches the tool.
    replayed = current_execution().run.steps.used
    try:
        result = await handler(args)
    except CancelRequested:
        raise
    except Exception as error:
        is_refusal = isinstance(error, ToolRetryError | ToolFailedError | ToolFailed | ModelRetry)
        contradicts_history = is_refusal and stored.has_succeeded
        if stored.final_step in replayed and not contradicts_history:
            raise
    else:
        if stored.final_step in replayed:
            return result
    # From here on, the hooks disagree with the stored outcome.
    if stored.final_step in replayed:
        # A hook has rejected a result that originally succeeded.
        data = stored_data(current_execution().run, stored.final_step)
        return returned_by(data["result"])
    # A hook has blocked the call. Deliver the stored result by raising `SkipToolExecution`. With a
    # plain return, Pydantic AI would not count the call.
    raise SkipToolExecution(await _replay(agent_run, stored, ctx))


async def _replay(agent_run: AgentRun, stored: StoredCall, ctx: RunContext[Any]) -> Any:
    """Replays all steps of a finished call without any hooks. Returns or raises its outcome."""
    assert stored.final_step is not None
    await _catch_up(agent_run, ctx, stored.attempts[:-1])
    data = await replay_step(agent_run, stored.final_step, ctx)
    return returned_by(data["result"])


async def _catch_up(agent_run: AgentRun, ctx: RunContext[Any], names: list[str]) -> None:
    """Replays any of the named steps that the agent's code has skipped this time."""
    for name in names:
        if name not in current_execution().run.steps.used:
            await _call_and_discard(replay_step, agent_run, name, ctx)


async def _call_and_discard(function: Callable[..., Awaitable[object]], *args: object) -> None:
    """Awaits a call, and discards its result and any error except a cancellation."""
    try:
        await function(*args)
    except CancelRequested:
        raise
    except Exception:  # noqa: BLE001 - the caller uses the stored outcome instead
        return


# --- the list of tools ----------------------------------------------------------------------------


class _StandIn(ToolsetTool[Any]):
    """A placeholder for a tool that has a stored call but is no longer available."""


@dataclass
class _Tools(WrapperToolset[Any]):
    """Adjusts the agent's tools, so that every stored call reaches the hooks of `CallReplay`.

    A missing tool gets a placeholder. A tool that now defers its calls, but did not originally, is
    presented as an ordinary function.
    """

    agent: str

    async def get_tools(self, ctx: RunContext[Any]) -> dict[str, ToolsetTool[Any]]:
        tools = dict(await super().get_tools(ctx))
        if current_workflow.get(None) is None:
            return tools
        agent_run = current_execution().agents.of(self.agent, ctx)
        for name, call in calls_of_turn(agent_run, ctx):
            tool = tools.get(name)
            # Whether the call originally got far enough to finish or to be deferred.
            was_available = call.final_step or call.deferral
            # Whether the call was originally made or refused without being deferred.
            was_immediate = call.was_made_at_once or (call.refusal and not was_available)
            if tool is None and was_available:
                tools[name] = _StandIn(
                    toolset=self,
                    tool_def=ToolDefinition(name=name),
                    max_retries=ctx.max_retries,
                    args_validator=_ANYTHING,
                )
            elif tool is not None and tool.tool_def.defer and was_immediate:
                if not ctx.run_step:
                    continue  # the call was left open by an earlier agent run
                # Remember the real kind, so that new calls of the tool are still deferred.
                agent_run.original_tool_kinds[ctx.run_step, name] = tool.tool_def.kind
                tools[name] = replace(tool, tool_def=replace(tool.tool_def, kind="function"))
        return tools

    async def call_tool(
        self, name: str, tool_args: dict[str, Any], ctx: RunContext[Any], tool: ToolsetTool[Any]
    ) -> Any:
        agent_run, stored = _find(self.agent, ctx)
        is_finished = stored is not None and stored.is_finished(ctx)
        if not isinstance(tool, _StandIn):
            if is_finished:
                # A finished call must not be stopped by a toolset that now requires approval.
                ctx = replace(ctx, tool_call_approved=True)
            return await super().call_tool(name, tool_args, ctx, tool)
        if agent_run is None or stored is None or not is_finished:
            raise ToolFailed(_GONE)
        return await _replay(agent_run, stored, ctx)
