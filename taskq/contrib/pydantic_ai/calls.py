"""Reads an agent's earlier tool calls from the steps that its workflow has stored.

A workflow replays its code when it resumes. `replay.py` uses this module to give each call the same
outcome as before.

A turn is one model request and the tool calls in its response. A call's place, such as "2.1", is
its turn and its position in the response. A deferred call is one that waits for an approval or an
external result. These steps describe the call of `refund` at place 2.1:

    tool 2.1 refund   the tool ran, and either finished or deferred the call
    ask 2.1 refund    the call was deferred, and the capability `Approvals` asked for an answer
    model 3           the next request, whose field "refused" lists the failed calls of turn 2

An agent without `Approvals` has no "ask" steps. Its deferrals are stored as notes, which are extra
records in the workflow's history.

A validator or hook may refuse a call before its tool runs. Such a refusal is recorded only in the
field "refused" of the next request. If the workflow stops before that request is stored, the
refusal is lost, and a replay may run the tool.
"""

from contextlib import suppress
from typing import Any

from pydantic_ai import (
    ApprovalRequired,
    CallDeferred,
    ModelMessage,
    RetryFeedbackPart,
    RunContext,
    ToolReturnPart,
)
from pydantic_ai.durable_exec import JSON_CODEC

from taskq.contrib.pydantic_ai.names import AgentRun, current_execution, last_response, place_of
from taskq.contrib.pydantic_ai.steps import Data, read_note, stored_data

# The keys of "refused" are call ids. This special key means that the whole response was rejected.
RESPONSE = ""


class StoredCall:
    """The stored history of one tool call, as of the moment when the workflow resumed."""

    def __init__(self, agent_run: AgentRun, place: str, call_id: str) -> None:
        run = current_execution().run
        turn = int(place.partition(".")[0])

        # The names of the steps that validated the arguments, and of those that ran the tool.
        self.validations = agent_run.stored(f"validate {place}")
        self.attempts = agent_run.stored(f"tool {place}")
        asks = agent_run.stored(f"ask {place}")
        # Whether `Approvals` has requested an answer for the call.
        self.was_asked = bool(asks)

        results = [stored_data(run, name).get("result", {}) for name in self.attempts]
        deferrals = [_deferral_of(result) for result in results]
        # The name of the step with the call's final outcome, or None if it has none yet.
        self.final_step: str | None = None
        if deferrals and deferrals[-1] is None:
            self.final_step = self.attempts[-1]

        deferral_by_tool = deferrals[0] if deferrals else None
        # Whether the tool's own function deferred the call.
        self.has_deferred_itself = deferral_by_tool is not None
        if asks:
            recorded_deferral = stored_data(run, asks[0])
        else:
            recorded_deferral = read_note(agent_run, f"deferred {place}")
        # None if the call was not deferred. Otherwise it has "kind", "metadata" and maybe "args".
        self.deferral = recorded_deferral or deferral_by_tool

        # A call can also wait for one of Pydantic AI's external events. taskq 0.3.0 did not record
        # which call was waiting, so such a wait could belong to any call of the agent run.
        may_have_waited = self.deferral or agent_run.has_external_waits
        # Whether the call finished without being deferred.
        self.was_made_at_once = bool(self.final_step) and not may_have_waited

        # Whether the model has received the call's outcome.
        self.is_closed = bool(agent_run.stored(f"model {turn + 1}"))
        refused = refusals(agent_run, turn)
        # Whether the model is known to have received a successful result from the tool.
        self.has_succeeded = refused is not None and call_id not in refused
        self._refusal = (refused or {}).get(call_id)

    @property
    def refusal(self) -> ToolReturnPart | None:
        """The message that the model received instead of the tool's result, or None."""
        part: ToolReturnPart | None = JSON_CODEC.load(ToolReturnPart | None, self._refusal)
        return part

    def is_finished(self, ctx: RunContext[Any]) -> bool:
        """Returns whether the attempt that `ctx` describes has a stored final outcome.

        A call that needs approval is attempted once before the approval and once after it. The
        final outcome belongs to the second attempt.
        """
        return self.was_made_at_once or bool(self.final_step and ctx.tool_call_approved)

    def is_deferred(self, ctx: RunContext[Any]) -> bool:
        """Returns whether the attempt that `ctx` describes was deferred when it first ran."""
        return self.deferral is not None and not ctx.tool_call_approved


