"""Tracks which of a worker's running tasks are blocked, in order to detect deadlocks.

A run occupies a slot in the worker. It can wait for another task's outcome or updates, or for
capacity in a full queue. If all runs are waiting, the worker is at a standstill. `extra_slots.py`
then runs the awaited tasks in extra slots, beyond the worker's concurrency.
"""

import threading
from collections import Counter
from collections.abc import Callable, Collection

from taskq.client.runtime.current_run import WaitTarget, WaitTargetKind
from taskq.client.runtime.loop_thread import blocks_a_loop
from taskq.functions.context import Waits

# The maximum number of extra slots. Each level of nested waits needs one, which may cost a process.
EXTRA_SLOTS_MAX = 16
# An ordinary run is one that is not in an extra slot. Waits by such runs may fill only this many
# extra slots. The rest are reserved for nested waits, in which a run in an extra slot waits too.
EXTRA_SLOTS_FOR_ORDINARY_RUNS = 8

# Notifies a waiting run. The arguments are its token, whether all runs are blocked, and whether the
# awaited task can get an extra slot.
Tell = Callable[[int, bool, bool], None]


class BlockedRuns:
    """The waiting runs of one worker. This class is thread-safe.

    - `slots`: the worker's concurrency.
    - `tell`: called for each waiting run whenever its situation may have changed.
    - `is_stopping`: returns whether the worker is shutting down.
    """

    def __init__(self, slots: int, tell: Tell, is_stopping: Callable[[], bool]) -> None:
        # Called, in any thread, after each change that leaves all runs waiting.
        self.on_standstill: Callable[[], None] = lambda: None
        self._slots = slots
        self._tell = tell
        self._is_stopping = is_stopping
        self._lock = threading.Lock()
        # The awaited task ids, by kind of wait and then by token. A run may have several waits.
        self._waits: dict[WaitTargetKind, dict[int, Counter[bytes]]] = {
            kind: {} for kind in WaitTargetKind
        }
        # The tokens of all waiting runs, the earliest first, with the number of their waits.
        self._waiting: Counter[int] = Counter()
        # The tokens of the runs in extra slots, the earliest first.
        self._extra: list[int] = []
        self._has_extra_slots = False
        # Returns how many runs must be waiting for a standstill. During a shutdown, free slots stay
        # empty, so the worker substitutes a function that counts the remaining runs.
        self.run_count: Callable[[], int] = lambda: slots

    def changed(self, token: int, begins: bool, awaited: WaitTarget) -> None:
        """Records that a run has started waiting (`begins` is True), or has stopped waiting."""
        step = 1 if begins else -1
        with self._lock:
            if not begins and token not in self._waiting:
                return  # a background task has outlasted its run
            by_token = self._waits[awaited.kind]
            task_ids = by_token.setdefault(token, Counter())
            _adjust_count(task_ids, awaited.task_id, step)
            if not task_ids:
                del by_token[token]
            _adjust_count(self._waiting, token, step)
            self._notify_runs()

    def ended(self, token: int) -> None:
        """Removes any remaining waits of a run that has ended."""
        if token not in self._waiting:
            return
        with self._lock:
            del self._waiting[token]
            for by_token in self._waits.values():
                by_token.pop(token, None)
            self._notify_runs()

    def is_waiting(self, token: int) -> bool:
        """Returns whether a run is waiting for another task, or for capacity."""
        return token in self._waiting

    def awaits(self, token: int, task_id: bytes) -> bool:
        """Returns whether a run is waiting for this task."""
        with self._lock:
            return any(task_id in by_token.get(token, ()) for by_token in self._waits.values())

    # --- extra slots ------------------------------------------------------------------------------

    def offer_extra_slots(self, *, are_available: bool) -> None:
        """Sets whether the worker can run awaited tasks in extra slots."""
        with self._lock:
            self._has_extra_slots = are_available
            self._notify_runs()

    def add_extra(self, token: int) -> None:
        """Records that a task has been given an extra slot."""
        with self._lock:
            self._extra.append(token)
            self._notify_runs()

    def remove_extra(self, token: int) -> bool:
        """Frees a task's extra slot. Returns False if the task had none."""
        if token not in self._extra:
            return False
        with self._lock:
            self._extra.remove(token)
            self._notify_runs()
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
        """Returns the ids of the tasks that may get an extra slot, if there is a standstill.

        The tasks that the newest extra run awaits come first, because finishing that run frees an
        extra slot.
        """
        with self._lock:
            if len(self._extra) >= EXTRA_SLOTS_MAX or not self._is_standstill():
                return []
            tokens = self._extra[::-1]
            if len(self._extra) < EXTRA_SLOTS_FOR_ORDINARY_RUNS:
                tokens += self._waiting
            task_ids: list[bytes] = []
            for token in tokens:
                for by_token in self._waits.values():
                    task_ids += by_token.get(token, ())
        # A wait that is not for a particular task has an empty id.
        return [task_id for task_id in dict.fromkeys(task_ids) if task_id]

    # --- called with the lock held ----------------------------------------------------------------

    def _are_in_all_slots(self, tokens: Collection[int]) -> bool:
        """Returns whether these runs occupy all of the worker's slots, including extra slots."""
        return len(tokens) >= self._slots and all(token in tokens for token in self._extra)

    def _is_standstill(self) -> bool:
        """Returns whether all runs are waiting, and no other run can start."""
        waiting = self._waiting
        return len(waiting) >= self.run_count() and all(token in waiting for token in self._extra)

    def _notify_runs(self) -> None:
        """Tells the waiting runs whether they are stuck, and reports a standstill.

        The rule depends on what a run waits for:

        - An outcome: it is stuck if all slots hold runs that wait for outcomes. Waits for capacity
          do not count here, because they end by themselves.

        - Capacity: it is stuck if all slots hold runs that wait for outcomes or capacity, or if the
          worker is shutting down.

        - Updates: it is never stuck, because it may stop reading at any update.
        """
        for_outcomes = self._waits[WaitTargetKind.OUTCOME]
        for_capacity = self._waits[WaitTargetKind.CAPACITY]
        is_stuck = self._are_in_all_slots(for_outcomes)
        for token, task_ids in for_outcomes.items():
            self._tell(token, is_stuck, self._gets_extra_slot(token, task_ids))
        if for_capacity:
            is_full = self._are_in_all_slots(for_outcomes.keys() | for_capacity.keys())
            gets_extra_slot = False
            for token in for_capacity.keys() - for_outcomes.keys():
                self._tell(token, is_full or self._is_stopping(), gets_extra_slot)
        if self._is_standstill():
            self.on_standstill()

    def _gets_extra_slot(self, token: int, task_ids: Collection[bytes]) -> bool:
        """Returns whether a task that this run awaits can get an extra slot.

        If all extra slots are in use, only the newest extra run is refused. The other runs may
        still get a slot once that run has ended.
        """
        is_refused = len(self._extra) >= EXTRA_SLOTS_MAX and token == self._extra[-1]
        # `any` skips empty ids, which stand for waits without a particular task.
        return self._has_extra_slots and any(task_ids) and not is_refused


def on_shared_loop(waits: Waits) -> Waits:
    """Wraps `waits` for coroutines that share an event loop with other runs.

    If a wait blocks that loop, the awaited task could not run even in an extra slot. Such a wait is
    recorded without the task's id, so that no slot is created for it.
    """

    def changed(token: int, begins: bool, awaited: WaitTarget) -> None:
        if blocks_a_loop.get():
            awaited = WaitTarget(awaited.kind)
        waits(token, begins, awaited)

    return changed


def _adjust_count[Key](counts: Counter[Key], key: Key, step: int) -> None:
    """Adds `step` to a key's count, and removes the key when the count reaches zero."""
    counts[key] += step
    if counts[key] <= 0:
        del counts[key]
