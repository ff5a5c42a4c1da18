"""Stores and reads an agent's data in the history of its workflow.

A note is a stored value without a call. The functions here work in both synchronous and async
workflows. `run` is the current execution of the workflow. `run.conductor` schedules the asyncio
tasks of an async workflow, and is None in a synchronous workflow.

Values may have any size. A large value is stored as compressed JSON text, and so is a value that
the workflow's codec cannot encode. Text that does not fit into the step goes into extra steps,
called parts, which are stored before the step itself. The names of parts have a random suffix, so
that the parts of different attempts cannot be mixed up.
"""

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
from taskq.contrib.pydantic_ai.names import AgentRun, current_execution, valid_name
from taskq.contrib.pydantic_ai.options import storable
from taskq.limits import KIB
from taskq.messages.steps import SEPARATOR, VALUE_SIZE_MAX
from taskq.typed.codec import JSON
from taskq.workflows.coroutines.stepping import step_in_branch
from taskq.workflows.runs.records.history import NOTE, OK, STEP
from taskq.workflows.runs.records.values import UNSET, Schema
from taskq.workflows.runs.run import Run
from taskq.workflows.runs.steps.attempts import OF_WORKFLOW, StepOptions
from taskq.workflows.steps import step_on_own_loop

# A value whose JSON has at most this many bytes fits into a step, with any codec.
_PLAIN_SIZE_MAX = VALUE_SIZE_MAX // 4
# The size of one part. The margin leaves space for encoding, and for the list of part names.
_PART_SIZE = VALUE_SIZE_MAX - 64 * KIB
# The maximum length of a note's subject, such as "deferred 2.1", which is part of the note's name.
_SUBJECT_SIZE_MAX = 60

Data = dict[str, Any]


async def step(
    name: str, function: Callable[[], Awaitable[Data]], options: StepOptions = OF_WORKFLOW
) -> Data:
    """Runs a coroutine function as a step, like `taskq.step`. It must return JSON data."""
    run, agents = current_execution()
    new_parts: dict[str, str] = {}
    earlier = run.history.steps.get(name)

    async def call() -> Any:
        return _packed(run, name, await function(), new_parts)

    try:
        if run.conductor is None:
            stored = await step_on_own_loop(name, call, options)
        else:
            # `()` and `{}` are the arguments for `call`. `UNSET` means that it has no result type.
            stored = await step_in_branch(name, call, (), {}, UNSET, options)
    finally:
        # Record how far the replay has progressed. `names.py` uses that to identify agent runs.
        agents.reach(0 if earlier is None else earlier.number)
    # Parts that were written just now are taken from `new_parts`, and others from the history.
    return unpacked(stored, lambda part: new_parts.get(part) or _value(run, part))


def stored_data(run: Run, name: str) -> Data:
    """Returns the value of a stored step or note.

    Returns an empty dictionary if the step failed, or if its value is not a dictionary.
    """
    if run.history.steps[name].outcome != OK:
        return {}
    value = _value(run, name)
    return unpacked(value, partial(_value, run)) if isinstance(value, dict) else {}


def write_note(agent_run: AgentRun, subject: str, value: Data) -> None:
    """Stores a note, unless it already exists.

    The note is stored before any later step that could depend on it.
    """
    run = current_execution().run
    name = _note_name(agent_run, subject)
    exists = name in agent_run.notes or name in run.history.steps
    # A halted run is being suspended or has ended, and must store nothing more.
    if not exists and not run.is_halted:
        agent_run.notes.add(name)
        packed = _packed(run, f"{agent_run.label}: {subject}", value, parts={})
        encoded = Schema(run.codec.plain).write(packed)
        run.exchange.store(run.codec.result(name, NOTE, encoded))


def read_note(agent_run: AgentRun, subject: str) -> Data:
    """Returns a note from an earlier execution of the workflow, or an empty dictionary."""
    run = current_execution().run
    name = _note_name(agent_run, subject)
    if name in run.history.steps and name not in agent_run.notes:
        return stored_data(run, name)
    return {}


