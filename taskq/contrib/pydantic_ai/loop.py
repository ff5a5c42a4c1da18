"""Runs the calls of a plain workflow's agent on the event loop of the process's coroutines.

`run_sync` uses a loop of its thread, but a connection works only on the loop that has opened it.
Providers and tools keep theirs, for all workflows. The calls of an agent that no `async` workflow
uses stay where they are: tasks and steps may share its provider, and tools may need their thread.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import Enum
from functools import partial
from typing import Any, TypeVar
from weakref import WeakKeyDictionary, WeakValueDictionary

from pydantic_ai import AbstractToolset, FunctionToolset, RunContext, WrapperToolset
from pydantic_ai.toolsets import DynamicToolset

from taskq.functions.hooks.around import CallOutcome, capture_async
from taskq.typed.difference import field_names
from taskq.workflows.runs.run import Run

T = TypeVar("T")

# Classes of these modules hold no connections.
_OF_DATA = frozenset({"builtins", "datetime", "decimal", "uuid", "pathlib", "pathlib._local"})
_DEPTH_MAX = 5
# By id, the agents that `async` workflows use.
_shared: WeakValueDictionary[int, Any] = WeakValueDictionary()
_answers: WeakKeyDictionary[Run, dict[int, bool]] = WeakKeyDictionary()


def is_shared(run: Run, agent: Any) -> bool:
    """Whether the calls of an agent belong on the shared loop: an `async` workflow has run it in
    this process, or names it. The answer stays for the rest of the run."""
    answers = _answers.setdefault(run, {})
    if id(agent) not in answers:
        is_async = run.conductor is not None
        if is_async or any(_names(one, agent) for one in run.definition.async_workflows()):
            _shared[id(agent)] = agent
        answers[id(agent)] = id(agent) in _shared
    return answers[id(agent)]


def _names(function: Any, agent: Any) -> bool:
    try:
        found = inspect.getclosurevars(inspect.unwrap(function))
    except (TypeError, ValueError):  # no plain function, or a variable without a value
        return False
    return any(one is agent for one in (*found.globals.values(), *found.nonlocals.values()))


async def on_shared_loop(run: Run, function: Callable[[], Awaitable[T]]) -> T:
    """Awaits a call there, with the caller's context variables. A cancellation is passed on, and
    the end of the call is waited for."""
    own = asyncio.get_running_loop()
    shared = own if run.conductor is not None else run.find_loop()
    if shared is own:
        return await function()
    ended: asyncio.Future[CallOutcome] = own.create_future()
    tasks: list[asyncio.Task[CallOutcome]] = []

    def begin() -> None:
        tasks.append(shared.create_task(capture_async(function)))
        tasks[0].add_done_callback(end)

    def end(task: asyncio.Task[CallOutcome]) -> None:
        outcome = CallOutcome(error=asyncio.CancelledError()) if task.cancelled() else task.result()
        if not own.is_closed():
            own.call_soon_threadsafe(ended.set_result, outcome)

    def cancel() -> None:
        tasks[0].cancel()

    shared.call_soon_threadsafe(begin)
    try:
        await asyncio.wait([ended])
    except asyncio.CancelledError:
        shared.call_soon_threadsafe(cancel)
        await asyncio.wait([ended])
        if isinstance(ended.result().error, asyncio.CancelledError):
            raise  # it may be a SoftTimeout
    value: T = ended.result().unwrap()
    return value


def is_data(deps: Any, depth: int = 0) -> bool:
    """Whether the `deps` of a run hold nothing that could belong to the run's own loop."""
    if isinstance(deps, dict):
        parts = list(deps.values())
    elif isinstance(deps, list | tuple | set | frozenset):
        parts = list(deps)
    elif (names := field_names(deps)) is not None:
        parts = [getattr(deps, name, None) for name in names]
    else:
        return isinstance(deps, Enum) or (type(deps).__module__ in _OF_DATA and not callable(deps))
    return depth < _DEPTH_MAX and all(is_data(one, depth + 1) for one in parts)


def is_opened_here(tool: Any) -> bool:
    """Whether the toolset of a function opens something, which it does on the run's own loop."""
    kind: Any = type(getattr(tool, "toolset", None))
    return issubclass(kind, FunctionToolset) and kind.__aenter__ is not FunctionToolset.__aenter__


def closing_there(run: Run, toolset: AbstractToolset[Any]) -> AbstractToolset[Any]:
    """For `visit_and_replace`: a toolset that a step opens is closed on the loop of that step."""
    is_mcp = any(kind.__name__ == "MCPToolset" for kind in type(toolset).__mro__)
    return _Closing(toolset, run) if is_mcp or isinstance(toolset, DynamicToolset) else toolset


@dataclass
class _Closing(WrapperToolset[Any]):
    run: Run
    is_there: bool = False

    async def for_run(self, ctx: RunContext[Any]) -> AbstractToolset[Any]:
        is_there = is_shared(self.run, ctx.agent) and is_data(ctx.deps)
        return _Closing(await self.wrapped.for_run(ctx), self.run, is_there)

    async def __aexit__(self, *args: Any) -> bool | None:
        closing = partial(self.wrapped.__aexit__, *args)
        return await (on_shared_loop(self.run, closing) if self.is_there else closing())
