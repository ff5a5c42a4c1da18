"""Reads from the steps of a workflow which tool calls wait for an answer."""

from __future__ import annotations

import re
from collections import Counter
from typing import Any

from taskq import sealed
from taskq.app.handle import AsyncHandle, Handle, on_client_loop
from taskq.client.features.steps import TaskSteps
from taskq.contrib.pydantic_ai.approvals import PendingCall, call_of
from taskq.contrib.pydantic_ai.steps import unpacked
from taskq.errors import TaskqError
from taskq.messages.steps import SEPARATOR, VALUE_SIZE_MAX
from taskq.results import FINAL_STATES
from taskq.typed.codec import CONTENT_TYPE_HEADER, codec_of
from taskq.workflows.runs.history import CANCEL, OK, SIGNAL, STEP, TIMER, WAIT
from taskq.workflows.runs.values import opened_step

_ASK = re.compile(r": ask \d+\.")


def pending_calls(handle: Handle[Any] | AsyncHandle[Any]) -> list[PendingCall]:
    """The tool calls of a workflow that wait for a signal, the oldest first.

    Raises NotFound, DecryptionError, and TaskqError if the task has `hide_args`.
    """
    return _pending(handle, handle._client.steps.read(handle.id, value_size=VALUE_SIZE_MAX))


async def pending_calls_async(handle: Handle[Any] | AsyncHandle[Any]) -> list[PendingCall]:
    """`pending_calls` for asyncio code."""
    reading = handle._client.core.steps.read(handle.id, value_size=VALUE_SIZE_MAX)
    return _pending(handle, await on_client_loop(handle._client, reading))


def _pending(handle: Handle[Any] | AsyncHandle[Any], task: TaskSteps) -> list[PendingCall]:
    if task.hidden:
        raise TaskqError(f"task {task.id} has hide_args, so only `notify` is told of its calls")
    if task.state in FINAL_STATES:
        return []
    results = {one.name: one for one in task.steps if one.kind == STEP and one.outcome == OK}

    def value(name: str) -> Any:
        data, content_type = results[name].value or b"", results[name].content_type
        if sealed.key_id_of(data):
            encryption = None if handle._app is None else handle._app.encryption
            data = opened_step(encryption, data, task.id.bytes, name)
        codec = codec_of(sealed.clear_type({CONTENT_TYPE_HEADER: content_type}) or None)
        assert codec is not None, "a run writes its steps with a codec"
        return codec.decode(data)

    answers: Counter[str] = Counter()
    for one in task.steps:
        signal, _, rest = one.name.partition(SEPARATOR)
        if one.kind in (SIGNAL, WAIT, TIMER) and one.outcome == OK:
            answers[signal] += 1
        elif rest.startswith("invalid "):  # a signal that the wait passes over
            answers[signal] -= 1
    cancel = next((one.made for one in task.steps if one.kind == CANCEL), 0)
    asked = [value(name) for name in results if _ASK.search(name) and results[name].made > cancel]
    calls = [unpacked(one, value) for one in asked if isinstance(one, dict)]
    return [
        call_of(task.id, one) for one in calls if "signal" in one and not answers[one["signal"]]
    ]
