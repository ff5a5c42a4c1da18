"""Makes a replayed agent accept and reject the same model outputs as it did originally.

When a workflow resumes, it replays its code with the stored model responses. Output validators run
again, and may now decide differently, for example because they read the clock. The agent would then
diverge from its stored history.

A rejection is already stored with the next model request. An acceptance is stored in a note, an
extra record in the workflow's history. The note is written only if user code could have rejected
the output. It has these keys:

    given     the parsed output as JSON data, unless it is text or contains an iterator
    is_same   whether the validators and the output function returned the output unchanged
    result    the changed output, if it can be stored as JSON
"""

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
from taskq.contrib.pydantic_ai.names import AgentRun, current_execution, place_of
from taskq.contrib.pydantic_ai.replay import Companion
from taskq.contrib.pydantic_ai.steps import Data, read_note, write_note
from taskq.functions.rules import NoRetry
from taskq.typed.codec import JSON
from taskq.typed.reading import Reading
from taskq.typed.shape import Mismatch
from taskq.workflows.runs.records.values import schema_of_type

# Finds the parts of a pydantic core schema that may not be deterministic. Those are validator
# functions, default factories, and comparisons with the current time.
_VARIES = re.compile(r"'function-(before|after|wrap|plain)'|'default_factory'|'now_op'")
_NOW_REJECTED = (
    "The run %r of an agent has accepted its answer before, and now rejects it: %s. Let the "
    "validator accept it and redrive the task, or redrive it from the step of that request."
)


class OutputReplay(Companion):
    """Hooks that repeat the stored decision to accept or reject each model output."""

    async def wrap_output_validate(
        self,
        ctx: RunContext[Any],
        *,
        output_context: OutputContext,
        output: str | dict[str, Any],
        handler: WrapOutputValidateHandler,
    ) -> Any:
        """Parses and validates an output, and restores the values that were accepted before."""
        if current_workflow.get(None) is None or ctx.partial_output:
            return await handler(output)
        agent_run = current_execution().agents.of(self.agent, ctx)
        acceptance = read_note(agent_run, _subject(ctx))
        try:
            validated = await handler(output)
        except (ValidationError, ModelRetry) as error:
            if not acceptance:
                raise
            # The output was accepted originally, but a date that had to be in the future may have
            # passed since.
            validated = _with_past_dates(agent_run, error, output_context, acceptance)
        # Repeat a stored validation error here. `wrap_output_process` repeats all other rejections.
        rejection = _rejection(agent_run, ctx)
        if rejection:
            retry = rejection.get("retry") or {}
            if retry.get("cause") == "validation_error":
                raise _rejection_error(rejection)
        if "given" in acceptance:
            with suppress(ValueError):  # if the old values cannot be restored, use the new ones
                return restored(validated, acceptance["given"])
        return validated

    async def wrap_output_process(
        self,
        ctx: RunContext[Any],
        *,
        output_context: OutputContext,
        output: Any,
        handler: WrapOutputProcessHandler,
    ) -> Any:
        """Runs the output validators and output function, and stores or repeats their decision."""
        if current_workflow.get(None) is None or ctx.partial_output:
            return await handler(output)
        agent_run = current_execution().agents.of(self.agent, ctx)
        acceptance = read_note(agent_run, _subject(ctx))
        # Prepare the note first, because the handler may modify `output` in place.
        note: Data = {"is_same": True}
        needs_note = not acceptance and _may_vary(ctx, output_context)
        if needs_note and not (isinstance(output, str) or holds_iterator(output)):
            note["given"] = data_of(output)
        try:
            result = await handler(output)
        except (ValidationError, ModelRetry) as error:
            if not acceptance:
                raise
            # The output was accepted originally, so return the original result. With "is_same",
            # that result is `output` itself.
            is_result_known = acceptance["is_same"] or "result" in acceptance
            if not is_result_known:
                raise _now_rejected(agent_run, error) from None
            return acceptance.get("result", output)
        if rejection := _rejection(agent_run, ctx):
            raise _rejection_error(rejection)
        if needs_note:
            was_changed = result is not output
            if not was_changed and "given" in note:
                was_changed = data_of(output) != note["given"]  # detects a change in place
            if was_changed:
                note["is_same"] = False
                is_json = not JSON.flaw(result, "")
                if is_json:
                    note["result"] = result
            write_note(agent_run, _subject(ctx), note)
        return result


def _subject(ctx: RunContext[Any]) -> str:
    """Returns the name of the note that records the acceptance of the current output."""
    return f"accepted {place_of(ctx, ctx.tool_call_id)}"


def _rejection(agent_run: AgentRun, ctx: RunContext[Any]) -> Data | None:
    """Returns the stored rejection of the current output, or None."""
    refused = refusals(agent_run, ctx.run_step) or {}
    # An output that came as a tool call is listed by the call's id, and any other as `RESPONSE`.
    return refused.get(ctx.tool_call_id or RESPONSE)


def _rejection_error(rejection: Data) -> ModelRetry:
    """Returns the exception that repeats a stored rejection."""
    content = rejection["content"]
    return ModelRetry(content if isinstance(content, str) else JSON.encode(content).decode())


def _with_past_dates(
    agent_run: AgentRun, error: Exception, output_context: OutputContext, acceptance: Data
) -> Any:
    """Loads an accepted output in which a date that must be in the future has since passed.

    If the output is invalid for any other reason, the workflow fails.
    """
    details = error.errors() if isinstance(error, ValidationError) else []
    has_past_date = any(detail["type"] in ("date_future", "datetime_future") for detail in details)
    if not has_past_date:
        raise _now_rejected(agent_run, error) from None
    # The stored data can be loaded only for a plain output type, without an output function.
    if output_context.output_type and not output_context.has_function and "given" in acceptance:
        with suppress(Mismatch):
            # Use taskq's own deserializer, which can skip the comparisons with the current time.
            shape = schema_of_type(JSON, output_context.output_type).shape
            read_ignoring_time = Reading(checks_time=False)
            return read_ignoring_time(shape.read, acceptance["given"])
    raise _now_rejected(agent_run, error) from None


def _now_rejected(agent_run: AgentRun, error: Exception) -> BaseException:
    """Fails the workflow because an accepted output is now rejected. Returns the error to raise."""
    reason = error.errors()[0]["msg"] if isinstance(error, ValidationError) else str(error)
    message = _NOW_REJECTED % (agent_run.label, reason.removesuffix("."))
    return current_execution().run.fail(NoRetry(message))


def _may_vary(ctx: RunContext[Any], output_context: OutputContext) -> bool:
    """Returns whether validating the same output again could give a different result."""
    # Pydantic AI has no public list of an agent's validators. If the private attribute is missing,
    # assume that the agent has some.
    if output_context.has_function or getattr(ctx.agent, "_output_validators", True):
        return True
    if output_context.output_type in (str, None):
        return False
    try:
        return bool(_VARIES.search(repr(TypeAdapter(output_context.output_type).core_schema)))
    except PydanticUserError:
        return True
