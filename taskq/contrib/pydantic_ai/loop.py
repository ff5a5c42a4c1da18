"""Chooses the event loop on which an agent's model requests and tool calls run.

A worker process runs all its async workflows on one shared event loop. A synchronous workflow calls
`agent.run_sync()`, which uses a separate loop in the workflow's thread. Model providers and tools
reuse their connections across workflows, but a connection works only on the loop that opened it.

So if any async workflow uses an agent, synchronous workflows send that agent's calls to the shared
loop too.

Every other agent stays on the thread's loop, for two reasons. Ordinary tasks and steps may use the
same model provider on that loop, and the agent's tools may depend on the thread.

In this module, `run` is the current execution of a workflow. `run.conductor` schedules the asyncio
tasks of an async workflow, and is None in a synchronous workflow.
"""

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import Enum
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary, WeakValueDictionary

from pydantic_ai import AbstractToolset, FunctionToolset, RunContext, WrapperToolset
from pydantic_ai.toolsets import DynamicToolset

from taskq.functions.hooks.around import CallOutcome, capture_async
from taskq.primitives.lazy_imports import lookup
from taskq.typed.difference import field_names
from taskq.workflows.runs.run import Run

# Instances of the classes in these modules cannot hold connections.
_DATA_MODULES = frozenset({"builtins", "datetime", "decimal", "uuid", "pathlib", "pathlib._local"})
# How many levels of nesting `is_data` inspects.
_DEPTH_MAX = 5
# The agents that async workflows use, by `id(agent)`.
_shared: WeakValueDictionary[int, Any] = WeakValueDictionary()
# The cached results of `is_shared` for each run, by `id(agent)`.
_decisions: WeakKeyDictionary[Run, dict[int, bool]] = WeakKeyDictionary()


def is_shared(run: Run, agent: object) -> bool:
    """Returns whether an agent's calls belong on the shared loop.

    The result is True if an async workflow has run the agent in this process, or if an async
    workflow's code refers to the agent. The result does not change during a run.
    """
    decisions = _decisions.setdefault(run, {})
    if id(agent) not in decisions:
        is_async = run.conductor is not None
        if is_async or any(
            _refers_to(workflow, agent) for workflow in run.definition.async_workflows()
        ):
            _shared[id(agent)] = agent
        decisions[id(agent)] = id(agent) in _shared
    return decisions[id(agent)]


def _refers_to(function: Callable[..., object], agent: object) -> bool:
    """Returns whether a function refers to the agent through a global or closure variable."""
    try:
        variables = inspect.getclosurevars(inspect.unwrap(function))
    except TypeError, ValueError:  # it is not a Python function, or a variable is still unbound
        return False
    scopes = (variables.globals, variables.nonlocals)
    return any(lookup(scope, name) is agent for scope in scopes for name in scope)


async def on_shared_loop[T](run: Run, function: Callable[[], Awaitable[T]]) -> T:
    """Runs `function` on the shared loop, with the caller's context variables.

    If the caller is cancelled, this function cancels the call and waits for it to end.
    """
    caller_loop = asyncio.get_running_loop()
    # An async workflow is already running on the shared loop.
    shared_loop = caller_loop if run.conductor is not None else run.find_loop()
    if shared_loop is caller_loop:
        return await function()
    ended: asyncio.Future[CallOutcome] = caller_loop.create_future()
    # Holds the single task that `begin` creates. All three callbacks run on the shared loop.
    tasks: list[asyncio.Task[CallOutcome]] = []

    def begin() -> None:
        tasks.append(shared_loop.create_task(capture_async(function)))
        tasks[0].add_done_callback(end)

    def end(task: asyncio.Task[CallOutcome]) -> None:
        outcome = CallOutcome(error=asyncio.CancelledError()) if task.cancelled() else task.result()
        if not caller_loop.is_closed():
            caller_loop.call_soon_threadsafe(ended.set_result, outcome)

    def cancel() -> None:
        tasks[0].cancel()

    shared_loop.call_soon_threadsafe(begin)
    try:
        await asyncio.wait([ended])
    except asyncio.CancelledError:
        shared_loop.call_soon_threadsafe(cancel)
        await asyncio.wait([ended])
        if isinstance(ended.result().error, asyncio.CancelledError):
            # Both the call and the caller have a `CancelledError`. Raise the caller's, which may be
            # more specific, such as a task's soft timeout.
            raise
    value: T = ended.result().unwrap()
    return value


def is_data(deps: object, depth: int = 0) -> bool:
    """Returns whether an agent's `deps` hold only plain data, which is safe on any event loop."""
    if isinstance(deps, dict):
        parts = list(deps.values())
    elif isinstance(deps, list | tuple | set | frozenset):
        parts = list(deps)
    elif (names := field_names(deps)) is not None:
        parts = [getattr(deps, name, None) for name in names]
    elif isinstance(deps, Enum):
        return True
    else:
        return type(deps).__module__ in _DATA_MODULES and not callable(deps)
    return depth < _DEPTH_MAX and all(is_data(part, depth + 1) for part in parts)


def opens_resources(tool: object) -> bool:
    """Returns whether a function tool's toolset overrides `__aenter__`.

    Such a toolset may open connections on the workflow's own loop, so its tools must run there.
    """
    toolset_class: Any = type(getattr(tool, "toolset", None))
    return (
        issubclass(toolset_class, FunctionToolset)
        and toolset_class.__aenter__ is not FunctionToolset.__aenter__
    )


def close_on_opening_loop(run: Run, toolset: AbstractToolset[Any]) -> AbstractToolset[Any]:
    """Wraps an MCP or dynamic toolset, so that it is closed on the loop that opened it.

    These toolsets are opened by the agent's calls, which may run on the shared loop. Other toolsets
    are returned unchanged.
    """
    is_mcp = any(base.__name__ == "MCPToolset" for base in type(toolset).__mro__)
    if is_mcp or isinstance(toolset, DynamicToolset):
        return _Closing(toolset, run)
    return toolset


@dataclass
class _Closing(WrapperToolset[Any]):
    """Closes the wrapped toolset on the shared loop if the toolset's calls run there."""

    run: Run
    uses_shared_loop: bool = False

    async def for_run(self, ctx: RunContext[Any]) -> AbstractToolset[Any]:
        uses_shared_loop = is_shared(self.run, ctx.agent) and is_data(ctx.deps)
        return _Closing(await self.wrapped.for_run(ctx), self.run, uses_shared_loop)

    async def __aexit__(self, *args: Any) -> bool | None:
        close: Callable[[], Awaitable[bool | None]] = partial(self.wrapped.__aexit__, *args)
        if self.uses_shared_loop:
            return await on_shared_loop(self.run, close)
        return await close()
