"""Steps for agents: in both kinds of workflow, and with values of any size.

A value that is large, or that the codec cannot carry, is compressed. What then does not fit the
step goes into parts: steps that are stored before it, under names that no other attempt uses.
"""

from __future__ import annotations

import base64
import json
import zlib
from collections.abc import Awaitable, Callable
from dataclasses import replace
from datetime import datetime, timedelta
from functools import cache, partial
from typing import Any

from pydantic import ConfigDict, TypeAdapter
from pydantic_ai import ModelRetry, ToolFailed, ToolReturn
from pydantic_ai.durable_exec import (
    JSON_CODEC,
    CallToolResult,
    DurabilityCodec,
    DynamicToolsResult,
)

from taskq.app.signals import Signal
from taskq.contrib.pydantic_ai.names import AgentRun, agent_runs, fitted
from taskq.contrib.pydantic_ai.options import storable
from taskq.limits import KIB
from taskq.messages.steps import SEPARATOR, VALUE_SIZE_MAX
from taskq.typed.codec import JSON
from taskq.workflows.coroutines.stepping import step_in_branch
from taskq.workflows.runs.attempts import OF_WORKFLOW, StepOptions
from taskq.workflows.runs.history import NOTE, OK, STEP
from taskq.workflows.runs.run import Run
from taskq.workflows.runs.values import UNSET, Schema
from taskq.workflows.steps import step_on_own_loop

# Bytes of JSON. A value of this size fits a step in any codec.
_PLAIN_SIZE_MAX = VALUE_SIZE_MAX // 4
_PART_SIZE = VALUE_SIZE_MAX - 64 * KIB
_SUBJECT_SIZE_MAX = 60

Data = dict[str, Any]


async def step(
    name: str, function: Callable[[], Awaitable[Data]], options: StepOptions = OF_WORKFLOW
) -> Data:
    """`taskq.step` for a coroutine function that returns data for JSON."""
    run, runs = agent_runs()
    made: dict[str, str] = {}
    earlier = run.history.steps.get(name)

    async def call() -> Any:
        return _packed(run, name, await function(), made)

    try:
        if run.conductor is None:
            stored = await step_on_own_loop(name, call, options)
        else:
            stored = await step_in_branch(name, call, (), {}, UNSET, options)
    finally:
        runs.reach(0 if earlier is None else earlier.number)
    return unpacked(stored, lambda part: made.get(part) or _value(run, part))


def stored_data(run: Run, name: str) -> Data:
    """What a step of an earlier run has returned; nothing, if it has failed or if that is no data
    of an agent."""
    if run.history.steps[name].outcome != OK:
        return {}
    value = _value(run, name)
    return unpacked(value, partial(_value, run)) if isinstance(value, dict) else {}


def write_note(own: AgentRun, subject: str, value: Data) -> None:
    """Stores something for later runs of the workflow, before anything can depend on it."""
    run, name = agent_runs()[0], _note_name(own, subject)
    if name not in own.notes and name not in run.history.steps and not run.is_halted:
        own.notes.add(name)
        packed = Schema(run.codec.plain).write(_packed(run, f"{own.label}: {subject}", value, {}))
        run.exchange.store(run.codec.result(name, NOTE, packed))


def read_note(own: AgentRun, subject: str) -> Data:
    """What an earlier run has noted; nothing, if it has not."""
    run, name = agent_runs()[0], _note_name(own, subject)
    return stored_data(run, name) if name in run.history.steps and name not in own.notes else {}


def _note_name(own: AgentRun, subject: str) -> str:
    return f"{own.label}{SEPARATOR}({fitted(subject, _SUBJECT_SIZE_MAX)})"


def _value(run: Run, name: str) -> Any:
    return run.steps.value(run.history.steps[name], Schema(run.codec.plain))


def _packed(run: Run, name: str, value: Data, parts: dict[str, str]) -> Data:
    text = json.dumps(value, separators=(",", ":"))
    if len(text) <= _PLAIN_SIZE_MAX and not (
        JSON.flaw(value, "") or run.codec.plain.flaw(value, "")
    ):
        return value
    text = base64.b64encode(zlib.compress(text.encode(), 1)).decode()
    mark = run.host.new_uuid().hex[:8]
    for start in range(_PART_SIZE, len(text), _PART_SIZE):
        part = fitted(f"{name}, part {start // _PART_SIZE} {mark}")
        parts[part] = text[start : start + _PART_SIZE]
        run.exchange.store(run.codec.result(part, STEP, Schema(run.codec.plain).write(parts[part])))
    return {"parts": list(parts), "compressed": text[:_PART_SIZE]}


def unpacked(stored: Data, part: Callable[[str], str]) -> Data:
    """What the function of a step has returned. `part` gives the value of a part by its name."""
    if "compressed" not in stored:
        return stored
    text = "".join([stored["compressed"], *map(part, stored["parts"])])
    value: Data = json.loads(zlib.decompress(base64.b64decode(text)))
    return value


async def wait(signal: Signal[Any], until: timedelta | datetime | None) -> Any:
    """`signal.wait` in both kinds of workflow."""
    if agent_runs()[0].conductor is None:
        return signal.wait(timeout=until)
    return await signal.wait_async(timeout=until)


# --- the results of operations --------------------------------------------------------------------


class ResultCodec(DurabilityCodec):
    """The library's JSON. What a tool returns is written as the library writes it for models, so
    the model is told the same as outside a workflow."""

    def dump(self, tp: Any, value: Any) -> Any:
        if tp is DynamicToolsResult:
            tools = {
                name: replace(one, tool_def=storable(one.tool_def))
                for name, one in value.tools.items()
            }
            value = replace(value, tools=tools)
        if tp is not CallToolResult or not hasattr(value, "result"):
            return JSON_CODEC.dump(tp, value)
        data = _for_models().dump_python(value, mode="json", by_alias=True)
        if isinstance(value.result, ToolReturn):  # its metadata is for the program
            data["result"]["metadata"] = JSON_CODEC.dump(Any, value.result.metadata)
        return data

    def load(self, tp: Any, payload: Any) -> Any:
        return JSON_CODEC.load(tp, payload)


@cache
def _for_models() -> TypeAdapter[Any]:
    return TypeAdapter(CallToolResult, config=ConfigDict(ser_json_bytes="base64"))


def returned_by(stored: Any) -> Any:
    """Returns or raises what a tool has, given the result of its step."""
    outcome = JSON_CODEC.load(CallToolResult, stored)
    if outcome.kind == "tool_return_with_raw_content":
        return outcome.result.return_value
    if hasattr(outcome, "result"):
        return outcome.result
    text = getattr(outcome, "message", None) or str(stored.get("errors"))
    raise (
        ModelRetry(text)
        if outcome.kind in ("model_retry", "validation_error")
        else ToolFailed(text)
    )
