"""Finds the runs that keep an in-process executor from working, although they were told to stop.

Python can end neither a thread nor a coroutine by force. A *hang* is one of these situations:

- A stopped run blocks the event loop that all coroutines share.
- Stopped runs occupy all slots.
- Their calls occupy all threads of a pool that another run needs (`runtime/thread_calls.py`).

`taskq/worker/watchdog.py` decides when a hang has lasted too long.
"""

import asyncio
import threading
import traceback
from collections.abc import Hashable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from taskq.client.runtime.current_run import WaitTarget, WaitTargetKind
from taskq.functions.context import TaskContext
from taskq.worker.executors.blocked_runs import BlockedRuns
from taskq.worker.executors.runtime.shared_loop import SharedLoop
from taskq.worker.executors.runtime.stacks import frames_of_task, frames_of_thread, run_on_loop
from taskq.worker.executors.runtime.thread_calls import ThreadCall

# The log shows this many of the innermost frames of a stack.
_FRAMES_SHOWN = 25
# The log shows this many different stacks.
_STACKS_SHOWN = 10


class RunPlace(NamedTuple):
    """A run, and the thread or asyncio task that executes it."""

    # None for the background work of a hook, or if the run is not known.
    run: TaskContext | None
    place: threading.Thread | asyncio.Task[Any]
    # Whether the run was interrupted, so that it should end by itself soon.
    is_stopped: bool


class Hang(NamedTuple):
    """A situation in which stopped runs keep other tasks from running."""

    # Says what is wrong, as a clause for the log and the health probes.
    cause: str
    # Stays equal for as long as the same runs hang.
    identity: Hashable
    culprits: Sequence[RunPlace]
    # Whether another run that has already started is still able to finish.
    has_working_runs: bool = False
    # Grows whenever a run succeeds, or the blocked event loop moves on to another asyncio task.
    progress: int = 0

    def stacks(self) -> str:
        """Returns the culprits' tracebacks. Runs that hang at the same line share one."""
        titles_by_stack: dict[str, list[str]] = {}
        for run, place, _ in self.culprits:
            title = "An unknown task" if run is None else f"Task {run.name} {run.id}"
            titles_by_stack.setdefault(_format_stack(place), []).append(title)
        sections = []
        for stack, titles in list(titles_by_stack.items())[:_STACKS_SHOWN]:
            others = f", like {len(titles) - 1} more," if len(titles) > 1 else ""
            sections.append(f"{titles[0]}{others} hangs here (most recent call last):\n{stack}")
        return "".join(sections).rstrip()


class Load(NamedTuple):
    """The tasks that an executor holds at one moment."""

    coroutines: list[RunPlace]
    threads: list[RunPlace]
    # The number of coroutine tasks, including those that have not started.
    coroutine_count: int
    # The number of runs that have succeeded so far.
    success_count: int


