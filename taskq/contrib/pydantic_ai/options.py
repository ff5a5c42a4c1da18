"""The options of a tool's step: `metadata={"taskq": {"max_retries": 8}}`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from typing import Any

from pydantic_ai import ToolDefinition, UserError

from taskq.workflows.runs.attempts import OF_WORKFLOW, StepOptions

_KEY = "taskq"
_WITH_CLASSES = ("retry_on", "give_up_on")


def options_of(tool: ToolDefinition) -> StepOptions:
    """Raises UserError, naming the tool and the option."""
    given = (tool.metadata or {}).get(_KEY)
    if not isinstance(given, dict):
        return OF_WORKFLOW
    classes = {
        key: [_class_named(one) if isinstance(one, str) else one for one in _listed(given[key])]
        for key in _WITH_CLASSES
        if given.get(key) is not None
    }
    try:
        return OF_WORKFLOW.changed(**(given | classes))
    except (TypeError, ValueError) as error:
        raise UserError(f"The tool {tool.name!r} has invalid {_KEY!r} metadata: {error}") from None


def storable(tool: ToolDefinition) -> ToolDefinition:
    """The definition of a dynamic tool as a step can store it."""
    given = (tool.metadata or {}).get(_KEY)
    if not isinstance(given, dict):
        return tool
    names = {
        key: [_name_of(one) if isinstance(one, type) else one for one in _listed(given[key])]
        for key in _WITH_CLASSES
        if given.get(key) is not None
    }
    secs = {key: one.total_seconds() for key, one in given.items() if isinstance(one, timedelta)}
    return replace(tool, metadata={**(tool.metadata or {}), _KEY: given | names | secs})


def _listed(given: Any) -> list[Any]:
    return list(given) if isinstance(given, tuple | list) else [given]


def _name_of(kind: type) -> str:
    return f"{kind.__module__}:{kind.__qualname__}"


def _class_named(name: str) -> type | str:
    """Return the exception class with this name, or the name if no such class exists."""
    return {_name_of(one): one for one in _descendants(BaseException)}.get(name, name)


def _descendants(kind: type[BaseException]) -> Iterator[type]:
    yield kind
    for one in kind.__subclasses__():
        yield from _descendants(one)
