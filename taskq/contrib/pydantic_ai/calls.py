"""What earlier runs of a workflow have stored about the tool calls of an agent.

    tool 2.1 refund   the call was made, or its function has deferred it
    ask 2.1 refund    it was deferred with these arguments; without `Approvals` a note says so
    model 3           the model was told the outcomes of turn 2, and "refused" has those that failed

Nothing else is stored for a call that was refused. Until the model is told, it may still be made.
"""

from __future__ import annotations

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

from taskq.contrib.pydantic_ai.names import AgentRun, agent_runs, last_response, place_of
from taskq.contrib.pydantic_ai.steps import Data, read_note, stored_data

# In "refused", the key of a response that was rejected as a whole. Other keys are ids of calls.
RESPONSE = ""


class StoredCall:
    """The call at a place, such as "2.1", as it was when this run of the workflow began."""

    def __init__(self, own: AgentRun, place: str, call_id: str) -> None:
        run, turn = agent_runs()[0], int(place.partition(".")[0])
        # The names of its steps.
        self.validations = own.stored(f"validate {place}")
        self.attempts = own.stored(f"tool {place}")
        asks = own.stored(f"ask {place}")
        self.was_asked = bool(asks)
        results = [stored_data(run, name).get("result", {}) for name in self.attempts]
        deferrals = [_deferral_of(one) for one in results]
        # The step that has its outcome; None if it has none yet.
        self.last = self.attempts[-1] if deferrals and deferrals[-1] is None else None
        self.has_deferred_itself = bool(deferrals and deferrals[0])
        # "kind", "metadata" and perhaps "args", if it has waited for an approval or a result.
        self.deferral = (
            (stored_data(run, asks[0]) if asks else read_note(own, f"deferred {place}"))
            or (deferrals[0] if deferrals else None)
            or None
        )
        # Version 0.3.0 has not noted which calls a token was for.
        self.was_made_at_once = bool(self.last) and not (self.deferral or own.has_tokens)
        # Whether the model was told its outcome.
        self.is_closed = bool(own.stored(f"model {turn + 1}"))
        refused = refusals(own, turn)
        self.has_succeeded = refused is not None and call_id not in refused
        self._refusal = (refused or {}).get(call_id)

    @property
    def refusal(self) -> ToolReturnPart | None:
        """What the model was told, if the call has not succeeded."""
        part: ToolReturnPart | None = JSON_CODEC.load(ToolReturnPart | None, self._refusal)
        return part

    def is_finished(self, ctx: RunContext[Any]) -> bool:
        """Whether the attempt with this context has got the call's stored outcome."""
        return self.was_made_at_once or bool(self.last and ctx.tool_call_approved)

    def is_deferred(self, ctx: RunContext[Any]) -> bool:
        """Whether the attempt with this context has ended with a wait."""
        return self.deferral is not None and not ctx.tool_call_approved


def call_at(own: AgentRun, place: str, call_id: str) -> StoredCall:
    """Reads the call once."""
    if (place, call_id) not in own.calls:
        own.calls[place, call_id] = StoredCall(own, place, call_id)
    return own.calls[place, call_id]


def stored_call(own: AgentRun, ctx: RunContext[Any], call_id: str | None) -> StoredCall | None:
    """A call of the latest response; None for others, such as those that a tool makes."""
    response = last_response(ctx.messages)
    if response is None or all(one.tool_call_id != call_id for one in response.tool_calls):
        return None
    assert call_id is not None
    return call_at(own, place_of(ctx, call_id), call_id)


def calls_of_turn(own: AgentRun, ctx: RunContext[Any]) -> list[tuple[str, StoredCall]]:
    """With the names of their tools, the calls in the stored response of this turn."""
    found: list[tuple[str, str]] = []
    if ctx.run_step == 0 and (response := last_response(ctx.messages)):  # it is an earlier run's
        found = [(one.tool_name, one.tool_call_id) for one in response.tool_calls]
    for name in own.stored(f"model {ctx.run_step}")[-1:]:
        result = stored_data(agent_runs()[0], name).get("result", {})
        parts = result.get("response", result).get("parts", ())
        calls = [one for one in parts if one["part_kind"] == "tool-call"]
        found = [(one["tool_name"], one["tool_call_id"]) for one in calls]
    return [
        (tool, call_at(own, f"{ctx.run_step}.{number}", call_id))
        for number, (tool, call_id) in enumerate(found, 1)
    ]


def refusals_in(own: AgentRun, request: ModelMessage) -> Data:
    """What the step of a request stores as "refused": also the results that hooks have given in
    place of their tools."""
    found = {}
    for part in request.parts:
        if isinstance(part, RetryFeedbackPart):
            found[RESPONSE] = JSON_CODEC.dump(RetryFeedbackPart, part)
        elif isinstance(part, ToolReturnPart) and (
            part.outcome not in ("success", "skipped") or part.tool_call_id in own.answered
        ):
            with suppress(ValueError):  # a hook may give what has no JSON
                found[part.tool_call_id] = JSON_CODEC.dump(ToolReturnPart, part)
    return found


def refusals(own: AgentRun, turn: int) -> Data | None:
    """The same for the request after a turn; None if that is not known."""
    if turn not in own.refusals:
        stored = [stored_data(agent_runs()[0], name) for name in own.stored(f"model {turn + 1}")]
        own.refusals[turn] = next((one["refused"] for one in stored if "refused" in one), None)
    return own.refusals[turn]


def _deferral_of(result: Data) -> Data | None:
    kinds = {"approval_required": "approval", "call_deferred": result.get("call_kind", "external")}
    kind = kinds.get(result.get("kind", ""))
    return {"kind": kind, "metadata": result.get("metadata")} if kind else None


def deferring(deferral: Data) -> Exception:
    """What defers a call as it was deferred before."""
    kind, metadata = deferral["kind"], deferral["metadata"] or None
    error: Exception = (
        ApprovalRequired(metadata) if kind == "approval" else CallDeferred(metadata, kind=kind)
    )
    return error
