"""The command that suspends a run: what wakes the task, and what people are told meanwhile."""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from typing import TYPE_CHECKING

from taskq.functions.failure import describe
from taskq.limits import DURATION_MS_MAX, NOTE_SIZE_MAX
from taskq.messages.steps import ERROR_SIZE_MAX, StepResult, Wait
from taskq.workflows.history import BACKOFF, CHILD

if TYPE_CHECKING:
    from taskq.workflows.run import Run
    from taskq.workflows.waits import Need

# The first pause of a run that waits for a lock.
_LOCK_MS = 1_000
# How long the end of a child may wait for others, for each step that a wake replays: if the last
# wake has led to new steps, and if not. A replay takes about 0.1 ms for each.
_MERGE_MS, _IDLE_MERGE_MS = 2, 10
# Shorter pauses save little, and longer ones delay the error of a child too much.
_MERGE_MS_MIN, _MERGE_MS_MAX = 50, 10_000
# Of the failed attempts of one run, the task's history gets the last so many.
_FAILURE_COUNT_MAX = 20


def wait_for(run: Run, needs: Sequence[Need], *, has_locks: bool) -> Wait:
    """The command that waits until one of these may have ended."""
    notes = list(dict.fromkeys(need.note(run) for need in needs[:100]))
    note = " and ".join(notes if len(notes) < 3 else [notes[0], f"{len(needs) - 1} more"])
    children, pause_ms = _children(run, [need.open_children(run) for need in needs])
    if has_locks:
        pause_ms = min(pause_ms or DURATION_MS_MAX, _lock_pause_ms(run))
    until, results = needs[0].timer if len(needs) == 1 else "", []
    if backoffs := [(need.due_wall_ms, need.timer) for need in needs if need.due_wall_ms]:
        errors = [
            describe(one)[-ERROR_SIZE_MAX:] for one in run.steps.failures[-_FAILURE_COUNT_MAX:]
        ]
        until = min(backoffs)[1]
        results = [StepResult("(backoff)", BACKOFF, error=error) for error in errors or [""]]
    more = {"note": note[:NOTE_SIZE_MAX], "until": until, "pause_ms": pause_ms, "results": results}
    return run.exchange.wait(children, **more)


def _children(run: Run, counts: Sequence[int]) -> tuple[int, int]:
    """How many children must end before a wake, and the pause after which fewer will do.

    If branches wait for a child each, every end could wake the task, and every wake replays all
    branches. So while children end in quick succession, they share their wakes.
    """
    counts, page = [count for count in counts if count], run.exchange.page
    least = min(counts, default=0)
    if len(counts) < 2 or page is None or not run.host.merges_wakes:
        return least, 0
    has_progress = run.exchange.has_progress
    pause_ms = len(run.steps.used) * (_MERGE_MS if has_progress else _IDLE_MERGE_MS)
    pause_ms = min(pause_ms, _MERGE_MS_MAX)
    steps = run.history.steps.values()
    ends = heapq.nlargest(
        2, (one.ended_wall_ms for one in steps if one.kind == CHILD and one.number)
    )
    if pause_ms < _MERGE_MS_MIN or len(ends) < 2 or page.wall_ms - ends[1] >= pause_ms:
        return least, 0
    return max(least, sum(counts) // 2 if has_progress else sum(counts)), pause_ms


def _lock_pause_ms(run: Run) -> int:
    """Another run may hold the lock, and its release wakes nobody. So the task tries again, after
    about as long as it has made no progress."""
    page = run.exchange.page
    if page is None or not page.waited_wall_ms or run.exchange.has_progress:
        return _LOCK_MS
    return max(_LOCK_MS, 2 * (page.wall_ms - page.waited_wall_ms))
