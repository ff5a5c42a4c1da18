"""Handles a worker's reports about a run: completion, failure and lease extension.

A report identifies its run by the task id and the lease's token. A duplicate report gets the same
reply as the original. A report with an outdated token is refused with STALE_TOKEN.

A failed task is retried until it has no retries left, and then it is dead. The delay before retry n
is `backoff_ms * 2**(n - 1)`, capped at `backoff_max_ms`, with 20% jitter. The jitter is derived
from the task's id and attempt number, so that all nodes agree.
"""

from typing import Any, Final
from zlib import crc32

from taskq import levels
from taskq.commands import Ack, ExtendLease, TaskResult, TaskResults
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import ERROR_SIZE_MAX, FRAME_MARGIN, FRAME_SIZE_MAX, backoff_delay_ms
from taskq.machine.live.moves import start_ttl
from taskq.machine.live.state import State
from taskq.machine.rules.ending import (
    begin_if_workflow,
    cancel_after_run,
    cancel_if_replaced,
    cut,
    finish,
    leave_waiting,
    record_attempt,
    spare_runs,
)
from taskq.machine.rules.schedule import wait_until
from taskq.machine.store.leases import Lease
from taskq.machine.store.task import (
    BY_ELAPSED,
    COMPLETED,
    DEAD,
    DID_COMPLETE,
    DID_FAIL,
    ENDED_WITH_SIGNALS,
    LEASED,
    RETRYING,
    WAS_TAKEN,
    Task,
    no_task,
    shown,
)
from taskq.messages.flow import RetryAfter
from taskq.results import BatchReply, Extended, OutcomeReply
from taskq.text.error_text import last_line, summary

# A result must fit in one frame together with its task's headers and attempts.
CONTENT_SIZE_MAX: Final = FRAME_SIZE_MAX - FRAME_MARGIN
# The indexes of the fields of `TaskResult`. The items of a batch arrive as plain lists, and
# converting each to a `TaskResult` would be slow.
_TASK_ID: Final[int] = TaskResult._fields.index("task_id")
_TOKEN: Final[int] = TaskResult._fields.index("token")
_OK: Final[int] = TaskResult._fields.index("ok")
_RESULT: Final[int] = TaskResult._fields.index("result")
# Nearly every task gets this reply, so it is allocated only once.
_COMPLETED: Final = OutcomeReply(COMPLETED)
# The same reply as an item of a batch: [whether the report was accepted, the reply].
_COMPLETED_MEMBER: Final[list[object]] = [True, _COMPLETED]


def task_result(state: State, command: TaskResult) -> OutcomeReply | Refusal:
    """Completes or fails a run. May refuse with NOT_FOUND, STALE_TOKEN or RESULT_TOO_LARGE."""
    task_id = command.task_id
    token = command.token
    if command.ok:
        return _complete(state, task_id, token, command.result)
    return _fail(state, task_id, token, command.error, retry=command.retry, delay_ms=None)


def task_results(state: State, command: TaskResults) -> BatchReply:
    """Handles a batch of reports. Each report succeeds or is refused independently."""
    answers: list[list[object]] = []
    members: Any = command.outcomes
    fields: list[Any]
    for fields in members:
        if fields[_OK]:
            # The list may omit trailing fields that have their defaults.
            result = fields[_RESULT] if len(fields) > _RESULT else None
            answer = _complete(state, fields[_TASK_ID], fields[_TOKEN], result)
        else:
            answer = task_result(state, TaskResult(*fields))
        if answer is _COMPLETED:
            answers.append(_COMPLETED_MEMBER)
        else:
            is_accepted = type(answer) is OutcomeReply
            answers.append([is_accepted, answer])
    return BatchReply(answers)


def retry_after(state: State, command: RetryAfter) -> OutcomeReply | Refusal:
    """Fails a run, with a retry delay that the worker has chosen."""
    task_id = command.task_id
    token = command.token
    return _fail(state, task_id, token, command.error, retry=True, delay_ms=command.delay_ms)


def _fail(
    state: State, task_id: bytes, token: int, error: str, *, retry: bool, delay_ms: int | None
) -> OutcomeReply | Refusal:
    lease = state.leases.valid(task_id, token)
    if lease is None:
        return repeated(state, task_id, token, DID_FAIL)
    task = state.leases.task_of(lease)
    if task.cancel_requested and retry and task.retries < task.max_retries:
        # The task would be retried if it had not been cancelled. A workflow still needs that retry,
        # in order to run its compensation. Marking the workflow as begun allows the retry.
        begin_if_workflow(state, task)
    end_lease(state, task, lease, DID_FAIL)
    fail_run(state, task, "failed", error, retry=retry, delay_ms=delay_ms)
    state.tasks.save(task)
    return reply_for(state, task)


def fail_run(
    state: State, task: Task, outcome: str, error: str, *, retry: bool, delay_ms: int | None = None
) -> None:
    """Records a failed run, and then schedules a retry or ends the task.

    The lease must already have ended, and the caller must save the task.

    - `outcome`: "failed" or "timeout".
    - `retry`: whether the error permits a retry.
    - `delay_ms`: the delay before the retry, or None to use the task's backoff.
    """
    error = cut(error, ERROR_SIZE_MAX)
    record_failure(state, task, outcome, error)
    if task.cancel_requested:
        cancel_after_run(state, task)
    elif not retry or task.retries >= task.max_retries + spare_runs(task):
        reason = summary(error) if state.runs(levels.STACK_REASONS) else last_line(error)
        finish(state, task, DEAD, reason or outcome)
    elif not cancel_if_replaced(state, task):
        task.retries += 1
        # The retry does not return to the task's former position in the queue.
        task.give_up_place()
        state.counters.retried += 1
        if delay_ms is None:
            delay_ms = retry_delay_ms(task)
        wait_until(state, task, RETRYING, BY_ELAPSED, state.elapsed + delay_ms)
        start_ttl(state, task)
    # A duplicate report is answered with this state, even if the task has moved on by then.
    task.outcome_state = task.state


