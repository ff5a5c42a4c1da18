"""The asyncio tasks of a workflow's run.

asyncio cannot tell which tasks a coroutine has made. So the loop gets a task factory, which wraps
the coroutines of tasks that are made in the code of a workflow. Other tasks stay as they are.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Generator, Iterator
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

from taskq.client.current_run import current_workflow
from taskq.workflows.awaiting import chain_of, is_handling

if TYPE_CHECKING:
    from taskq.workflows.conductor import Conductor

current_branch: ContextVar[Branch] = ContextVar("taskq_current_branch")

_watched: WeakSet[asyncio.AbstractEventLoop] = WeakSet()


class Branch(Coroutine[Any, Any, Any]):
    """A coroutine that tells its conductor whenever it has run, and knows what it awaits."""

    def __init__(self, coroutine: Any, conductor: Conductor, maker: Branch | None) -> None:
        self.coroutine, self._conductor, self.maker = coroutine, conductor, maker
        self.shield: int = 0 if maker is None else conductor.run.cancel.shield()
        self.awaited: Any = None
        self.has_begun = False
        self.order = 0  # of its making
        # The branch that has got the exception of a `gather` while this member went on.
        self.left_by: Branch | None = None
        # What it gets when its wait ends, in place of that wait's outcome.
        self._due: BaseException | None = None
        # Its coroutines that handle an exception. `sys.exception()` misses them after a `throw`.
        self._handlers: list[Any] = []

    def send(self, value: Any) -> Any:
        self._handlers = []
        return self.throw(self._due) if self._due else self._resume(self.coroutine.send, value)

    def throw(self, error: Any, *_: Any) -> Any:
        if self._due and not self._conductor.is_stopping:
            error = self._due
        self._due = None
        if (gate := self._conductor.hold(self, error)) is not None:
            self.awaited, self._due = gate, error
            return next(gate.__await__())
        self._handlers = [one for one in chain_of(self.coroutine) if is_handling(one)]
        return self._resume(self.coroutine.throw, error)

    def interrupt(self, error: BaseException) -> None:
        """Ends its wait with an exception."""
        self._due = error
        self.awaited.cancel()

    def _resume(self, how: Any, argument: Any) -> Any:
        self.awaited, self.has_begun = None, True
        token = current_branch.set(self)
        try:
            self.awaited = how(argument)
            return self.awaited
        except Exception as error:
            self._conductor.failed(error)
            raise
        finally:
            current_branch.reset(token)
            self._conductor.moved()

    def is_handling(self) -> bool:
        """Whether it is about to get an exception, or stands in a handler of one."""
        if self._due is not None:
            return True
        waiting = self._handlers if self.awaited is None else chain_of(self.coroutine)
        return any(map(is_handling, waiting))

    def line(self) -> Iterator[Branch]:
        """The branch, its maker, and so on."""
        branch: Branch | None = self
        while branch is not None:
            yield branch
            branch = branch.maker

    def close(self) -> None:
        self.coroutine.close()

    def __next__(self) -> Any:
        return self.send(None)

    def __await__(self) -> Generator[Any, None, Any]:
        return self

    def __getattr__(self, name: str) -> Any:
        """For tracebacks and debuggers: `cr_frame`, `__qualname__` and the like."""
        return getattr(self.coroutine, name)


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
