"""Detects the moment at which `cancel()` is called on an asyncio task of a workflow.

The task itself receives its CancelledError only later, when the event loop resumes it.
"""

import asyncio
from collections.abc import Callable
from typing import Any, cast


class CancelHook:
    """Calls a function just before a task is cancelled."""

    __slots__ = ("on_cancel",)

    def __init__(self) -> None:
        # The function to call. `detours.py` sets and clears it.
        self.on_cancel: Callable[[], None] | None = None

    def install(self, task: asyncio.Task[Any]) -> Callable[[], None]:
        """Makes `task.cancel()` call `on_cancel`. Returns a function that restores the task."""
        watched_task = cast("Any", task)
        previous_cancel = task.cancel

        def watched(msg: Any = None) -> bool:
            if self.on_cancel is not None:
                self.on_cancel()
            return previous_cancel(msg)

        def restore() -> None:
            del watched_task.cancel
            # Nested workflows can share one task, so `previous_cancel` may be the outer workflow's
            # patch. If so, put that patch back.
            if watched_task.cancel != previous_cancel:
                watched_task.cancel = previous_cancel

        watched_task.cancel = watched
        return restore
