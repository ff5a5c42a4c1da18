"""Agents of Pydantic AI in workflows: model and tool calls are steps, approvals are signals.

    agent = Agent(model, name="support", capabilities=[TaskqDurability(), Approvals()])

It imports only public names of that library. See docs/agents.md.
"""

try:
    from pydantic_ai.durable_exec import ExternalEventWaiter as _  # noqa: F401
except ImportError as error:
    raise ImportError(
        f"{__name__} needs Pydantic AI 2.82 or newer: pip install 'taskq-cluster[pydantic-ai]'"
    ) from error

from taskq.contrib.pydantic_ai.approvals import (
    Approvals,
    Decision,
    PendingCall,
    pending_calls,
    pending_calls_async,
)
from taskq.contrib.pydantic_ai.durability import TaskqDurability

__all__ = [
    "Approvals",
    "Decision",
    "PendingCall",
    "TaskqDurability",
    "pending_calls",
    "pending_calls_async",
]
