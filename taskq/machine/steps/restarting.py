"""Handles the `Restart` command, which starts a workflow again with new arguments.

The task keeps its id and its unread signals. Its other recorded steps are deleted, so a long-lived
workflow can restart to keep its history short.
"""

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.state import State
from taskq.machine.rules.outcome import repeated
from taskq.machine.rules.submit import why_too_large
from taskq.machine.steps import kept_keys
from taskq.machine.steps.rewinding import begin_drop, forget_cancel
from taskq.machine.steps.runs import begin, end_run, why_no_workflow
from taskq.machine.store.task import DID_WAIT
from taskq.messages import sealed
from taskq.messages.steps import GRAPH_NAME, Restart
from taskq.results import OutcomeReply


def restart(state: State, command: Restart) -> OutcomeReply | Refusal:
    """Ends the task's lease, replaces its payload, and schedules the deletion of its steps.

    The possible refusals are NOT_FOUND, STALE_TOKEN, INVALID_REQUEST and PAYLOAD_TOO_LARGE.
    """
    lease = state.leases.valid(command.task_id, command.token)
    if lease is None:
        # The lease has ended, possibly because this command is a retry.
        return repeated(state, command.task_id, command.token, DID_WAIT)
    task = state.leases.task_of(lease)
    if task.name.startswith(GRAPH_NAME):
        # A graph is a built-in workflow whose payload lists tasks to submit. A restart could swap
        # in other tasks, which would then run with the permissions of the original submitter.
        return refuse(ErrorCode.INVALID_REQUEST, "a graph cannot restart")
    headers = task.headers
    metadata_size = task.head_size
    if state.runs(sealed.RESTART_LEVEL):
        # If the new payload is encrypted, the headers must name its encryption key.
        key_id = sealed.key_id_of(command.payload)
        if key_id:
            headers = sealed.with_key(headers, key_id)
            metadata_size += _size_of(headers) - _size_of(task.headers)
    refusal = why_no_workflow(task) or why_too_large(state, len(command.payload), metadata_size)
    if refusal is not None:
        return refusal
    head = begin(state, task)
    end_run(state, task, lease)
    state.tasks.replace_payload(task, command.payload)
    task.headers = headers
    task.head_size = metadata_size
    if task.has_output:
        state.output.restarted(state, task)
    if head.cancel_point:  # The workflow has received a cancellation, and restarts anyway.
        forget_cancel(state, task, head)
    head.read_signals = command.read  # These signals are deleted together with the other steps.
    # Only a child needs this flag, which tells its parent that the original payload is gone.
    head.has_restarted = bool(task.parent) and state.runs(levels.MAILBOX)
    kept_keys.begin_life(state, head, first=1)
    begin_drop(state, task, head, first=1)  # Deletes from the first step on.
    task.outcome_state = task.state  # A retry of this command receives the same reply.
    state.tasks.save(task)
    return OutcomeReply(task.state)


def _size_of(headers: dict[str, str]) -> int:
    return sum([len(key.encode()) + len(value.encode()) for key, value in headers.items()])
