"""Lets an agent's tool calls wait for an approval or a result from outside the workflow.

For each waiting tool call, `Approvals` stores a step whose name contains "ask". The step describes
the call, and names the signal that will answer the call. The workflow is suspended until the signal
arrives.

Other programs use `pending_calls` to read those steps and find the unanswered calls.
"""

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
from taskq.contrib.pydantic_ai.names import current_execution, place_of, signal_name
from taskq.contrib.pydantic_ai.replay import Asker, approval_details, note_shown
from taskq.contrib.pydantic_ai.steps import Data, step, unpacked, wait
from taskq.errors import TaskqError
from taskq.functions.hooks.around import is_coroutine
from taskq.messages import sealed
from taskq.messages.steps import SEPARATOR, StepResult
from taskq.results import FINAL_STATES
from taskq.typed.codec import CONTENT_TYPE_HEADER, codec_of
from taskq.workflows.runs.records.history import (
    CANCEL,
    NOTE,
    OK,
    SIGNAL,
    STEP,
    TIMER,
    WAIT,
    note_of,
)
from taskq.workflows.runs.records.values import opened_step
from taskq.workflows.runs.run import Run

_TIMED_OUT = "Nobody answered in time."
# A call is withdrawn if the workflow's own code cancels the wait for the answer. The workflow's
# history then gets an extra record, called a note, with this label.
_WITHDRAWN = "withdrawn"
# Matches the name of an "ask" step, such as "support: ask 2.1 refund".
_ASK = re.compile(r": ask \d+\.")


# Unknown fields are forbidden. Otherwise a misspelling of "args" would approve the call with its
# original arguments.
@pydantic.dataclasses.dataclass(frozen=True, config=pydantic.ConfigDict(extra="forbid"))
class Decision:
    """A detailed answer to a request for approval. A simple answer is just `True` or `False`.

    - `approved`: whether the tool may be called.
    - `reason`: the explanation that the model receives if the call is denied.
    - `by`: who decided. It is recorded in the agent's messages, and is not verified.
    - `args`: replacement arguments for an approved call.
    """

    approved: pydantic.StrictBool
    reason: str = ""
    by: str = ""
    args: dict[str, Any] | None = None


@dataclass(frozen=True, slots=True)
class PendingCall:
    """A tool call that is waiting for an answer.

    - `task_id`: the id of the waiting workflow.
    - `signal_name`: the name of the signal that answers the call.
    - `kind`: "approval" if the answer is a decision. "external" or "question" if the answer is the
      call's result.
    - `tool`: the tool's name.
    - `args`: the call's arguments, as JSON data.
    - `metadata`: the metadata that the tool passed to `ApprovalRequired` or `CallDeferred`.
    - `until`: when the wait times out, or None if it has no timeout.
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
        """The signal that answers the call, as in `call.signal.send(call.task_id, True)`."""
        answer_type: Any = (bool | Decision) if self.kind == "approval" else Any
        return Signal(self.signal_name, answer_type)


def _pending_call(task_id: UUID, request: Data) -> PendingCall:
    """Builds a `PendingCall` from the value of an "ask" step."""
    until = request["until"]
    if until:
        until = datetime.fromisoformat(until)
    return PendingCall(
        task_id=task_id,
        signal_name=request["signal"],
        kind=request["kind"],
        tool=request["tool"],
        args=request["args"],
        metadata=request["metadata"],
        until=until,
    )


@dataclass(kw_only=True)
class Approvals(AbstractCapability[AgentDepsT], Asker):
    """Suspends the workflow while tool calls wait for an approval or an external result.

    The agent must also have the capability `TaskqDurability`. Outside a workflow, `Approvals` has
    no effect.

        agent = Agent(model, name="support", capabilities=[TaskqDurability(), Approvals()])

    - `timeout`: how long to wait for an answer. After that, a call that needs approval is denied,
      and a call that needs a result fails. The default is to wait forever.
    - `notify`: a function or coroutine function that is called with each new `PendingCall`. It runs
      as a workflow step.

    Raises `TypeError` or `ValueError` for an invalid option.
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
        # Run after all other capabilities, because one of them may answer without waiting.
        return CapabilityOrdering(position="innermost")

    async def handle_deferred_tool_calls(
        self, ctx: RunContext[AgentDepsT], *, requests: DeferredToolRequests
    ) -> DeferredToolResults | None:
        """Stores and announces all the deferred calls, and then waits for their answers."""
        if current_workflow.get(None) is None:
            return None
        # `run` is this execution of the workflow. `agents` tracks the agents that run within it.
        run, agents = current_execution()
        if (durability := TaskqDurability.from_run_context(ctx)) is None:
            raise run.final(UserError("Approvals needs TaskqDurability among the capabilities"))
        agent_run = agents.of(durability.name, ctx)
        calls = {}
        for part in (*requests.approvals, *requests.calls):
            place = f"{place_of(ctx, part.tool_call_id)} {part.tool_name}"
            describe = partial(self._ask, run.host.now, requests, part)
            request = await step(agent_run.name(f"ask {place}"), describe)
            call = _pending_call(run.context.id, request)
            calls[part.tool_call_id] = call
            # Remember what the approver sees, so that the tool later gets exactly these arguments.
            note_shown(durability.name, ctx, part.tool_call_id, call.args)
            if self.notify is not None:
                notify = partial(_notify, run, ctx.agent, self.notify, call)
                await step(agent_run.name(f"notify {place}"), notify)
        results = DeferredToolResults()
        try:
            for call_id, call in calls.items():
                await _wait_for_answer(results, call_id, call)
        except asyncio.CancelledError:
            # Record that the calls were withdrawn, so that `pending_calls` stops listing them.
            for call in calls.values():
                name = note_of(call.signal_name, _WITHDRAWN)
                if run.is_halted:
                    # taskq itself has cancelled the wait, to suspend or end the workflow.
                    continue
                if name not in run.history.steps:
                    # The note is stored when the workflow reaches its next step or is suspended.
                    run.steps.note_if_going_on(StepResult(name, NOTE))
            raise
        return results

    async def _ask(
        self, now: Callable[[], datetime], requests: DeferredToolRequests, part: ToolCallPart
    ) -> Data:
        """Returns the value of a call's "ask" step."""
        call_id = part.tool_call_id
        until = None
        if self.timeout is not None:
            until = now() + timedelta(milliseconds=duration_ms(self.timeout, "timeout"))
        return {
            # The arguments come first, because step listings show only the start of a value.
            **approval_details(requests, part),
            "signal": signal_name(part.tool_name),
            "kind": requests.kind(call_id),
            "tool": part.tool_name,
            "until": data_of(until),
        }


