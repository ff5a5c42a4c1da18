"""Keeps the outcome of each tool call, whatever the code around its step says at a later wake.

Validators, `prepare` functions, predicates and hooks are code of the workflow, so they run again.
They may still change a result on its way to the model. They cannot change whether a call was
refused, deferred or made, nor the arguments that were approved.
"""

from __future__ import annotations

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
from taskq.contrib.pydantic_ai.calls import StoredCall, calls_of_turn, deferring, stored_call
from taskq.contrib.pydantic_ai.names import AgentRun, agent_runs, last_response, place_of
from taskq.contrib.pydantic_ai.steps import Data, read_note, returned_by, stored_data, write_note
from taskq.workflows.runs.errors import CancelRequested

_CHANGED = (
    "The call was not made, because its arguments no longer have the values that were approved. "
    "Call the tool again to ask for a new approval."
)
_GONE = "The call was not made, because its tool is no longer available."
# Why a call is refused before its tool is called.
_EARLY_CAUSES = ("validation_error", "unknown_tool", "unavailable_tool")
_ANYTHING = SchemaValidator(core_schema.any_schema())


class Asker:
    """Marks a capability that stores the step `ask` for each call that it gets."""


@dataclass
class Companion(AbstractCapability[Any]):
    """A capability that `TaskqDurability` adds to the agent whose steps have the name `agent`."""

    agent: str
    is_outermost: bool

    @classmethod
    def get_serialization_name(cls) -> None:
        return None

    def get_ordering(self) -> CapabilityOrdering:
        return CapabilityOrdering(position="outermost" if self.is_outermost else None)


class CallReplay(Companion):
    """Hooks around each tool call that give it the outcome which an earlier run has stored,
    whatever validators and other hooks would decide now."""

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
        own, stored = _find(self.agent, ctx)
        if own is None or stored is None:
            valid: dict[str, Any] = await handler(args)
            return valid
        is_deferred = stored.is_deferred(ctx)
        has_passed = is_deferred or stored.is_finished(ctx)
        shown = (stored.deferral or {}).get("args") if is_deferred else None
        try:
            valid = await handler(args)
        except SkipToolValidation as skip:
            valid = skip.validated_args
        except Exception as error:
            # The library has a class of its own for the deferral of a validator.
            if isinstance(getattr(error, "deferral", error), ApprovalRequired | CallDeferred):
                is_ignored = not is_deferred and (has_passed or stored.refusal is not None)
            else:
                is_ignored = has_passed and not isinstance(error, CancelRequested)
            if not is_ignored:
                raise
            valid = getattr(error, "validated_args", None) or shown or call.args_as_dict()
        if has_passed:
            await _catch_up(own, ctx, stored.validations[: 1 if is_deferred else None])
            with suppress(ValueError):
                return restored_arguments(valid, shown or {})
        elif ctx.tool_call_approved and not stored.is_closed:
            return _approved(self.agent, own, ctx, call, valid)
        return valid

    async def wrap_tool_execute(
        self,
        ctx: RunContext[Any],
        *,
        call: ToolCallPart,
        tool_def: ToolDefinition,
        args: dict[str, Any],
        handler: WrapToolExecuteHandler,
    ) -> Any:
        own, stored = _find(self.agent, ctx)
        if own is None or stored is None:
            return await handler(args)
        if stored.deferral is not None and stored.is_deferred(ctx):
            if stored.has_deferred_itself:
                await _ignore(handler, args)
                await _catch_up(own, ctx, stored.attempts[:1])
            raise deferring(stored.deferral)
        if (refusal := stored.refusal) and (stored.is_finished(ctx) or not stored.last):
            cause = refusal.retry and refusal.retry.cause
            if refusal.outcome != "denied" and cause not in _EARLY_CAUSES:
                await _ignore(handler, args)  # the tool may be code of the workflow
            await _catch_up(own, ctx, stored.attempts)
            if refusal.outcome == "success":
                raise SkipToolExecution(refusal.content)
            if refusal.outcome != "retried":
                raise ToolFailedError(refusal)
            assert ctx.tool_manager is not None
            ctx.tool_manager.failed_tools.add(call.tool_name)
            raise ToolRetryError(refusal)
        if stored.is_finished(ctx):
            return await _finish(own, stored, ctx, handler, args)
        kind = own.kinds.get((ctx.run_step, call.tool_name))
        if kind is not None and not ctx.tool_call_approved:
            raise ApprovalRequired if kind == "unapproved" else CallDeferred
        own.answered.discard(call.tool_call_id)
        try:
            return await handler(args)
        except SkipToolExecution:
            own.answered.add(call.tool_call_id)
            raise

    async def handle_deferred_tool_calls(
        self, ctx: RunContext[Any], *, requests: DeferredToolRequests
    ) -> DeferredToolResults | None:
        if current_workflow.get(None) is None:
            return None
        own = agent_runs()[1].of(self.agent, ctx)
        asker: Any = next(
            (one for one in ctx.capabilities.values() if isinstance(one, Asker)), None
        )
        results, are_asked = DeferredToolResults(), []
        for part in (*requests.approvals, *requests.calls):
            call_id = part.tool_call_id
            stored = stored_call(own, ctx, call_id)
            if stored is not None and asker is None:
                deferral = _note_deferral(own, stored, ctx, requests, part)
                note_shown(self.agent, ctx, call_id, deferral["args"])
            # Another handler has approved it, and may have changed its mind.
            is_made = stored and stored.last and not (stored.was_asked or own.has_tokens)
            if is_made and part in requests.approvals:
                results.approvals[call_id] = True
            else:
                are_asked.append(stored is not None and stored.was_asked)
        has_passed_on = asker is not None and are_asked and all(are_asked)
        if results.approvals or has_passed_on:
            answers = await _answers_of_handlers(ctx, requests)
            if asker is None or not has_passed_on:
                answers.approvals |= results.approvals
                return answers
            left = requests.remaining(results)
            assert left is not None
            results.update(await asker.handle_deferred_tool_calls(ctx, requests=left) or results)
        return results


