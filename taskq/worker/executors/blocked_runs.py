"""Knows which runs of a worker wait for the cluster, and tells them if all do."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable, Collection
from typing import TypeVar

from taskq.client.runtime.current_run import WaitTarget, WaitTargetKind
from taskq.client.runtime.loop_thread import blocks_a_loop
from taskq.functions.context import Waits

# The most runs in extra slots. Each may cost a process, and it takes one for each level of nesting.
EXTRA_SLOTS_MAX = 16
# Runs in ordinary slots get only so many of them. The others are kept for the waits of runs in
# extra slots, which could otherwise fill all of them and need one more.
EXTRA_SLOTS_FOR_ORDINARY_RUNS = 8

Key = TypeVar("Key")
# Tells the run with this token whether all runs wait, and whether its wait would get an extra slot.
Tell = Callable[[int, bool, bool], None]


class BlockedRuns:
    """The runs of a worker that wait for other tasks or for capacity. Any thread may call it.

    - `slots`: the worker's concurrency.
    - `tell`: called for each waiting run whenever its situation may have changed.
    - `is_stopping`: whether the worker will soon give its runs back.
    """

    def __init__(self, slots: int, tell: Tell, is_stopping: Callable[[], bool]) -> None:
        # Called, in any thread, after each change that leaves all runs waiting.
        self.on_standstill: Callable[[], None] = lambda: None
        self._slots = slots
        self._tell = tell
        self._is_stopping = is_stopping
        self._lock = threading.Lock()
        # By kind and token, the ids that a run waits for. It may have several waits at once.
        self._waits: dict[WaitTargetKind, dict[int, Counter[bytes]]] = {
            kind: {} for kind in WaitTargetKind
        }
        # The tokens of all waiting runs, the earliest first, with the number of their waits.
        self._waiting: Counter[int] = Counter()
        # The tokens of the runs in extra slots, the earliest first.
        self._extra: list[int] = []
        self._has_extra_slots = False
        # How many runs there are if no slot is free. A worker that drains fills no free slots.
        self.run_count: Callable[[], int] = lambda: slots

    def changed(self, token: int, begins: bool, awaited: WaitTarget) -> None:
        """The run with this token begins or ends a wait."""
        step = 1 if begins else -1
        with self._lock:
            if not begins and token not in self._waiting:
                return  # a background task has outlasted its run
            by_token = self._waits[awaited.kind]
            task_ids = by_token.setdefault(token, Counter())
            _count(task_ids, awaited.task_id, step)
            if not task_ids:
                del by_token[token]
            _count(self._waiting, token, step)
            self._tell_all()

    def ended(self, token: int) -> None:
        """The run has ended, perhaps while it waited."""
        if token not in self._waiting:
            return
        with self._lock:
            del self._waiting[token]
            for by_token in self._waits.values():
                by_token.pop(token, None)
            self._tell_all()

    # --- extra slots ------------------------------------------------------------------------------

    def offer_extra_slots(self, *, are_available: bool) -> None:
        """Says whether the worker can run awaited tasks in extra slots."""
        with self._lock:
            self._has_extra_slots = are_available
            self._tell_all()

    def add_extra(self, token: int) -> None:
        """The task with this token gets an extra slot."""
        with self._lock:
            self._extra.append(token)
            self._tell_all()

    def remove_extra(self, token: int) -> bool:
        """A task has left the worker. Returns whether it had an extra slot."""
        if token not in self._extra:
            return False
        with self._lock:
            self._extra.remove(token)
            self._tell_all()
        return True

    @property
    def depends_on_extra_slots(self) -> bool:
        """Whether an extra slot is in use, or all runs wait."""
        with self._lock:
            return bool(self._extra) or self._is_standstill()

    @property
    def is_out_of_extra_slots(self) -> bool:
        """Whether all runs wait, and no extra slot is left."""
        with self._lock:
            return len(self._extra) >= EXTRA_SLOTS_MAX and self._is_standstill()

    def awaited_tasks(self) -> list[bytes]:
        """The ids of the tasks that may get an extra slot now. Empty unless all runs wait.

        The waits of the latest extra run come first, because its end frees a slot.
        """
        with self._lock:
            if len(self._extra) >= EXTRA_SLOTS_MAX or not self._is_standstill():
                return []
            tokens = self._extra[::-1]
            if len(self._extra) < EXTRA_SLOTS_FOR_ORDINARY_RUNS:
                tokens += self._waiting
            task_ids = [
                task_id
                for token in tokens
                for by_token in self._waits.values()
                for task_id in by_token.get(token, ())
                if task_id
            ]
        return list(dict.fromkeys(task_ids))

    # --- with the lock ----------------------------------------------------------------------------

    def _are_all(self, tokens: Collection[int]) -> bool:
        """Whether these runs fill the worker's slots, including the extra ones."""
        return len(tokens) >= self._slots and all(token in tokens for token in self._extra)

    def _is_standstill(self) -> bool:
        """Whether all runs wait, and no other one can start."""
        waiting = self._waiting
        return len(waiting) >= self.run_count() and all(token in waiting for token in self._extra)

    def _tell_all(self) -> None:
        """A wait for capacity ends by itself, so it does not make a wait for an outcome hopeless.
        Readers of updates make nothing hopeless, because they may stop reading at any update."""
        for_outcomes = self._waits[WaitTargetKind.OUTCOME]
        for_capacity = self._waits[WaitTargetKind.CAPACITY]
        is_stuck = self._are_all(for_outcomes)
        for token, task_ids in for_outcomes.items():
            self._tell(token, is_stuck, self._gets_extra_slot(token, task_ids))
        if for_capacity:
            is_full = self._are_all(for_outcomes.keys() | for_capacity.keys())
            for token in for_capacity.keys() - for_outcomes.keys():
                self._tell(token, is_full or self._is_stopping(), False)
        if self._is_standstill():
            self.on_standstill()

    def _gets_extra_slot(self, token: int, task_ids: Collection[bytes]) -> bool:
        """If the extra slots are used up, only the latest of their runs has to give up."""
        is_deepest = len(self._extra) >= EXTRA_SLOTS_MAX and token == self._extra[-1]
        return self._has_extra_slots and any(task_ids) and not is_deepest


def on_shared_loop(waits: Waits) -> Waits:
    """Wraps `waits` for coroutines that share an event loop with other runs.

    If a wait blocks that loop, an extra slot would not help, so the wait names no task.
    """

    def changed(token: int, begins: bool, awaited: WaitTarget) -> None:
        waits(token, begins, WaitTarget(awaited.kind) if blocks_a_loop.get() else awaited)

    return changed


def _count(counts: Counter[Key], key: Key, step: int) -> None:
    counts[key] += step
    if counts[key] <= 0:
        del counts[key]
