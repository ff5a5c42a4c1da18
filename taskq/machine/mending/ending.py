"""Ends the tasks that damage has affected. Call these between `State.begin` and `State.save`."""

from typing import Final

from taskq.commands import TaskResult
from taskq.limits import LEASE_MS_DEFAULT
from taskq.machine.live.state import State
from taskq.machine.mending.payloads import LOST_PAYLOAD, stand_in
from taskq.machine.mending.records import Losses
from taskq.machine.records import keys
from taskq.machine.rules.claim import begin_claim, end_claim, grant
from taskq.machine.rules.ending import count_if_large
from taskq.machine.rules.outcome import make_dead, task_result
from taskq.machine.rules.schedule import end_wait
from taskq.machine.store.leases import Claim
from taskq.machine.store.task import COMPLETED, DEAD, ENDED_STATES, LEASED, READY, Task
from taskq.text.error_text import REASON_SIZE_MAX

PAYLOAD_LOST_REASON: Final = (
    "its payload was lost to damage on the disk (taskq repair). A redrive cannot run it:"
    " submit it again, with a new id"
)
_WORKER_ID: Final = b"taskq repair".ljust(16)


def end_without_payload(state: State, task_id: bytes, losses: Losses) -> None:
    """Makes sure that a task never runs, if it still has its stand-in."""
    task = state.tasks.load(task_id)
    if task is None or (task.state in ENDED_STATES and not task.keeps_payload):
        return
    if state.tasks.payload_of(task) != stand_in(task.payload_size):
        return
    if task.state in ENDED_STATES:
        _drop_kept_payload(state, task)
        losses.add(task, "had ended; its kept arguments are lost")
        return
    if task.state == DEAD:
        task.reason = f"{PAYLOAD_LOST_REASON}. It had died of: {task.reason}"[:REASON_SIZE_MAX]
    else:
        make_dead(state, task, "failed", PAYLOAD_LOST_REASON)
    if task.state != DEAD:  # `finish` has discarded a webhook delivery
        losses.add(task, "is cancelled; its payload is lost")
        return
    _disarm(state, task)
    losses.add(task, "is a dead letter; its payload is lost")


def end_doubtful(state: State, task_id: bytes, losses: Losses) -> None:
    """Turns an unfinished task of `losses.doubtful` into a dead letter that can be redriven."""
    task = state.tasks.load(task_id)
    if task is not None and task.state < COMPLETED:
        make_dead(state, task, "failed", losses.doubtful[task_id])
        losses.add(task, f"is a dead letter; {task.reason}")


def complete_anyway(state: State, task_id: bytes, result: bytes | None) -> None:
    """Completes a task that a worker has reported as done, under a lease that is lost."""
    task = state.tasks.load(task_id)
    if task is None or task.state >= COMPLETED:
        return
    if task.state != LEASED:
        if task.state != READY:
            end_wait(state, task)
        number = state.token + 1
        claim = begin_claim(state, _WORKER_ID, number, lowest_unanswered=number, count_max=1)
        assert isinstance(claim, Claim), claim
        grant(state, claim, task, LEASE_MS_DEFAULT)
        end_claim(state, claim, count_max=1)
    task_result(state, TaskResult(task.id, task.token, ok=True, result=result))


def _disarm(state: State, task: Task) -> None:
    """Keeps a dead task from running with its stand-in, under the rules of every release."""
    # Large stand-ins would make retention delete other dead letters.
    growth = len(LOST_PAYLOAD) - task.payload_size
    state.counters.dead_size += growth
    state.usage.add_dead_size(task, growth)
    state.tasks.replace_payload(task, LOST_PAYLOAD)
    # A redriven dead letter has the TTL that was left, so it expires instead of reaching a worker.
    # A workflow with pending undos must reach one. Its function fails on the stand-in.
    if not task.is_dead_with_undos:
        task.ttl_left = 0
    _stop_keeping_arguments(task)  # otherwise the expired task could be redriven without a TTL
    _save_resized(state, task)


def _drop_kept_payload(state: State, task: Task) -> None:
    state.counters.finished_size -= task.payload_size
    state.view.delete(keys.PAYLOAD + task.id)
    _stop_keeping_arguments(task)
    _save_resized(state, task)


def _stop_keeping_arguments(task: Task) -> None:
    if task.terms is not None:
        task.terms = task.terms._replace(keep_args=False)


def _save_resized(state: State, task: Task) -> None:
    state.large.remove(task.id)
    count_if_large(state, task)
    state.tasks.save(task)
