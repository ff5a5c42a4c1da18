"""Keeps whether an answer of the model was accepted, whatever validators say at a later wake.

The next request has a rejection. An acceptance is noted, if anything could reject that answer.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any

from pydantic import PydanticUserError, TypeAdapter, ValidationError
from pydantic_ai import ModelRetry, RunContext
from pydantic_ai.capabilities import (
    WrapOutputProcessHandler,
    WrapOutputValidateHandler,
)
from pydantic_ai.output import OutputContext

from taskq.client.runtime.current_run import current_workflow
from taskq.contrib.pydantic_ai.arguments import data_of, holds_iterator, restored
from taskq.contrib.pydantic_ai.calls import RESPONSE, refusals
from taskq.contrib.pydantic_ai.names import AgentRun, agent_runs, place_of
from taskq.contrib.pydantic_ai.replay import Companion
from taskq.contrib.pydantic_ai.steps import Data, read_note, write_note
from taskq.functions.rules import NoRetry
from taskq.typed.codec import JSON
from taskq.typed.reading import Reading
from taskq.typed.shape import Mismatch
from taskq.workflows.runs.values import schema_of_type

# In the core schema of a type: a validator, a generated default, a comparison with the clock.
_VARIES = re.compile(r"'function-(before|after|wrap|plain)'|'default_factory'|'now_op'")
_NOW_REJECTED = (
    "The run %r of an agent has accepted its answer before, and now rejects it: %s. Let the "
    "validator accept it and redrive the task, or redrive it from the step of that request."
)


class OutputReplay(Companion):
    """Hooks around each answer of the model that accept or reject it as an earlier run has."""

    async def wrap_output_validate(
        self,
        ctx: RunContext[Any],
        *,
        output_context: OutputContext,
        output: str | dict[str, Any],
        handler: WrapOutputValidateHandler,
    ) -> Any:
        if current_workflow.get(None) is None or ctx.partial_output:
            return await handler(output)
        own = agent_runs()[1].of(self.agent, ctx)
        accepted = read_note(own, _subject(ctx))
        try:
            valid = await handler(output)
        except (ValidationError, ModelRetry) as error:
            if not accepted:
                raise
            valid = _with_past_dates(own, error, output_context, accepted)
        rejection = _rejection(own, ctx)
        if rejection and (rejection.get("retry") or {}).get("cause") == "validation_error":
            raise _again(rejection)
        if "given" in accepted:
            with suppress(ValueError):
                return restored(valid, accepted["given"])
        return valid

    async def wrap_output_process(
        self,
        ctx: RunContext[Any],
        *,
        output_context: OutputContext,
        output: Any,
        handler: WrapOutputProcessHandler,
    ) -> Any:
        if current_workflow.get(None) is None or ctx.partial_output:
            return await handler(output)
        own = agent_runs()[1].of(self.agent, ctx)
        accepted = read_note(own, _subject(ctx))
        note: Data = {"is_same": True}
        is_noted = not accepted and _may_vary(ctx, output_context)
        if is_noted and not (isinstance(output, str) or holds_iterator(output)):
            note["given"] = data_of(output)
        try:
            result = await handler(output)
        except (ValidationError, ModelRetry) as error:
            if not accepted:
                raise
            if not (accepted["is_same"] or "result" in accepted):
                raise _now_rejected(own, error) from None
            return accepted.get("result", output)
        if rejection := _rejection(own, ctx):
            raise _again(rejection)
        if is_noted:
            if result is not output or ("given" in note and data_of(output) != note["given"]):
                note |= {"is_same": False} | ({} if JSON.flaw(result, "") else {"result": result})
            write_note(own, _subject(ctx), note)
        return result


def _subject(ctx: RunContext[Any]) -> str:
    return f"accepted {place_of(ctx, ctx.tool_call_id)}"


def _rejection(own: AgentRun, ctx: RunContext[Any]) -> Data | None:
    return (refusals(own, ctx.run_step) or {}).get(ctx.tool_call_id or RESPONSE)


def _again(rejection: Data) -> ModelRetry:
    content = rejection["content"]
    return ModelRetry(content if isinstance(content, str) else JSON.encode(content).decode())


def _with_past_dates(own: AgentRun, error: Exception, output: OutputContext, accepted: Data) -> Any:
    """An accepted answer that is now invalid, if only because its dates have come."""
    kinds = {one["type"] for one in error.errors()} if isinstance(error, ValidationError) else ()
    is_late = "date_future" in kinds or "datetime_future" in kinds
    if is_late and output.output_type and not output.has_function and "given" in accepted:
        with suppress(Mismatch):
            shape = schema_of_type(JSON, output.output_type).shape
            return Reading(checks_time=False)(shape.read, accepted["given"])
    raise _now_rejected(own, error) from None


def _now_rejected(own: AgentRun, error: Exception) -> BaseException:
    why = error.errors()[0]["msg"] if isinstance(error, ValidationError) else str(error)
    return agent_runs()[0].fail(NoRetry(_NOW_REJECTED % (own.label, why.removesuffix("."))))


def _may_vary(ctx: RunContext[Any], output: OutputContext) -> bool:
    """Whether code of the program takes part in judging an answer."""
    # The library does not tell its validators.
    if output.has_function or getattr(ctx.agent, "_output_validators", True):
        return True
    if output.output_type in (str, None):
        return False
    try:
        return bool(_VARIES.search(repr(TypeAdapter(output.output_type).core_schema)))
    except PydanticUserError:
        return True
