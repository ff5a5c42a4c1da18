"""The asyncio tasks of a workflow's run.

asyncio cannot tell which tasks a coroutine has made. So the loop gets a task factory, which wraps
the coroutines of tasks that are made in the code of a workflow. Other tasks stay as they are.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Generator, Iterator
from contextvars import ContextVar
from enum import Enum, auto
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

from taskq.client.current_run import current_workflow
from taskq.workflows.awaiting import chain_of, handled_by, is_awaited

if TYPE_CHECKING:
    from taskq.workflows.conductor import Conductor

current_branch: ContextVar[Branch] = ContextVar("taskq_current_branch")

_watched: WeakSet[asyncio.AbstractEventLoop] = WeakSet()


class Stepping(Enum):
    """How far the step of a branch has come, in this run or an earlier one."""

    NOT_BEGUN = auto()
    BEGUN = auto()
    RESTING = auto()  # it waits for a retry


class Branch(Coroutine[Any, Any, Any]):
    """A coroutine that tells its conductor whenever it has run, and knows what it awaits."""

    def __init__(self, coroutine: Any, conductor: Conductor, maker: Branch | None) -> None:
        self.coroutine, self._conductor, self.maker = coroutine, conductor, maker
        self.shield: int = 0 if maker is None else conductor.run.cancel.shield()
        self.awaited: Any = None
        self.task: asyncio.Task[Any] | None = None
        self.has_begun = self._has_failed = False
        # The step that it has called, if any, and when.
        self.step, self.stepping, self.called_at = "", Stepping.NOT_BEGUN, 0
        # When it was made, and when one of its own tasks last failed; see `undoing.py`.
        self.made_at, self.failed_at = next(conductor.undoing.clock), 0
        # How many of its tasks hold back an exception.
        self.leaving_count = 0
        # What it gets in place of the CancelledError that ends its wait.
        self._instead: BaseException | None = None
        # Its coroutines that handle an exception; None if that is not known.
        self._handlers: list[Any] | None = None

    def send(self, value: Any) -> Any:
        self._handlers = []
        return self._resume(self.coroutine.send, value)

    def throw(self, error: Any, *_: Any) -> Any:
        if self._instead is not None and not self._conductor.is_stopping:
            error, self._instead = self._instead, None
        self.is_handling()  # until it waits again, `sys.exception()` misses the outer handlers
        return self._resume(self.coroutine.throw, error)

    def interrupt(self, error: BaseException) -> None:
        """Ends its wait with an exception."""
        self._instead = error
        self.awaited.cancel()

    def _resume(self, how: Any, argument: Any) -> Any:
        self.awaited, self.has_begun = None, True
        token = current_branch.set(self)
        try:
            self.awaited = how(argument)
        except StopIteration:
            raise
        except Exception as error:
            held = None if self._has_failed else self._conductor.undoing.hold(self, error)
            self._has_failed = True
            if held is None:
                self._conductor.undoing.failed(error)
                raise
            self.coroutine = held
        else:
            return self.awaited
        finally:
            self._handlers = None
            current_branch.reset(token)
            self._conductor.moved()
        return self.send(None)

    def is_handling(self) -> bool:
        """Whether it has waited in a handler of an exception, and has not left that since."""
        return bool(self.handled())

    def handled(self) -> list[BaseException]:
        """The exceptions of those handlers."""
        if self._handlers is None:
            self._handlers = [
                one for one in chain_of(self.coroutine) if handled_by(one) is not None
            ]
        return [one for one in map(handled_by, self._handlers) if one is not None]

    @property
    def has_failed_sibling(self) -> bool:
        """Whether it is a member of a `gather` or the like, and a task of its maker has failed
        since it was made."""
        is_earlier = self.maker is not None and self.made_at < self.maker.failed_at
        return is_earlier and is_awaited(self.task)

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
