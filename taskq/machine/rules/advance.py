"""Handles the `Advance` command, which processes the deadlines that have passed.

Nothing expires just because time passes. A lease, for example, stays valid until the leader
proposes an `Advance` that ends it.

Deadlines are processed in this order: workers, leases, features such as schedules, delayed tasks,
and finally TTLs and total timeouts. If a worker and its lease expire together, the loss therefore
counts once, as the worker's death.
"""

from taskq.commands import Advance, DeregisterWorker
from taskq.limits import ADVANCE_LIMIT
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.rules.ending import (
    begin_if_workflow,
    cancel_after_run,
    cancel_if_replaced,
    end_interrupted,
    expire,
    finish,
    record_attempt,
    return_to_place,
    spare_runs,
)
from taskq.machine.rules.outcome import count_failure, end_lease, fail_run
from taskq.machine.rules.release import release_unfinished
from taskq.machine.rules.schedule import promote
from taskq.machine.rules.total_timeout import stop_overdue
from taskq.machine.store.leases import Lease
from taskq.machine.store.task import DEAD, RAN_OUT, WAS_TAKEN, Task
from taskq.results import Deregistered, Done


def advance(state: State, command: Advance) -> Done:
    """Processes up to `command.limit` deadlines. The others stay due for the next `Advance`."""
    limit = command.limit
    limit -= _expire_workers(state, limit)
    limit -= _expire_leases(state, limit)
    for advance_feature in state.hooks["advance"]:
        if limit > 0:
            limit -= advance_feature(state, limit)
    limit -= promote(state, limit)
    _end_overdue_tasks(state, limit)
    return Done()


def next_due(state: State) -> tuple[int, int]:
    """Returns the next deadline on each clock: (cluster time, wall time). Each may be `NEVER`."""
    elapsed = min(
        state.workers.next_deadline(),
        state.leases.next_deadline(),
        state.indices[keys.DUE_ELAPSED].next(),
        state.indices[keys.TTL].next(),
    )
    wall = state.indices[keys.DUE_WALL].next()
    for feature_next_due in state.hooks["next_due"]:
        by_elapsed, by_wall = feature_next_due(state)
        elapsed = min(elapsed, by_elapsed)
        wall = min(wall, by_wall)
    return elapsed, wall


def _expire_workers(state: State, limit: int) -> int:
    """Removes dead and deregistered workers. Returns how much of `limit` was used."""
    done = 0
    while done < limit:
        worker = state.workers.first_dead(state.elapsed)
        if worker is None:
            break
        if worker.is_script and worker.leased and not worker.leaving:
            # A script that claims through REST sends no heartbeats. It counts as alive while it
            # holds a lease, so postpone its deadline.
            state.workers.touch(state, worker.id)
            done += 1
            continue
        # If the worker has more leases than the limit allows, the next `Advance` continues.
        for lease in state.leases.oldest(worker, limit - done):
            if worker.leaving:
                # The worker has deregistered, so its tasks return without counting as lost.
                release_unfinished(state, state.leases.task_of(lease), lease, delay_ms=0)
            else:
                _lose(state, lease, "worker_dead")
            done += 1
        if not worker.leased:
            # Deleting the worker and each of its claims counts as work, too.
            done += 1 + len(worker.claims)
            state.workers.expire(state, worker)
    return min(done, limit)


def _expire_leases(state: State, limit: int) -> int:
    """Ends up to `limit` overdue leases, and returns their number."""
    done = 0
    while done < limit:
        lease = state.leases.take_due(state.elapsed)
        if lease is None:
            break
        # A `run_deadline` of 0 means that the task has no timeout.
        if 0 < lease.run_deadline <= state.elapsed:
            _time_out(state, lease)
        else:
            _lose(state, lease, "lease_expired")
        done += 1
    return done


def _revoke(state: State, lease: Lease) -> Task:
    """Revokes a lease, and returns its task. The caller must move the task and save it."""
    task = state.leases.task_of(lease)
    if task.cancel_requested:
        # If the task is a workflow, mark it as begun. It then gets another run, in which it can
        # undo its work before it is cancelled.
        begin_if_workflow(state, task)
    end_lease(state, task, lease, WAS_TAKEN)
    return task


def _time_out(state: State, lease: Lease) -> None:
    """Ends a run that exceeded its timeout. This is an ordinary failure, and may be retried.

    A task with `at_most_once` is not retried, because a crash of its worker would look the same.
    """
    task = _revoke(state, lease)
    state.counters.timeouts += 1
    state.lost_lease(task, lease, "timeout")
    if task.runs_at_most_once:
        count_failure(state, task)
        end_interrupted(state, task, "timeout")
    else:
        fail_run(state, task, "timeout", f"timeout of {task.timeout_ms} ms", retry=True)
    state.tasks.save(task)


def _lose(state: State, lease: Lease, why: str) -> None:
    """Handles a lost lease. `why` is "lease_expired" or "worker_dead"."""
    task = _revoke(state, lease)
    task.expiries += 1
    if why == "worker_dead":
        state.counters.worker_deaths += 1
    else:
        state.counters.lease_expiries += 1
    state.lost_lease(task, lease, why)
    if task.runs_at_most_once:
        end_interrupted(state, task, why)
    else:
        _return_lost(state, task, why)
    state.tasks.save(task)


def _return_lost(state: State, task: Task, why: str) -> None:
    """Records a lost run, and returns its task to the queue.

    There are three exceptions:

    - The task is cancelled if its cancellation was requested.
    - It dies if it has lost too many leases. `spare_runs` allows one more loss for a workflow that
      still has work to undo.
    - It is cancelled if a newer task with the same unique key has replaced it.
    """
    record_attempt(state, task, outcome=why, error="")
    if task.cancel_requested:
        cancel_after_run(state, task)
    elif task.expiries > state.settings.max_lease_expiries + spare_runs(task):
        reason = f"{task.expiries} leases ended without an outcome, the last: {why}"
        finish(state, task, DEAD, reason)
    elif not cancel_if_replaced(state, task):
        return_to_place(state, task)


def _end_overdue_tasks(state: State, limit: int) -> None:
    """Processes up to `limit` TTLs and total timeouts. A task for which both are over expires."""
    taken = state.indices[keys.TTL].take(state.elapsed, limit)
    if not taken:
        return
    suffixes = {due.rest for due in taken}
    for task_id in dict.fromkeys([due.rest[:ID_SIZE] for due in taken]):
        task = state.tasks.load(task_id)
        assert task is not None, "a deadline without a task"
        # `take` has already removed these deadlines from the index, so the task must forget them.
        if keys.total_timeout_suffix(task_id) in suffixes:
            task.total_deadline = RAN_OUT
        if task_id in suffixes:
            task.ttl_deadline = 0
            expire(state, task)
        else:
            stop_overdue(state, task)


def deregister_worker(state: State, command: DeregisterWorker) -> Deregistered:
    """Removes a worker and releases its tasks. The reply has the number of these tasks.

    If the worker holds more than `ADVANCE_LIMIT` tasks, later `Advance` commands release the rest.
    """
    worker = state.workers.find(command.worker_id)
    if worker is None:
        return Deregistered(0)
    count = worker.leased
    for lease in state.leases.oldest(worker, ADVANCE_LIMIT):
        release_unfinished(state, state.leases.task_of(lease), lease, delay_ms=0)
    if count <= ADVANCE_LIMIT:
        state.workers.remove(state, worker)
    else:
        # A leaving worker is due at once, so the next `Advance` continues with its tasks.
        worker.leaving = True
        state.workers.sooner(worker)
        state.workers.changed(worker)
    return Deregistered(count)