def call_at(agent_run: AgentRun, place: str, call_id: str) -> StoredCall:
    """Returns the history of the call at `place`. The result is cached."""
    if (place, call_id) not in agent_run.calls:
        agent_run.calls[place, call_id] = StoredCall(agent_run, place, call_id)
    return agent_run.calls[place, call_id]


def stored_call(
    agent_run: AgentRun, ctx: RunContext[Any], call_id: str | None
) -> StoredCall | None:
    """Returns the history of a call in the model's latest response.

    Returns None for any other call, such as one that a tool makes itself.
    """
    response = last_response(ctx.messages)
    if response is None or all(call.tool_call_id != call_id for call in response.tool_calls):
        return None
    assert call_id is not None
    return call_at(agent_run, place_of(ctx, call_id), call_id)


def calls_of_turn(agent_run: AgentRun, ctx: RunContext[Any]) -> list[tuple[str, StoredCall]]:
    """Returns the tool name and the history of each call in this turn's stored response."""
    names_and_ids: list[tuple[str, str]] = []
    if ctx.run_step == 0:
        # `run_step` is the turn. In turn 0, before its first request, the agent handles the
        # unanswered calls in the message history that it was given.
        response = last_response(ctx.messages)
        if response:
            names_and_ids = [(call.tool_name, call.tool_call_id) for call in response.tool_calls]
    requests = agent_run.stored(f"model {ctx.run_step}")
    if requests:
        result = stored_data(current_execution().run, requests[-1]).get("result", {})
        # The stored result is either the response itself, or holds it under "response".
        parts = result.get("response", result).get("parts", ())
        calls = [part for part in parts if part["part_kind"] == "tool-call"]
        names_and_ids = [(call["tool_name"], call["tool_call_id"]) for call in calls]
    return [
        (tool, call_at(agent_run, f"{ctx.run_step}.{number}", call_id))
        for number, (tool, call_id) in enumerate(names_and_ids, 1)
    ]


def refusals_in(agent_run: AgentRun, request: ModelMessage) -> Data:
    """Builds the field "refused" for the step of a model request.

    Besides failures, the field holds any result that a hook supplied instead of running the tool.
    """
    refused = {}
    for part in request.parts:
        if isinstance(part, RetryFeedbackPart):
            refused[RESPONSE] = JSON_CODEC.dump(RetryFeedbackPart, part)
        elif isinstance(part, ToolReturnPart):
            has_failed = part.outcome not in ("success", "skipped")
            if has_failed or part.tool_call_id in agent_run.answered_by_hook:
                with suppress(ValueError):  # a hook's result may not be serializable
                    refused[part.tool_call_id] = JSON_CODEC.dump(ToolReturnPart, part)
    return refused


def refusals(agent_run: AgentRun, turn: int) -> Data | None:
    """Returns the field "refused" of the request that follows `turn`, or None if not stored."""
    if turn not in agent_run.refusals:
        names = agent_run.stored(f"model {turn + 1}")
        requests = [stored_data(current_execution().run, name) for name in names]
        fields = (request["refused"] for request in requests if "refused" in request)
        agent_run.refusals[turn] = next(fields, None)
    return agent_run.refusals[turn]


def _deferral_of(result: Data) -> Data | None:
    """Returns the deferral in a tool's stored result, or None if the result is final."""
    kind = None
    if result.get("kind") == "approval_required":
        kind = "approval"
    elif result.get("kind") == "call_deferred":
        kind = result.get("call_kind", "external")
    if not kind:
        return None
    return {"kind": kind, "metadata": result.get("metadata")}


def deferral_error(deferral: Data) -> Exception:
    """Returns the exception that defers a call in the same way as the stored deferral."""
    kind = deferral["kind"]
    metadata = deferral["metadata"] or None
    error: Exception
    if kind == "approval":
        error = ApprovalRequired(metadata)
    else:
        error = CallDeferred(metadata, kind=kind)
    return error