async def _answers_of_handlers(
    ctx: RunContext[Any], requests: DeferredToolRequests
) -> DeferredToolResults:
    """The workflow's own handlers see each call in each run, also if its outcome is stored. One
    that takes decisions from signals would otherwise use this approval again for a later call."""
    answers = DeferredToolResults()
    for name, one in ctx.capabilities.items():
        if isinstance(one, Companion | Asker) or name not in ctx.active_capability_ids:
            continue
        if left := requests.remaining(answers):
            answers.update(await one.handle_deferred_tool_calls(ctx, requests=left) or answers)
    return answers


def _find(agent: str, ctx: RunContext[Any]) -> tuple[AgentRun | None, StoredCall | None]:
    if current_workflow.get(None) is None:
        return None, None
    own = agent_runs()[1].of(agent, ctx)
    return own, stored_call(own, ctx, ctx.tool_call_id)


# --- arguments ------------------------------------------------------------------------------------


def note_shown(agent: str, ctx: RunContext[Any], call_id: str, args: Data) -> None:
    """An approval of this call is one of these arguments, also in a later run of the agent."""
    if response := last_response(ctx.messages):
        agent_runs()[1].shown[agent, response.run_id, call_id] = args


def _note_deferral(
    own: AgentRun,
    stored: StoredCall,
    ctx: RunContext[Any],
    requests: DeferredToolRequests,
    part: ToolCallPart,
) -> Data:
    if stored.deferral is not None and "args" in stored.deferral:
        return stored.deferral
    deferral = {"kind": requests.kind(part.tool_call_id), **shown_of(requests, part)}
    write_note(own, f"deferred {place_of(ctx, part.tool_call_id)}", deferral)
    return deferral


def shown_of(requests: DeferredToolRequests, part: ToolCallPart) -> Data:
    """The "args" and "metadata" of a deferred call."""
    args = requests.validated_args.get(part.tool_call_id)
    metadata = requests.metadata.get(part.tool_call_id, {})
    return {
        "args": data_of(part.args_as_dict() if args is None else args),
        "metadata": data_of(metadata),
    }


