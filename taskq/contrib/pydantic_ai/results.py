"""How the results of operations become JSON. The model is told the same as outside a workflow."""

from __future__ import annotations

from dataclasses import replace
from functools import cache
from typing import Any

from pydantic import ConfigDict, TypeAdapter
from pydantic_ai import ModelRetry, ToolFailed, ToolReturn
from pydantic_ai.durable_exec import (
    JSON_CODEC,
    CallToolResult,
    DurabilityCodec,
    DynamicToolsResult,
)

from taskq.contrib.pydantic_ai.options import storable


class ResultCodec(DurabilityCodec):
    """The library's JSON. What a tool returns is written as the library writes it for models."""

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