def _note_name(agent_run: AgentRun, subject: str) -> str:
    return f"{agent_run.label}{SEPARATOR}({valid_name(subject, _SUBJECT_SIZE_MAX)})"


def _value(run: Run, name: str) -> Any:
    """Returns a step's value in its stored form, which may be compressed."""
    return run.steps.value(run.history.steps[name], Schema(run.codec.plain))


def _packed(run: Run, name: str, value: Data, parts: dict[str, str]) -> Data:
    """Returns the form in which a value is stored in the step `name`.

    If the value needs parts, this function stores them, and also adds them to `parts`.
    """
    text = json.dumps(value, separators=(",", ":"))
    if len(text) <= _PLAIN_SIZE_MAX:
        encoding_problem = JSON.flaw(value, "") or run.codec.plain.flaw(value, "")
        if not encoding_problem:
            return value
    text = base64.b64encode(zlib.compress(text.encode(), level=1)).decode()
    suffix = run.host.new_uuid().hex[:8]
    # The first `_PART_SIZE` characters stay in the step itself, so the parts begin after them.
    for start in range(_PART_SIZE, len(text), _PART_SIZE):
        part_name = valid_name(f"{name}, part {start // _PART_SIZE} {suffix}")
        parts[part_name] = text[start : start + _PART_SIZE]
        encoded = Schema(run.codec.plain).write(parts[part_name])
        run.exchange.store(run.codec.result(part_name, STEP, encoded))
    return {"parts": list(parts), "compressed": text[:_PART_SIZE]}


def unpacked(stored: Data, read_part: Callable[[str], str]) -> Data:
    """Restores a value from its stored form. `read_part` returns a part, given its name."""
    if "compressed" not in stored:
        return stored
    text = "".join([stored["compressed"], *map(read_part, stored["parts"])])
    value: Data = json.loads(zlib.decompress(base64.b64decode(text)))
    return value


async def wait(signal: Signal[Any], until: timedelta | datetime | None) -> Any:
    """Waits for a signal, in either a synchronous or an async workflow."""
    if current_execution().run.conductor is None:
        return signal.wait(timeout=until)
    return await signal.wait_async(timeout=until)


# --- the results of operations --------------------------------------------------------------------


class ResultCodec(DurabilityCodec):
    """Serializes the results of an agent's operations with Pydantic AI's JSON codec.

    A tool's return value is serialized in the form that Pydantic AI sends to models. The model
    therefore receives the same data as it would outside a workflow.
    """

    def dump(self, tp: Any, value: Any) -> Any:
        if tp is DynamicToolsResult:
            # The tools' options may hold exception classes and durations, which JSON cannot encode.
            tools = {
                name: replace(tool, tool_def=storable(tool.tool_def))
                for name, tool in value.tools.items()
            }
            value = replace(value, tools=tools)
        is_tool_return = tp is CallToolResult and hasattr(value, "result")
        if not is_tool_return:
            return JSON_CODEC.dump(tp, value)
        data = _for_models().dump_python(value, mode="json", by_alias=True)
        if isinstance(value.result, ToolReturn):
            # The metadata is never sent to the model, so it uses the ordinary codec.
            data["result"]["metadata"] = JSON_CODEC.dump(Any, value.result.metadata)
        return data

    def load(self, tp: Any, payload: Any) -> Any:
        return JSON_CODEC.load(tp, payload)


@cache
def _for_models() -> TypeAdapter[Any]:
    """Returns the serializer for tool results. It writes bytes as base64."""
    return TypeAdapter(CallToolResult, config=ConfigDict(ser_json_bytes="base64"))


def returned_by(stored: Data) -> Any:
    """Returns a tool's stored return value, or raises its stored error."""
    outcome = JSON_CODEC.load(CallToolResult, stored)
    if outcome.kind == "tool_return_with_raw_content":
        return outcome.result.return_value
    if hasattr(outcome, "result"):
        return outcome.result
    text = getattr(outcome, "message", None) or str(stored.get("errors"))
    if outcome.kind in ("model_retry", "validation_error"):
        raise ModelRetry(text)
    raise ToolFailed(text)