def _approved(
    agent: str, own: AgentRun, ctx: RunContext[Any], call: ToolCallPart, args: dict[str, Any]
) -> dict[str, Any]:
    """The validated arguments of an approved call, with the values that were approved."""
    response = last_response(ctx.messages)
    assert response is not None
    shown = agent_runs()[1].shown.get((agent, response.run_id, call.tool_call_id))
    asked = next(one for one in response.tool_calls if one.tool_call_id == call.tool_call_id)
    if shown is None:
        return args
    try:
        if call.args in (asked.args, shown):
            return restored_arguments(args, shown)
        # The answer has brought others. Those that it has only sent back are validated already.
        given, subject = call.args_as_dict(), f"approved {place_of(ctx, call.tool_call_id)}"
        same = {name: one for name, one in shown.items() if name in given and given[name] == one}
        args = restored_arguments(args, same | read_note(own, subject).get("args", {}))
        kept = {name: one for name, one in args.items() if not holds_iterator(one)}
        write_note(own, subject, {"args": data_of(kept)})  # for its retries
        return args
    except ValueError:
        raise ToolFailed(_CHANGED) from None


# --- stored outcomes ------------------------------------------------------------------------------


async def _finish(
    own: AgentRun,
    stored: StoredCall,
    ctx: RunContext[Any],
    handler: WrapToolExecuteHandler,
    args: dict[str, Any],
) -> Any:
    """The outcome of a finished call: through the hooks if they let it pass, or else past them."""
    assert stored.last is not None
    used = agent_runs()[0].steps.used
    try:
        result = await handler(args)
    except CancelRequested:
        raise
    except Exception as error:
        is_refusal = isinstance(error, ToolRetryError | ToolFailedError | ToolFailed | ModelRetry)
        if stored.last in used and not (is_refusal and stored.has_succeeded):
            raise
    else:
        if stored.last in used:
            return result
    if stored.last in used:
        return returned_by(stored_data(agent_runs()[0], stored.last)["result"])
    raise SkipToolExecution(await _replay(own, stored, ctx))  # so that the call is counted


async def _replay(own: AgentRun, stored: StoredCall, ctx: RunContext[Any]) -> Any:
    assert stored.last is not None
    await _catch_up(own, ctx, stored.attempts[:-1])
    return returned_by((await replay_step(own, stored.last, ctx))["result"])


async def _catch_up(own: AgentRun, ctx: RunContext[Any], names: list[str]) -> None:
    """Passes the stored steps that the code has not come to this time."""
    for name in names:
        if name not in agent_runs()[0].steps.used:
            await _ignore(replay_step, own, name, ctx)


async def _ignore(function: Any, *args: Any) -> None:
    try:
        await function(*args)
    except CancelRequested:
        raise
    except Exception:  # noqa: BLE001 - the stored outcome takes its place
        return


# --- the list of tools ----------------------------------------------------------------------------


class _StandIn(ToolsetTool[Any]):
    """A tool that was available when its call was made or deferred."""


@dataclass
class _Tools(WrapperToolset[Any]):
    """Lets each call with a stored outcome come to the hooks of `CallReplay`."""

    agent: str

    async def get_tools(self, ctx: RunContext[Any]) -> dict[str, ToolsetTool[Any]]:
        tools = dict(await super().get_tools(ctx))
        if current_workflow.get(None) is None:
            return tools
        own = agent_runs()[1].of(self.agent, ctx)
        for name, call in calls_of_turn(own, ctx):
            tool, is_known = tools.get(name), call.last or call.deferral
            has_not_waited = call.was_made_at_once or (call.refusal and not is_known)
            if tool is None and is_known:
                tools[name] = _StandIn(
                    toolset=self,
                    tool_def=ToolDefinition(name=name),
                    max_retries=ctx.max_retries,
                    args_validator=_ANYTHING,
                )
            elif tool is not None and tool.tool_def.defer and has_not_waited and ctx.run_step:
                own.kinds[ctx.run_step, name] = tool.tool_def.kind  # for its other calls
                tools[name] = replace(tool, tool_def=replace(tool.tool_def, kind="function"))
        return tools

    async def call_tool(
        self, name: str, tool_args: dict[str, Any], ctx: RunContext[Any], tool: ToolsetTool[Any]
    ) -> Any:
        own, stored = _find(self.agent, ctx)
        is_finished = stored is not None and stored.is_finished(ctx)
        if not isinstance(tool, _StandIn):
            ctx = replace(ctx, tool_call_approved=True) if is_finished else ctx
            return await super().call_tool(name, tool_args, ctx, tool)
        if own is None or stored is None or not is_finished:
            raise ToolFailed(_GONE)
        return await _replay(own, stored, ctx)
