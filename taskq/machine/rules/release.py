"""Handles releases, in which a worker returns a task without completing or failing it.

A release uses up no attempt and no retry. The task returns to its former position in the queue,
either immediately or after a delay.

A worker also releases a task whose name it does not know. These releases are counted per task,
across all workers. Each delays the task, and the tenth makes it a dead letter. The count is reset
only when the task is redriven, that is, run again after it has ended.

A task with the option `at_most_once` becomes a dead letter instead, unless the release states that
another run is safe. `RunAgain`, `ReturnTasks`, `PauseRun` and `Nack.unknown_task` state that.
"""

from taskq import levels
from taskq.commands import Nack, RunAgain
from taskq.errors import Refusal
from taskq.limits import (
    UNKNOWN_DELAY_MS_DEFAULT,
    UNKNOWN_DELAY_MS_MAX,
    UNKNOWN_RELEASES_MAX,
    UNKNOWN_TASK,
)
from taskq.machine.live.moves import start_ttl
from taskq.machine.live.state import State
from taskq.machine.rules.ending import (
    cancel_after_run,
    cancel_if_replaced,
    end_interrupted,
    finish,
    record_attempt,
    return_to_place,
)
from taskq.machine.rules.outcome import end_lease, repeated, reply_for
from taskq.machine.rules.schedule import wait_until
from taskq.machine.store.leases import Lease
from taskq.machine.store.task import BY_ELAPSED, DEAD, DID_RELEASE, SCHEDULED, Task
from taskq.messages.sealed import task_key_id
from taskq.results import OutcomeReply


def nack(state: State, command: Nack) -> OutcomeReply | Refusal:
    """Releases a task at its worker's request. May refuse with NOT_FOUND or STALE_TOKEN."""
    lease = state.leases.valid(command.task_id, command.token)
    if lease is None:
        return repeated(state, command.task_id, command.token, DID_RELEASE)
    task = state.leases.task_of(lease)
    if command.unknown_task:
        _release_unknown(state, task, lease, command.delay_ms)
    else:
        release_unfinished(state, task, lease, command.delay_ms)
    return reply_for(state, task)


def run_again(state: State, command: RunAgain) -> OutcomeReply | Refusal:
    """Releases a task for which another run is safe. It is refused in the same way as a `Nack`."""
    lease = state.leases.valid(command.task_id, command.token)
    if lease is None:
        return repeated(state, command.task_id, command.token, DID_RELEASE)
    task = state.leases.task_of(lease)
    release_run(state, task, lease, command.delay_ms)
    return reply_for(state, task)


def release_unfinished(state: State, task: Task, lease: Lease, delay_ms: int) -> None:
    """Releases a task whose run may have begun, and saves it. With `at_most_once`, it dies."""
    if not task.runs_at_most_once:
        release_run(state, task, lease, delay_ms)
        return
    end_lease(state, task, lease, DID_RELEASE)
    state.counters.released += 1
    end_interrupted(state, task, "released")
    state.tasks.save(task)


def release_run(state: State, task: Task, lease: Lease, delay_ms: int) -> None:
    """Ends a run without counting it as an attempt, and saves the task. It may run again."""
    end_lease(state, task, lease, DID_RELEASE)
    state.counters.released += 1
    # The claim has already counted this run as an attempt.
    task.attempt -= 1
    if task.cancel_requested:
        cancel_after_run(state, task)
    elif not cancel_if_replaced(state, task):
        _wait_again(state, task, delay_ms)
    # A duplicate of this release will be answered with this state.
    task.outcome_state = task.state
    state.tasks.save(task)


def _wait_again(state: State, task: Task, delay_ms: int) -> None:
    if delay_ms:
        wait_until(state, task, SCHEDULED, BY_ELAPSED, state.elapsed + delay_ms)
        start_ttl(state, task)
    else:
        return_to_place(state, task)


def _release_unknown(state: State, task: Task, lease: Lease, delay_ms: int) -> None:
    """Releases a task whose name the worker does not know, and saves the task."""
    task.unknown_releases += 1
    state.returned.add(task)
    if task.unknown_releases < UNKNOWN_RELEASES_MAX or task.cancel_requested:
        release_run(state, task, lease, _unknown_delay_ms(task, delay_ms))
        return
    end_lease(state, task, lease, DID_RELEASE)
    state.counters.released += 1
    # This text is replicated. Avoid `repr`, whose output depends on the Python version.
    text = f'{task.unknown_releases} times given back by workers that know no task "{task.name}"'
    # A worker also reports a task as unknown if it lacks the key to decrypt the task.
    key_id = task_key_id(task.headers)
    if key_id and state.runs(levels.KEY_IN_REASON):
        text += f", or lack an encryption key (it was submitted with {key_id})"
    reason = f"{UNKNOWN_TASK}: {text}"
    record_attempt(state, task, "unknown_task", reason)
    finish(state, task, DEAD, reason)
    task.outcome_state = task.state
    state.tasks.save(task)


def _unknown_delay_ms(task: Task, requested_ms: int) -> int:
    """Returns the delay for a task with an unknown name. The delay doubles with each release.

    The delay is never 0, because the same worker would otherwise claim the task again immediately.
    """
    first_delay_ms = requested_ms or UNKNOWN_DELAY_MS_DEFAULT
    earlier_releases = task.unknown_releases - 1
    delay_ms = first_delay_ms << earlier_releases
    delay_max_ms = max(first_delay_ms, UNKNOWN_DELAY_MS_MAX)
    return min(delay_ms, delay_max_ms)
