"""Passes the requests of workflows from their threads to the worker's event loop."""

import asyncio
from collections import deque
from collections.abc import Callable
from contextvars import copy_context

from taskq.messages.steps import LoadSteps, PutSteps
from taskq.workflows.runs.host import Done


class RequestInbox:
    """Collects requests, and calls `ask` for each of them in the event loop.

    Waking the loop takes a system call and a switch of threads. Requests that arrive before the
    loop has woken share that cost, and are sent to the cluster together.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, ask: Callable[[PutSteps | LoadSteps, Done], None]
    ) -> None:
        self._loop = loop
        self._ask = ask
        # One run's requests must not see the context variables of another run.
        self._context = copy_context()
        self._requests: deque[tuple[PutSteps | LoadSteps, Done]] = deque()
        self._is_delivery_due = False

    def put(self, command: PutSteps | LoadSteps, done: Done) -> None:
        """Adds a request from any thread. Raises RuntimeError if the loop is closed."""
        self._requests.append((command, done))
        if self._is_delivery_due and not self._loop.is_closed():
            return
        try:
            self._is_delivery_due = True
            self._loop.call_soon_threadsafe(self._deliver, context=self._context)
        except BaseException:
            # A time limit can interrupt this thread anywhere, but other threads rely on the call.
            self._loop.call_soon_threadsafe(self._deliver, context=self._context)
            raise

    def _deliver(self) -> None:
        self._is_delivery_due = False
        while self._requests:
            self._ask(*self._requests.popleft())
