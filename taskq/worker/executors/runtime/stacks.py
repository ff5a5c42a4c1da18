"""Reads where the threads and coroutines of this process are, to show where a run hangs.

A stack names files, lines and functions. It never contains the value of a variable.
"""

import asyncio
import sys
import threading
from collections.abc import Iterable, Iterator
from contextvars import Context
from types import FrameType
from typing import Any, cast

from taskq.client.runtime.current_run import current_run
from taskq.functions.context import TaskContext, state_of
from taskq.functions.failure import Stack, with_other_stacks
from taskq.functions.function import Ended
from taskq.worker.executors.runtime.shared_loop import SharedLoop


def stacks_of_run(run: TaskContext, thread_id: int | None, shared: SharedLoop) -> list[Stack]:
    """Returns the stacks that belong to a run, the most telling first.

    `thread_id` identifies the thread that has called the run's function, if that is no coroutine.
    """
    stacks = [_stack_of_thread(thread_id)]
    if shared.thread is not None:
        tasks = asyncio.all_tasks(shared.loop())
        own_tasks = [task for task in tasks if task.get_context().get(current_run) is run]
        suspended = [_stack(frames_of_task(task)) for task in own_tasks]
        blocker = run_on_loop(shared)
        if blocker is run:
            stacks += [_stack_of_thread(shared.thread.ident), *suspended]
        elif blocker is not None and own_tasks:
            stacks += [*suspended, _stack_of_thread(shared.thread.ident)]
        else:
            stacks += suspended
    return stacks + _stacks_of_helper_threads(run, shared)


def stacks_of_all_threads() -> list[Stack]:
    """Returns the stack of every thread in this process."""
    return [_stack_of_thread(thread_id) for thread_id in sys._current_frames()]


def with_remaining_threads(ended: Ended, run: TaskContext, shared: SharedLoop) -> Ended:
    """Adds to a stopped coroutine's error the stacks of the threads that it has left behind.

    The traceback itself shows only the line that awaited such a thread.
    """
    if ended.ok:
        return ended
    stacks = _stacks_of_helper_threads(run, shared)
    return ended._replace(error=with_other_stacks(ended.error, stacks))


def _stacks_of_helper_threads(run: TaskContext, shared: SharedLoop) -> list[Stack]:
    threads = [*shared.thread_calls.threads_of(run), *(state_of(run).step_threads or ())]
    return [_stack_of_thread(thread.ident) for thread in threads]


def run_on_loop(shared: SharedLoop) -> TaskContext | None:
    """Returns the run whose code the event loop is executing, or None if that is not known."""
    if shared.thread is None:
        return None
    task = asyncio.current_task(shared.loop())
    context = _context_of_callback(shared.thread) if task is None else task.get_context()
    return None if context is None else cast("TaskContext | None", context.get(current_run))


def _context_of_callback(thread: threading.Thread) -> Context | None:
    """Returns the context variables of the callback that an event loop's thread is executing.

    Python shows a thread only its own context, so this looks for asyncio's handle on the stack.
    Other loops, such as uvloop, have no such frame.
    """
    for frame in reversed(frames_of_thread(thread.ident)):
        if frame.f_code.co_name == "_run":
            handle = frame.f_locals.get("self")
            if isinstance(handle, asyncio.Handle):
                return getattr(handle, "_context", None)
    return None


def frames_of_thread(thread_id: int | None) -> list[FrameType]:
    """Returns a thread's frames, the outermost first. A thread that has ended has none."""
    frames = []
    frame = sys._current_frames().get(thread_id or 0)
    while frame is not None:
        frames.append(frame)
        frame = frame.f_back
    return frames[::-1]


def frames_of_task(task: asyncio.Task[Any]) -> Iterator[FrameType]:
    """Yields the frames of a suspended asyncio task, the outermost first."""
    awaitable: object = task.get_coro()
    while frame := getattr(awaitable, "cr_frame", None):
        yield frame
        awaitable = getattr(awaitable, "cr_await", None)


def _stack_of_thread(thread_id: int | None) -> Stack:
    return _stack(frames_of_thread(thread_id))


def _stack(frames: Iterable[FrameType]) -> Stack:
    return [(frame.f_code.co_filename, frame.f_lineno, frame.f_code.co_name) for frame in frames]
