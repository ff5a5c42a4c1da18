"""A conversation with an agent, as one workflow. Its output is the transcript."""

import asyncio
import logging
import os
from dataclasses import dataclass
from datetime import timedelta
from typing import Any
from uuid import UUID

from pydantic_ai import (
    Agent,
    DeferredToolRequests,
    DeferredToolResults,
    ModelMessage,
    ModelRequestContext,
    RunCancelled,
    RunContext,
    Tool,
)
from pydantic_ai.capabilities import HandleDeferredToolCalls, Hooks
from scripted import scripted_model

import taskq
from taskq.contrib.pydantic_ai import TaskqDurability

app = taskq.App(queue="chat")
log = logging.getLogger(__name__)


@dataclass
class Call:
    """A tool call that waits for the user's approval."""

    id: str
    tool: str
    args: dict[str, Any]


said = taskq.Signal("said", str)
stopped = taskq.Signal("stopped")
busy = taskq.Value("busy", bool)
pending = taskq.Value[Call | None]("pending", Call | None)


def decided(call_id: str) -> taskq.Signal[bool]:
    """Each call has its own signal, so a late click cannot approve another call."""
    return taskq.Signal(f"decided {call_id}", bool)


@app.workflow(unique=["chat"])
async def conversation(chat: UUID) -> None:
    """Answers in the background, so that Stop or the next message can interrupt the answer."""
    history: list[ModelMessage] = []
    turn = 0
    answering: asyncio.Task[None] | None = None
    may_stop = asyncio.Event()  # clear from an approval until its tool has run
    may_stop.set()
    async for signal, text in taskq.each(said, stopped, idle=timedelta(days=7)):
        await may_stop.wait()
        if answering and answering.cancel():
            await asyncio.wait([answering])
            await show(f"stopped {turn}", "Stopped")
        if signal is said:
            turn += 1
            await show(f"user {turn}", text)
            answering = asyncio.create_task(answer(turn, text, history, may_stop))


async def answer(
    turn: int, text: str, history: list[ModelMessage], may_stop: asyncio.Event
) -> None:
    """Runs the agent, which writes its text to the output, and adds the turn to the history."""
    busy.set(True)
    try:
        result = await agent.run(
            text, message_history=history, deps=may_stop, run_id=f"turn {turn}"
        )
        history += result.new_messages()
    except asyncio.CancelledError as error:
        if interrupted := RunCancelled.from_cancellation(error):
            history += interrupted.new_messages()
        raise
    except taskq.CancelRequested:
        raise
    except Exception:
        log.exception("Turn %d has failed.", turn)
        await show(f"error {turn}", "Something went wrong. Please try again.")
    finally:
        busy.set(False)
        may_stop.set()


async def show(step: str, text: str) -> None:
    """Adds to the transcript. The page styles a text by the first word of its step."""
    await taskq.step_async(step, taskq.current_task().write_async, text)


async def ask_user(
    ctx: RunContext[asyncio.Event], requests: DeferredToolRequests
) -> DeferredToolResults:
    """Shows each call on the page, and waits for the decision without holding a worker."""
    results = DeferredToolResults()
    try:
        for call in requests.approvals:
            pending.set(Call(call.tool_call_id, call.tool_name, call.args_as_dict()))
            results.approvals[call.tool_call_id] = await decided(call.tool_call_id).wait_async()
    finally:
        pending.set(None)
    ctx.deps.clear()
    return results


async def allow_stop(
    ctx: RunContext[asyncio.Event], request: ModelRequestContext
) -> ModelRequestContext:
    """The results of all approved tools are in the history now."""
    ctx.deps.set()
    return request


def refund(order: int) -> str:
    """Refunds an order."""
    log.info("Refunding order %d with the key %s.", order, taskq.current_task().step_key)
    return "refunded"


agent = Agent(
    os.environ.get("CHAT_MODEL") or scripted_model,
    name="agent",
    deps_type=asyncio.Event,
    instructions="You help the customers of a tea shop.",
    tools=[Tool(refund, requires_approval=True)],
    capabilities=[
        TaskqDurability(),
        HandleDeferredToolCalls(ask_user),
        Hooks(before_model_request=allow_stop),
    ],
)
