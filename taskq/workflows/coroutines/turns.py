"""A run's own ready queue, inside the worker's event loop.

The code of a workflow runs in *turns*. A turn takes one input, and then calls the run's callbacks
in order until none is left. So the same inputs in the same order give the same run.

The run has no loop of its own, because locks, queues and connections are bound to the loop on which
they were first used. Instead, `loop.call_soon` passes each callback to the queue that its context
names, and a few other methods of the loop are replaced while a turn is under way.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextvars import Context, ContextVar
from typing import Any, Final

from taskq.workflows.coroutines.watched_threads import run_watched

# A round calls each callback that is ready. After so many, the worker's other tasks get the loop.
_ROUNDS_AT_ONCE: Final = 100
# Code that is still busy after so many rounds polls with `sleep(0)`. It gets its inputs anyway.
_ROUNDS_MAX: Final = 10_000

# The queue for callbacks with this context. It is None in the function of a step.
current_turns: ContextVar[Turns | None] = ContextVar("taskq_current_turns", default=None)

# Where a loop keeps its `LoopHooks`.
_ATTRIBUTE: Final = "_taskq_hooks"


class LoopHooks:
    """Routes the callbacks of one loop. It is installed only while that loop has runs, so other
    programs don't pay for it."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._run_count = 0
        # The loop's own methods. Their callers must be outside of turns.
        self.time = loop.time
        self.call_at = loop.call_at
        self.call_later = loop.call_later
        self._run_in_executor = loop.run_in_executor
        self._call_soon = loop.call_soon
        # What other code has set on this instance, such as instrumentation.
        self._attributes = dict(vars(loop))
        # What the loop has for as long as it has runs.
        self._installed = {
            _ATTRIBUTE: self,
            "call_soon": self._route,
            "run_in_executor": self.run_in_executor,
        }

    @classmethod
    def add_run(cls, loop: asyncio.AbstractEventLoop) -> LoopHooks:
        """Returns the hooks of a loop. The first run installs them."""
        hooks: LoopHooks | None = vars(loop).get(_ATTRIBUTE)
        if hooks is None:
            hooks = cls(loop)
            hooks.replace(hooks._installed)
        hooks._run_count += 1
        return hooks

    def remove_run(self) -> None:
        """The last run leaves the loop as it was."""
        self._run_count -= 1
        if not self._run_count:
            names = list(self._installed)
            self._installed.clear()
            self.restore(names)

    def replace(self, methods: Mapping[str, Any]) -> None:
        """Gives the loop other methods."""
        vars(self._loop).update(methods)

    def restore(self, names: Iterable[str]) -> None:
        """Undoes `replace`."""
        attributes = vars(self._loop)
        for name in names:
            if name in self._installed:
                attributes[name] = self._installed[name]
            elif name in self._attributes:
                attributes[name] = self._attributes[name]
            else:
                attributes.pop(name, None)

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> asyncio.Future[Any]:
        """Calls the loop's own method, and lets undos wait for the call."""
        return run_watched(self._run_in_executor, executor, func, *args)

    def _route(self, callback: Any, *args: Any, context: Context | None = None) -> Any:
        turns = current_turns.get() if context is None else context.get(current_turns)
        if turns is None or turns.hooks is not self or not turns.is_open:
            return self._call_soon(callback, *args, context=context)
        handle = asyncio.Handle(callback, args, self._loop, context)
        turns.add(handle)
        return handle


class Turns:
    """The callbacks of one run. Calls `poke` when `run` has something to do."""

    def __init__(self, loop: asyncio.AbstractEventLoop, poke: Callable[[], None]) -> None:
        self.loop, self._poke = loop, poke
        self.hooks = LoopHooks.add_run(loop)
        self.is_open = True
        # Whether new callbacks follow from the input of this turn.
        self.is_inside = False
        self._ready: deque[asyncio.Handle] = deque()
        # What comes from outside, as from a socket, waits until the turn is over.
        self._arrived: list[asyncio.Handle] = []
        self._is_held = False
        self._round_count = 0

    @property
    def is_current(self) -> bool:
        """Whether the caller is code of this run, and neither a step nor another task."""
        return current_turns.get() is self and self.is_open

    @property
    def has_callbacks(self) -> bool:
        """Whether anything is queued."""
        return bool(self._ready or self._arrived)

    @property
    def can_run(self) -> bool:
        """Whether `run` would call anything."""
        return self.has_callbacks and not self._is_held

    def add(self, handle: asyncio.Handle) -> None:
        """Queues a callback."""
        (self._ready if self.is_inside else self._arrived).append(handle)
        self._poke()

    def call_next(self, callback: Callable[[], None]) -> None:
        """In a turn: calls a function ahead of all that is queued."""
        self._ready.appendleft(asyncio.Handle(callback, (), self.loop, Context()))

    def resume_next(self, waiter: asyncio.Future[None]) -> None:
        """In a turn: resumes the task that awaits `waiter`, ahead of all that is queued."""
        count = len(self._ready)
        waiter.set_result(None)
        self._ready.rotate(len(self._ready) - count)

    def hold(self) -> None:
        """Stops the turn after the present callback, until `release`."""
        self._is_held = True

    def release(self) -> None:
        """Lets the turn go on."""
        self._is_held = False
        self._poke()

    def run(self, methods: Mapping[str, Callable[..., Any]]) -> bool:
        """Calls callbacks, while the loop has these methods. Returns whether the turn is over."""
        ready = self._ready
        if not self.can_run:
            return not self._is_held
        if not ready or self._round_count >= _ROUNDS_MAX:
            ready += self._arrived
            self._arrived.clear()
        self.hooks.replace(methods)
        try:
            for _ in range(_ROUNDS_AT_ONCE):
                self._run_round()
                if self._is_held:
                    return False
                if not ready:
                    self._round_count = 0
                    return True
        finally:
            self.hooks.restore(methods)
        return self._round_count >= _ROUNDS_MAX

    def _run_round(self) -> None:
        self._round_count += 1
        for _ in range(len(self._ready)):
            handle = self._ready.popleft()
            if not handle.cancelled():
                handle._run()
                if self._is_held:
                    return

    def close(self) -> None:
        """The run is over. New callbacks of what it leaves behind go to the loop."""
        self.is_open = False
        self.hooks.remove_run()