def record_failure(state: State, task: Task, outcome: str, error: str) -> None:
    """Counts and stores a failed attempt. The task must still be LEASED."""
    count_failure(state, task)
    record_attempt(state, task, outcome, error)


def count_failure(state: State, task: Task) -> None:
    """Counts a failed attempt in the statistics."""
    state.counters.failed += 1
    state.queues.by_name[task.queue].failed += 1
    # `names` has the statistics per task name, and is None below feature level 3.
    if state.names is not None:
        state.names.failed(task)


def retry_delay_ms(task: Task) -> int:
    """Returns the delay before retry number `task.retries`, which is counted from 1."""
    jitter_seed = crc32(task.id + task.attempt.to_bytes(8, "big"))
    return backoff_delay_ms(task.backoff_ms, task.backoff_max_ms, task.retries, jitter_seed)


def reply_for(state: State, task: Task) -> OutcomeReply:
    """Returns the reply to the command that ended the task's latest run."""
    return OutcomeReply(task.outcome_state, unread_signals(state, task))


def unread_signals(state: State, task: Task) -> int:
    """Returns how many signals a workflow had not read when it ended."""
    return state.steps.unread(state, task) if task.steps & ENDED_WITH_SIGNALS else 0


def ack(state: State, command: Ack) -> OutcomeReply | Refusal:
    """Completes a run without a result."""
    return _complete(state, command.task_id, command.token, None)


def end_lease(state: State, task: Task, lease: Lease, outcome: int) -> None:
    """Ends a lease. `outcome`, such as `DID_FAIL`, is stored to recognize duplicate reports."""
    assert task.state == LEASED, task.state
    assert task.token == lease.token, "two leases of one task"
    state.leases.remove(lease)
    task.outcome = outcome
    if state.watch(task):
        state.flow.stopped(state, task)


def make_dead(state: State, task: Task, outcome: str, reason: str) -> None:
    """Turns a waiting or running task into a dead letter without a worker's report, and saves it.

    The attempt of a running task is recorded with `outcome`.
    """
    if task.state == LEASED:
        end_lease(state, task, state.leases.by_task[task.id], WAS_TAKEN)
        record_attempt(state, task, outcome, reason)
    else:
        leave_waiting(state, task)
    finish(state, task, DEAD, reason)
    state.tasks.save(task)


def _complete(
    state: State, task_id: bytes, token: int, result: bytes | None
) -> OutcomeReply | Refusal:
    lease = state.leases.valid(task_id, token)
    if lease is None:
        return repeated(state, task_id, token, DID_COMPLETE)
    task = state.leases.task_of(lease)
    result_size = -1 if result is None else len(result)  # `Task.result_size` uses -1 for no result
    if result_size > state.settings.result_size_max:
        text = (
            f"result: {result_size} bytes exceed result_size_max ({state.settings.result_size_max})"
        )
        return refuse(ErrorCode.RESULT_TOO_LARGE, text)
    if result_size + task.head_size + task.history_size > CONTENT_SIZE_MAX and result is not None:
        text = f"result: {result_size} bytes do not fit in a frame with headers and attempts"
        return refuse(ErrorCode.RESULT_TOO_LARGE, text)
    end_lease(state, task, lease, DID_COMPLETE)
    if task.keep_result:
        task.result_size = result_size
    else:
        result = None
    state.counters.completed += 1
    duration_ms = state.elapsed - task.started_ms
    bucket = state.counters.observe(duration_ms)
    if state.names is not None:
        state.names.completed(task, duration_ms, bucket)
    finish(state, task, COMPLETED, "", result)
    if result is not None:
        state.tasks.add_result(task, result)
    task.outcome_state = COMPLETED
    state.tasks.save(task)
    if task.steps & ENDED_WITH_SIGNALS:
        # The shared reply cannot be used, because this reply must count the unread signals.
        return reply_for(state, task)
    return _COMPLETED


def repeated(state: State, task_id: bytes, token: int, outcome: int) -> OutcomeReply | Refusal:
    """Answers a report whose lease no longer exists.

    A duplicate of the task's latest report gets the original reply. Any other report is refused.
    """
    task = state.tasks.load(task_id)
    if task is not None and task.token == token and task.outcome == outcome:
        return reply_for(state, task)
    return stale(state, task_id)


def stale(state: State, task_id: bytes) -> Refusal:
    """Returns the refusal for an invalid token: STALE_TOKEN, or NOT_FOUND if the task is gone."""
    if state.tasks.load(task_id) is None:
        return no_task(task_id)
    text = f"the token for task {shown(task_id)} is stale or invalid; nothing was changed"
    return refuse(ErrorCode.STALE_TOKEN, text)


def extend_lease(state: State, command: ExtendLease) -> Extended | Refusal:
    """Extends a lease, and replies with its remaining time. The token stays the same."""
    lease = state.leases.valid(command.task_id, command.token)
    if lease is None:
        return stale(state, command.task_id)
    length = command.lease_ms or lease.lease_ms
    state.workers.touch(state, lease.worker_id)
    state.leases.extend(lease, state.elapsed + length)
    # An overdue lease stays valid until an `Advance` command ends it. Report 0 ms in that case.
    return Extended(max(lease.deadline - state.elapsed, 0), lease.cancel_requested)
