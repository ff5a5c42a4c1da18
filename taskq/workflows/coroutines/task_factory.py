"""Creates the asyncio tasks of a workflow's code, and registers them as branches of its run.

asyncio keeps tasks and coroutines in sets, whose order depends on memory addresses. A replay needs
the same order in every run, so this module derives it from the order of creation.
"""

import asyncio
import itertools
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Protocol, cast
from weakref import WeakSet

from taskq.workflows.coroutines.awaiting import members_of_as_completed
from taskq.workflows.coroutines.branches import Branch
from taskq.workflows.runs.run import running_workflow

Task = asyncio.Task[Any]
AnyCoroutine = Coroutine[Any, Any, Any]
Factory = Callable[..., Task]

# The loops that have our task factory.
_loops: WeakSet[asyncio.AbstractEventLoop] = WeakSet()


class _Conductor(Protocol):
    """The part of `Conductor` that this module uses. Importing that class would be circular."""

    loop: asyncio.AbstractEventLoop
    task_maker: TaskMaker

    def branch(self, coroutine: AnyCoroutine, make: Callable[[Branch], Task]) -> Task: ...


class OrderedTask(asyncio.Task[Any]):
    """A task with a reproducible hash, so that sets of tasks have the same order in every run."""

    def __init__(self, branch: Branch, serial: int, **options: Any) -> None:
        self._serial = serial
        super().__init__(branch, **options)

    def __hash__(self) -> int:
        return self._serial


class TaskMaker:
    """Makes the tasks of one run."""

    def __init__(self, conductor: _Conductor, task_id: bytes) -> None:
        self._conductor = conductor
        # asyncio keeps all tasks of a process in one set, so different workflows should use
        # different hashes. The workflow's id, `task_id`, selects a range of 2**16 hashes.
        range_index = int.from_bytes(task_id[-4:])
        self._serials = itertools.count(range_index << 16)
        # When a workflow calls `asyncio.as_completed`, `make` creates the tasks for all of its
        # coroutines at once. Each task is kept here until asyncio requests it.
        self._made_early: dict[AnyCoroutine, Task] = {}

    def make(
        self, coroutine: AnyCoroutine, other_factory: Factory | None, options: dict[str, Any]
    ) -> Task:
        """Returns the task for a coroutine. `other_factory` is the application's task factory.

        `asyncio.as_completed` requests tasks in an unpredictable order. So at the first request,
        this method creates all the tasks, in the order in which the workflow listed the coroutines.
        """
        if coroutine not in self._made_early:
            for member in members_of_as_completed(coroutine):
                self._made_early[member] = self._make(member, other_factory, {})
        if coroutine in self._made_early:
            return self._made_early.pop(coroutine)
        return self._make(coroutine, other_factory, options)

    def _make(
        self, coroutine: AnyCoroutine, other_factory: Factory | None, options: dict[str, Any]
    ) -> Task:
        loop = self._conductor.loop
        if other_factory is not None:
            return self._conductor.branch(coroutine, partial(other_factory, loop, **options))
        make = partial(OrderedTask, serial=next(self._serials), loop=loop, **options)
        return self._conductor.branch(coroutine, make)


def install_task_factory(loop: asyncio.AbstractEventLoop) -> None:
    """Installs a task factory that turns the tasks of workflows into branches.

    Tasks that other code creates on this loop are not affected.
    """
    if loop in _loops:
        return
    _loops.add(loop)
    other_factory = cast("Factory | None", loop.get_task_factory())

    def factory(
        own_loop: asyncio.AbstractEventLoop, coroutine: AnyCoroutine, **options: Any
    ) -> Task:
        run = running_workflow()
        conductor = cast("_Conductor | None", None if run is None else run.conductor)
        if conductor is not None and conductor.loop is own_loop:
            return conductor.task_maker.make(coroutine, other_factory, options)
        if other_factory is not None:
            return other_factory(own_loop, coroutine, **options)
        return asyncio.Task(coroutine, loop=own_loop, **options)

    loop.set_task_factory(cast("Any", factory))