async def _notify(
    run: Run, agent: object, notify: Callable[[PendingCall], object], call: PendingCall
) -> Data:
    """Calls the user's `notify` function, and returns an empty value for its step.

    A coroutine runs on the same event loop as the agent's model requests (see `loop.py`).
    """
    if is_coroutine(notify):
        result = notify(call)
    else:
        result = await asyncio.to_thread(notify, call)
    if inspect.iscoroutine(result):
        if is_shared(run, agent):
            await on_shared_loop(run, lambda: result)
        else:
            await result
    return {}


async def _wait_for_answer(results: DeferredToolResults, call_id: str, call: PendingCall) -> None:
    """Waits for a call's signal, and adds the answer to `results`."""
    is_approval = call.kind == "approval"
    answer: Any
    try:
        answer = await wait(call.signal, call.until)
    except TimeoutError:
        if is_approval:
            answer = Decision(approved=False, reason=_TIMED_OUT)
        else:
            answer = ToolFailed(_TIMED_OUT)
    if not is_approval:
        results.calls[call_id] = answer
        return
    decision = answer if isinstance(answer, Decision) else Decision(approved=answer is True)
    if decision.approved:
        results.approvals[call_id] = ToolApproved(override_args=decision.args)
    else:
        results.approvals[call_id] = ToolDenied(decision.reason) if decision.reason else False
    if decision.by:
        results.answered_by[call_id] = decision.by


# --- outside the workflow -------------------------------------------------------------------------


def pending_calls(handle: Handle[Any] | AsyncHandle[Any]) -> list[PendingCall]:
    """Returns the tool calls of a workflow that are waiting for an answer, oldest first.

        for call in pending_calls(handle):
            call.signal.send(call.task_id, True)

    - `handle`: the workflow's handle.

    Raises `NotFound` if the workflow is unknown, and `DecryptionError` if its steps cannot be
    decrypted. Raises `TaskqError` if the workflow has the option `hide_args`.
    """
    return _pending(handle, client_of(handle).steps.read(handle.id, value_size=WHOLE_VALUES))


async def pending_calls_async(handle: Handle[Any] | AsyncHandle[Any]) -> list[PendingCall]:
    """The asynchronous version of `pending_calls`."""
    steps = awaited(client_of(handle)).steps
    return _pending(handle, await steps.read(handle.id, value_size=WHOLE_VALUES))


def _pending(handle: Handle[Any] | AsyncHandle[Any], task: TaskSteps) -> list[PendingCall]:
    """Finds the "ask" steps of a workflow that have not been answered."""
    if task.hidden:
        raise TaskqError(f"task {task.id} has hide_args, so only `notify` is told of its calls")
    if task.state in FINAL_STATES:
        return []
    results = {
        entry.name: entry for entry in task.steps if entry.kind == STEP and entry.outcome == OK
    }

    def decoded_value(name: str) -> Any:
        data = results[name].value or b""
        content_type = results[name].content_type
        if sealed.key_id_of(data):  # the value is encrypted
            app = app_of_handle(handle)
            encryption = None if app is None else app.encryption
            data = opened_step(encryption, data, task.id.bytes, name)
        plain_type = sealed.clear_type({CONTENT_TYPE_HEADER: content_type})
        codec = codec_of(plain_type or None)
        assert codec is not None, "a run writes its steps with a codec"
        return codec.decode(data)

    answers = _count_answers(task)
    # Cancelling a workflow adds a `CANCEL` entry, and calls from before that entry no longer wait.
    # `entry.made` is an entry's sequence number. `cancelled_at` is 0 if there was no cancellation.
    cancelled_at = next((entry.made for entry in task.steps if entry.kind == CANCEL), 0)
    calls = []
    for name, entry in results.items():
        if not _ASK.search(name) or entry.made <= cancelled_at:
            continue
        value = decoded_value(name)
        if not isinstance(value, dict):
            continue  # one of the user's own steps has a similar name
        request = unpacked(value, read_part=decoded_value)  # a large value is stored in parts
        if "signal" in request and not answers[request["signal"]]:
            calls.append(_pending_call(task.id, request))
    return calls


def _count_answers(task: TaskSteps) -> Counter[str]:
    """Counts the answers for each signal name. Timeouts and withdrawals count as answers."""
    answers: Counter[str] = Counter()
    for entry in task.steps:
        # The name of each entry that concerns a signal begins with the signal's name.
        signal, _, suffix = entry.name.partition(SEPARATOR)
        ends_wait = entry.kind in (SIGNAL, WAIT, TIMER) or entry.name == note_of(signal, _WITHDRAWN)
        if ends_wait and entry.outcome == OK:
            answers[signal] += 1
        elif suffix.startswith("invalid "):
            # A signal with an invalid value is not an answer. It has two entries: a normal one,
            # which the branch above counts, and this one, which cancels that count.
            answers[signal] -= 1
    return answers
