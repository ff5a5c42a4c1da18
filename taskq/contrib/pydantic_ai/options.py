"""Reads the retry and timeout options of a Pydantic AI tool.

Each tool call runs as a workflow step. A tool sets the options of that step in its metadata:

    @agent.tool(metadata={"taskq": {"max_retries": 8}})
"""

from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from typing import Any

from pydantic_ai import ToolDefinition, UserError

from taskq.workflows.runs.steps.attempts import OF_WORKFLOW, StepOptions

_KEY = "taskq"
# The options whose values are exception classes.
_EXCEPTION_OPTIONS = ("retry_on", "give_up_on")


def options_of(tool: ToolDefinition) -> StepOptions:
    """Returns the options for a tool's step. Unset options are inherited from the workflow.

    Raises `UserError` if an option is invalid.
    """
    options = (tool.metadata or {}).get(_KEY)
    if not isinstance(options, dict):
        return OF_WORKFLOW
    classes = {}
    for key in _EXCEPTION_OPTIONS:
        if options.get(key) is not None:
            # A definition that was stored as JSON has class names instead of classes.
            items = _as_list(options[key])
            classes[key] = [_class_named(item) if isinstance(item, str) else item for item in items]
    try:
        return OF_WORKFLOW.changed(**(options | classes))
    except (TypeError, ValueError) as error:
        raise UserError(f"The tool {tool.name!r} has invalid {_KEY!r} metadata: {error}") from None


def storable(tool: ToolDefinition) -> ToolDefinition:
    """Returns a tool definition whose options can be stored as JSON.

    This is needed for the tools of a dynamic toolset, whose definitions the workflow stores.
    Exception classes are replaced with their names, and durations with seconds.
    """
    options = (tool.metadata or {}).get(_KEY)
    if not isinstance(options, dict):
        return tool
    converted = dict(options)
    for key, value in options.items():
        if isinstance(value, timedelta):
            converted[key] = value.total_seconds()
        elif key in _EXCEPTION_OPTIONS and value is not None:
            items = _as_list(value)
            converted[key] = [_name_of(item) if isinstance(item, type) else item for item in items]
    return replace(tool, metadata={**(tool.metadata or {}), _KEY: converted})


def _as_list(value: object) -> list[Any]:
    return list(value) if isinstance(value, tuple | list) else [value]


def _name_of(cls: type) -> str:
    return f"{cls.__module__}:{cls.__qualname__}"


def _class_named(name: str) -> type | str:
    """Returns the exception class with this name, or the name if no such class exists."""
    classes = {_name_of(cls): cls for cls in _descendants(BaseException)}
    return classes.get(name, name)


def _descendants(cls: type[BaseException]) -> Iterator[type]:
    yield cls
    for subclass in cls.__subclasses__():
        yield from _descendants(subclass)
