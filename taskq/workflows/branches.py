"""The asyncio tasks of a workflow's run, and what each of them waits for.

asyncio cannot tell which tasks a coroutine has made. So the loop gets a task factory, which wraps
the coroutines of tasks that are made in the code of a workflow. Other tasks stay as they are.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable, Container, Coroutine, Generator
from types import AsyncGeneratorType, FrameType
from typing import Any
from weakref import WeakSet

from taskq.client.current_run import current_workflow

# Code that waits here is woken by another task: modules of asyncio, and functions of its `tasks`.
_BETWEEN_TASKS = frozenset({"asyncio.locks", "asyncio.queues", "asyncio.taskgroups"})
_FOR_TASKS = frozenset({"_wait", "wait_for", "_cancel_and_wait"})
# The same for anyio, whose task groups and locks await plain futures.
_ANYIO = "anyio._backends._asyncio"
_OF_ANYIO = frozenset(
    {"TaskGroup.__aexit__", "TaskGroup.start", "Lock.acquire", "Semaphore.acquire"}
)
# What `async for`, `anext` and `async with` await in an asynchronous generator's place.
_OF_GENERATORS = frozenset({"async_generator_asend", "async_generator_athrow", "anext_awaitable"})

_watched: WeakSet[asyncio.AbstractEventLoop] = WeakSet()


class Branch(Coroutine[Any, Any, Any]):
    """A coroutine that calls `moved` whenever it has run, and knows the future that it awaits."""

    def __init__(self, coroutine: Any, moved: Callable[[], None]) -> None:
        self._coroutine = coroutine
        self._moved = moved
        self._awaited: Any = None
        self.has_begun = False

    def send(self, value: Any) -> Any:
        return self._resume(self._coroutine.send, value)

    def throw(self, *error: Any) -> Any:
        return self._resume(self._coroutine.throw, *error)

    def _resume(self, how: Callable[..., Any], *arguments: Any) -> Any:
        self._awaited, self.has_begun = None, True
        try:
            self._awaited = how(*arguments)
            return self._awaited
        finally:
            self._moved()

    def close(self) -> None:
        self._coroutine.close()

    def __next__(self) -> Any:
        return self.send(None)

    def __await__(self) -> Generator[Any, None, Any]:
        return self

    def __getattr__(self, name: str) -> Any:
        """For tracebacks and debuggers: `cr_frame`, `__qualname__` and the like."""
        return getattr(self._coroutine, name)

    def is_idle(self, known: Container[Any]) -> bool:
        """Whether it waits for one of these futures and tasks, or for another task's doing."""
        awaited = self._awaited
        if awaited is None or awaited.done():
            return False
        return _is_among(awaited, known) or _is_woken_by_task(self._coroutine)

    def place(self) -> str:
        """The innermost functions of its wait, for a message."""
        return " > ".join([frame.f_code.co_qualname for frame in _frames_of(self._coroutine)[-3:]])


def _is_among(future: Any, known: Container[Any]) -> bool:
    if future in known:
        return True
    if (members := getattr(future, "_children", None)) is not None:  # of `asyncio.gather`
        left = [one for one in members if not one.done()]
        return bool(left) and all(_is_among(one, known) for one in left)
    callbacks = getattr(future, "_callbacks", None) or ()
    return any(getattr(one, "__qualname__", "").startswith("shield.") for one, _ in callbacks)


def _frames_of(coroutine: Any) -> list[FrameType]:
    frames = []
    while True:
        if getattr(coroutine, "cr_frame", None) is not None:
            frames.append(coroutine.cr_frame)
            coroutine = coroutine.cr_await
        elif isinstance(coroutine, AsyncGeneratorType) and coroutine.ag_frame is not None:
            frames.append(coroutine.ag_frame)
            coroutine = coroutine.ag_await
        elif type(coroutine).__name__ in _OF_GENERATORS:
            coroutine = gc.get_referents(coroutine)[0]  # no attribute names it
        else:
            return frames


def _is_woken_by_task(coroutine: Any) -> bool:
    frames = _frames_of(coroutine)
    module = frames[-1].f_globals.get("__name__") if frames else None
    if module == "asyncio.tasks":
        return frames[-1].f_code.co_name in _FOR_TASKS
    is_of_anyio = module == _ANYIO and frames[-1].f_code.co_qualname in _OF_ANYIO
    if module not in _BETWEEN_TASKS and not is_of_anyio:
        return False
    # A lock or queue of a module is shared with other runs, which may be the ones that wake it.
    own = frames[-1].f_locals.get("self")
    return own is None or not any(one is own for frame in frames[:-1] for one in _globals(frame))


def _globals(frame: Any) -> list[Any]:
    return list(frame.f_globals.values())  # a copy: another thread may add one


def watch(loop: asyncio.AbstractEventLoop) -> None:
    """From now on, runs hear of the tasks that their code makes on this loop."""
    if loop in _watched:
        return
    _watched.add(loop)
    make: Any = loop.get_task_factory() or _new_task

    def factory(own: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> Any:
        run = current_workflow.get(None)
        if run is None or run.conductor is None or run.conductor.loop is not own:
            return make(own, coroutine, **options)
        return run.conductor.branch(coroutine, lambda branch: make(own, branch, **options))

    loop.set_task_factory(factory)


def _new_task(loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
    return asyncio.Task(coroutine, loop=loop, **options)
