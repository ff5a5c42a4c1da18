"""Tool calls that wait for a person or another system. Each is answered by a signal of its own.

In the workflow, `Approvals` stores a step `ask` for each such call, and waits for its signal. In
any other program, `pending_calls` reads those steps.
"""

from __future__ import annotations

import asyncio
import inspect
import re
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Literal
from uuid import UUID

import pydantic
from pydantic_ai import (
    DeferredToolRequests,
    DeferredToolResults,
    RunContext,
    ToolApproved,
    ToolCallPart,
    ToolDenied,
    ToolFailed,
    UserError,
)
from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering
from pydantic_ai.tools import AgentDepsT

from taskq.app.handle import AsyncHandle, Handle, app_of_handle
from taskq.app.signals import Signal
from taskq.client.blocking import awaited
from taskq.client.calls.moment import Duration, duration_ms
from taskq.client.features.steps import WHOLE_VALUES, TaskSteps
from taskq.client.handle import client_of
from taskq.client.runtime.current_run import current_workflow
from taskq.contrib.pydantic_ai.arguments import data_of
from taskq.contrib.pydantic_ai.durability import TaskqDurability
from taskq.contrib.pydantic_ai.loop import is_shared, on_shared_loop
from taskq.contrib.pydantic_ai.names import agent_runs, place_of, signal_name
from taskq.contrib.pydantic_ai.replay import Asker, note_shown, shown_of
from taskq.contrib.pydantic_ai.steps import Data, step, unpacked, wait
from taskq.errors import TaskqError
from taskq.functions.hooks.around import is_coroutine
from taskq.messages import sealed
from taskq.messages.steps import SEPARATOR, StepResult
from taskq.results import FINAL_STATES
from taskq.typed.codec import CONTENT_TYPE_HEADER, codec_of
from taskq.workflows.runs.history import CANCEL, NOTE, OK, SIGNAL, STEP, TIMER, WAIT, note_of
from taskq.workflows.runs.run import Run
from taskq.workflows.runs.values import opened_step

_TIMED_OUT = "Nobody answered in time."
# Noted for the calls whose wait the workflow's own code has cancelled.
_WITHDRAWN = "withdrawn"
_ASK = re.compile(r": ask \d+\.")


# A misspelt "args" must not approve the call as it is.
@pydantic.dataclasses.dataclass(frozen=True, config=pydantic.ConfigDict(extra="forbid"))
class Decision:
    """An answer to a request for approval, for which `True` or `False` is not enough.

    The model is told the `reason` of a denial. `by` is kept in the agent's messages, and is not
    checked. `args` replace the arguments of an approved call.
    """

    approved: pydantic.StrictBool
    reason: str = ""
    by: str = ""
    args: dict[str, Any] | None = None


@dataclass(frozen=True, slots=True)
class PendingCall:
    """A tool call that waits for a signal.

    - `kind`: `approval`, or `external` or `question` if the signal is to bring the call's result.
    - `metadata`: what the tool has given to `ApprovalRequired` or `CallDeferred`.
    - `until`: when the wait ends; None without a time-out.
    """

    task_id: UUID
    signal_name: str
    kind: Literal["approval", "external", "question"]
    tool: str
    args: dict[str, Any]
    metadata: dict[str, Any]
    until: datetime | None

    @property
    def signal(self) -> Signal[Any]:
        """What answers it: `call.signal.send(call.task_id, True)`."""
        return Signal(self.signal_name, bool | Decision if self.kind == "approval" else Any)


def _call_of(task_id: UUID, asked: Data) -> PendingCall:
    """The call that a step has stored."""
    until = asked["until"] and datetime.fromisoformat(asked["until"])
    known = {key: asked[key] for key in ("kind", "tool", "args", "metadata")}
    return PendingCall(task_id, asked["signal"], until=until, **known)


