"""What follows a failed run: another one after a growing delay, or death.

Delay before retry n: backoff_ms * 2^(n-1), at most backoff_max_ms, +-20 % computed from the task's
id and attempt, so that every node computes the same.
"""

from __future__ import annotations

from zlib import crc32

from taskq.limits import ERROR_SIZE_MAX, backoff_delay_ms
from taskq.machine.live.state import State
from taskq.machine.live.ttl import start_ttl
from taskq.machine.rules.ending import (
    cancel_if_replaced,
    cancel_now,
    cut,
    finish,
    last_line,
    record_attempt,
)
from taskq.machine.rules.schedule import wait_until
from taskq.machine.store.task import BY_ELAPSED, DEAD, RETRYING, Task


def retry_delay_ms(task: Task) -> int:
    """Delay before retry number `task.retries` (from 1), in milliseconds of cluster time."""
    lot = crc32(task.id + task.attempt.to_bytes(8, "big"))
    return backoff_delay_ms(task.backoff_ms, task.backoff_max_ms, task.retries, lot)


def record_failure(state: State, task: Task, outcome: str, error: str) -> None:
    """Counts and remembers a failed attempt of a task that still counts as leased."""
    state.counters.failed += 1
    state.queues.by_name[task.queue].failed += 1
    if state.names is not None:
        state.names.failed(task)
    record_attempt(state, task, outcome, error)


def fail_run(
    state: State, task: Task, outcome: str, error: str, *, retry: bool, delay_ms: int | None = None
) -> None:
    """The run failed (outcome `failed` or `timeout`). The lease has ended; the caller saves.
    `delay_ms`: the delay before a retry, in place of the backoff."""
    error = cut(error, ERROR_SIZE_MAX)
    record_failure(state, task, outcome, error)
    if task.cancel_requested:
        cancel_now(state, task, "cancelled while running")
    elif not retry or task.retries >= task.max_retries:
        finish(state, task, DEAD, last_line(error) or outcome)
    elif not cancel_if_replaced(state, task):
        task.retries += 1
        task.place = b""  # at the end of its priority when it comes back
        state.counters.retried += 1
        if delay_ms is None:
            delay_ms = retry_delay_ms(task)
        wait_until(state, task, RETRYING, BY_ELAPSED, state.elapsed + delay_ms)
        start_ttl(state, task)
    # What a repeat of this outcome is answered with, whatever becomes of the task.
    task.outcome_state = task.state