class HangFinder:
    """Looks for a hang each time that it is asked. Use it on the worker's loop.

    - `shared`: the coroutines' event loop.
    - `blocked`: tracks the runs that wait for other tasks.
    - `all_async`: whether every task needs that loop.
    """

    def __init__(self, shared: SharedLoop, blocked: BlockedRuns, *, all_async: bool) -> None:
        self._shared = shared
        self._blocked = blocked
        self._all_async = all_async
        # The loop sets this event to show that it is not blocked.
        self._ping = threading.Event()
        self._ping.set()
        # The run and the asyncio task that were last seen to delay this ping, or None.
        self._position: Hashable = None
        # How often the loop has moved on to another position before it answered a ping.
        self._move_count = 0
        # The identities of the hangs that have held up another task. That task may time out or be
        # given back, but the next one would fare no better.
        self._harmful: set[Hashable] = set()
        # The tokens of the stopped runs, as of the previous call of `find`.
        self._stopped_tokens: set[int] = set()

    @property
    def is_loop_blocked(self) -> bool:
        """Whether the loop has not answered the latest ping."""
        return not self._ping.is_set()

    def find(self, load: Load, slot_count: int) -> Hang | None:
        """Returns the current hang, if there is one."""
        hangs = [*self._blocked_loop(load), *self._used_up_pools(load)]
        self._harmful = {hang.identity for hang in hangs}
        stopped = [entry for entry in (*load.coroutines, *load.threads) if entry.is_stopped]
        self._count_as_waiting({entry.run.token for entry in stopped if entry.run})
        if stopped and len(stopped) >= slot_count:
            identity = frozenset(entry.run for entry in stopped)
            hangs.append(Hang("runs that were told to stop occupy all slots", identity, stopped))
            # This hang goes on while the others come and go, for example with a stall of the loop.
            hangs[0] = hangs[0]._replace(identity=identity)
        if not hangs:
            return None
        return hangs[0]._replace(progress=load.success_count + self._move_count)

    def _count_as_waiting(self, stopped_tokens: set[int]) -> None:
        """Lets the worker create extra slots if all runs but the stopped ones are waiting."""
        for token in stopped_tokens - self._stopped_tokens:
            self._blocked.changed(token, begins=True, awaited=WaitTarget(WaitTargetKind.UPDATE))
        for token in self._stopped_tokens - stopped_tokens:
            self._blocked.ended(token)
        self._stopped_tokens = stopped_tokens

    def _blocked_loop(self, load: Load) -> Iterator[Hang]:
        if not self.is_loop_blocked:
            if load.coroutine_count:
                self._ping = threading.Event()
                self._position = None
                self._shared.loop().call_soon_threadsafe(self._ping.set)
            return
        thread = self._shared.thread
        assert thread is not None, "the ping has started the loop"
        task = asyncio.current_task(self._shared.loop())
        blocker = run_on_loop(self._shared)
        if self._position not in (None, (blocker, task)):
            self._move_count += 1
        self._position = (blocker, task)
        # A run that was not told to stop may block the loop for as long as it likes.
        candidates = [entry.run for entry in load.coroutines] if blocker is None else [blocker]
        if not candidates or not all(run and run.stop_reason for run in candidates):
            return
        has_other_coroutines = load.coroutine_count > 1
        if self._all_async or has_other_coroutines or self._ping in self._harmful:
            yield Hang(
                "a run that was told to stop blocks the event loop",
                self._ping,
                [RunPlace(blocker, thread, is_stopped=True)],
                self._can_any_finish(load.threads),
            )

    def _used_up_pools(self, load: Load) -> Iterator[Hang]:
        for pool, calls in self._shared.thread_calls.used_up_pools().items():
            hang = self._hang_of_pool(load, pool, calls)
            if hang is not None:
                yield hang

    def _hang_of_pool(
        self, load: Load, pool: ThreadPoolExecutor, calls: list[ThreadCall]
    ) -> Hang | None:
        identity = frozenset(calls)
        waiting_runs = {call.run for call in self._shared.thread_calls.waiting_for(pool)}
        if not waiting_runs and identity not in self._harmful:
            return None
        culprits = [
            RunPlace(call.run, call.thread, is_stopped=True) for call in calls if call.thread
        ]
        others = [entry for entry in load.coroutines if entry.run not in waiting_runs]
        return Hang(
            "calls of runs that were told to stop occupy all threads of a pool",
            identity,
            culprits,
            self._can_any_finish([*others, *load.threads]),
        )

    def _can_any_finish(self, entries: list[RunPlace]) -> bool:
        return any(
            run is not None and not is_stopped and not self._blocked.is_waiting(run.token)
            for run, _, is_stopped in entries
        )


def _format_stack(place: threading.Thread | asyncio.Task[Any]) -> str:
    if isinstance(place, asyncio.Task):
        frames = list(frames_of_task(place))
    else:
        frames = frames_of_thread(place.ident)
    lines = ((frame, frame.f_lineno) for frame in frames[-_FRAMES_SHOWN:])
    return "".join(traceback.StackSummary.extract(lines).format())