@dataclass(kw_only=True)
class Approvals(AbstractCapability[AgentDepsT], Asker):
    """Suspends the workflow while tool calls wait for their approval or an external result.
    The agent also needs `TaskqDurability`. Outside a workflow it does nothing.

    - `timeout`: after this time a call is denied, or fails if it waits for a result.
    - `notify`: a function or coroutine function that is called with each `PendingCall`, in a step.
    """

    timeout: Duration | None = None
    notify: Callable[[PendingCall], object] | None = None

    def __post_init__(self) -> None:
        if self.timeout is not None:
            duration_ms(self.timeout, "timeout")
        notify: object = self.notify
        if notify is not None and not callable(notify):
            raise TypeError(f"notify: must be a function, not {type(notify).__name__}")

    @classmethod
    def get_serialization_name(cls) -> None:
        return None

    def get_ordering(self) -> CapabilityOrdering:
        return CapabilityOrdering(position="innermost")  # others may answer without a wait

    async def handle_deferred_tool_calls(
        self, ctx: RunContext[AgentDepsT], *, requests: DeferredToolRequests
    ) -> DeferredToolResults | None:
        if current_workflow.get(None) is None:
            return None
        run, runs = agent_runs()
        if (durability := TaskqDurability.from_run_context(ctx)) is None:
            raise run.final(UserError("Approvals needs TaskqDurability among the capabilities"))
        names, calls = runs.of(durability.name, ctx), {}
        for part in (*requests.approvals, *requests.calls):
            place = f"{place_of(ctx, part.tool_call_id)} {part.tool_name}"
            asking = partial(self._ask, run.host.now, requests, part)
            call = _call_of(run.context.id, await step(names.name(f"ask {place}"), asking))
            calls[part.tool_call_id] = call
            note_shown(durability.name, ctx, part.tool_call_id, call.args)
            if self.notify is not None:
                notify = partial(_notify, run, ctx.agent, self.notify, call)
                await step(names.name(f"notify {place}"), notify)
        results = DeferredToolResults()
        try:
            for call_id, call in calls.items():
                await _answer(results, call_id, call)
        except asyncio.CancelledError:
            for name in [note_of(call.signal_name, _WITHDRAWN) for call in calls.values()]:
                if not (run.is_halted or name in run.history.steps):
                    run.steps.note_if_going_on(StepResult(name, NOTE))
            raise
        return results

    async def _ask(
        self, now: Callable[[], datetime], requests: DeferredToolRequests, part: ToolCallPart
    ) -> Data:
        call_id, until = part.tool_call_id, None
        if self.timeout is not None:
            until = now() + timedelta(milliseconds=duration_ms(self.timeout, "timeout"))
        return {
            **shown_of(requests, part),  # first: rows show the beginning
            "signal": signal_name(part.tool_name),
            "kind": requests.kind(call_id),
            "tool": part.tool_name,
            "until": data_of(until),
        }


async def _notify(
    run: Run, agent: Any, notify: Callable[[PendingCall], object], call: PendingCall
) -> Data:
    result = notify(call) if is_coroutine(notify) else await asyncio.to_thread(notify, call)
    if inspect.iscoroutine(result):
        await (on_shared_loop(run, lambda: result) if is_shared(run, agent) else result)
    return {}


async def _answer(results: DeferredToolResults, call_id: str, call: PendingCall) -> None:
    is_approval = call.kind == "approval"
    answer: Any
    try:
        answer = await wait(call.signal, call.until)
    except TimeoutError:
        answer = Decision(False, _TIMED_OUT) if is_approval else ToolFailed(_TIMED_OUT)
    if not is_approval:
        results.calls[call_id] = answer
        return
    decision = answer if isinstance(answer, Decision) else Decision(answer is True)
    if decision.approved:
        results.approvals[call_id] = ToolApproved(override_args=decision.args)
    else:
        results.approvals[call_id] = ToolDenied(decision.reason) if decision.reason else False
    if decision.by:
        results.answered_by[call_id] = decision.by


# --- outside the workflow -------------------------------------------------------------------------


def pending_calls(handle: Handle[Any] | AsyncHandle[Any]) -> list[PendingCall]:
    """The tool calls of a workflow that wait for a signal, the oldest first.

    Raises NotFound, DecryptionError, and TaskqError if the task has `hide_args`.
    """
    return _pending(handle, client_of(handle).steps.read(handle.id, value_size=WHOLE_VALUES))


async def pending_calls_async(handle: Handle[Any] | AsyncHandle[Any]) -> list[PendingCall]:
    """`pending_calls` for asyncio code."""
    steps = awaited(client_of(handle)).steps
    return _pending(handle, await steps.read(handle.id, value_size=WHOLE_VALUES))


def _pending(handle: Handle[Any] | AsyncHandle[Any], task: TaskSteps) -> list[PendingCall]:
    if task.hidden:
        raise TaskqError(f"task {task.id} has hide_args, so only `notify` is told of its calls")
    if task.state in FINAL_STATES:
        return []
    results = {one.name: one for one in task.steps if one.kind == STEP and one.outcome == OK}

    def value(name: str) -> Any:
        data, content_type = results[name].value or b"", results[name].content_type
        if sealed.key_id_of(data):
            app = app_of_handle(handle)
            encryption = None if app is None else app.encryption
            data = opened_step(encryption, data, task.id.bytes, name)
        codec = codec_of(sealed.clear_type({CONTENT_TYPE_HEADER: content_type}) or None)
        assert codec is not None, "a run writes its steps with a codec"
        return codec.decode(data)

    answers: Counter[str] = Counter()
    for one in task.steps:
        signal, _, rest = one.name.partition(SEPARATOR)
        is_over = one.kind in (SIGNAL, WAIT, TIMER) or one.name == note_of(signal, _WITHDRAWN)
        if is_over and one.outcome == OK:
            answers[signal] += 1
        elif rest.startswith("invalid "):  # a signal that the wait passes over
            answers[signal] -= 1
    cancel = next((one.made for one in task.steps if one.kind == CANCEL), 0)
    asked = [value(name) for name in results if _ASK.search(name) and results[name].made > cancel]
    calls = [unpacked(one, value) for one in asked if isinstance(one, dict)]
    return [
        _call_of(task.id, one) for one in calls if "signal" in one and not answers[one["signal"]]
    ]
