"""Handles claims, by which a worker obtains the next ready tasks of its queues.

Each claimed task gets a lease with a new token. Workers number their claims, so a resent claim
returns the same tasks instead of new ones.

Most ready tasks wait directly in their queue, sorted by their place. Flow control keeps other tasks
in lines, and decides when it is their turn.
"""

from typing import Any, Final

from taskq import levels
from taskq.commands import ClaimTask, SkipTokens
from taskq.errors import STOPPING, ErrorCode, Refusal, refuse
from taskq.limits import (
    CLAIM_COUNT_MAX,
    CLAIMS_REMEMBERED_MAX,
    FRAME_MARGIN,
    FRAME_SIZE_MAX,
    HEADER_COUNT_MAX,
    HEADER_SIZE_MAX,
    LANE_HEADER,
    LEASE_MS_DEFAULT,
    LEASES_PER_WORKER_MAX,
    LIMITS_HEADER,
    SMALL_SIZE_MAX,
    TASK_NAME_SIZE_MAX,
)
from taskq.machine.live.moves import leave_ready, move, stop_ttl
from taskq.machine.live.queue import Queue
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.record import unpack
from taskq.machine.rules.ending import expire
from taskq.machine.store.leases import Claim, Lease
from taskq.machine.store.task import (
    BEGUN,
    HAS_KEPT_KEYS,
    HAS_NOTED_VALUES,
    LEASED,
    NEEDS_NEW_WORKER,
    READY,
    Task,
)
from taskq.machine.store.tasks import Upcoming
from taskq.messages.sealed import NAME_SUFFIX, is_encrypted
from taskq.messages.steps import (
    KEPT_KEYS_SUFFIX,
    NEW_STEPS_SUFFIX,
    NOTED_VALUES_SUFFIX,
    STEPS_SUFFIX,
)
from taskq.messages.terms import Terms
from taskq.results import Claimed, ClaimedTask, Done

# These limits bound the incidental work of one claim.
_EXPIRED_MAX: Final = 100  # tasks that it expires because their TTL has run out
_SET_ASIDE_MAX: Final = 1_000  # blocked tasks that it moves into lines
_OPENED_MAX = 100  # flow control limits that it reopens because they are due to allow tasks again
# Moving a task into a line takes about this many times as long as other work on a task.
_SET_ASIDE_WORK: Final = 8
# How long a worker should wait after a TOO_MANY_CLAIMS refusal.
_RETRY_AFTER_MS: Final = 1_000
# These aliases save compiled code two name lookups for each task.
_NEW: Final[Any] = tuple.__new__
_CLAIMED_TASK: Final[Any] = ClaimedTask


class Granted:
    """The result of a claim, with its tasks loaded but without their payloads.

    Only the node that replies to the worker needs the payloads. It reads them with `with_payloads`.
    """

    __slots__ = ("leases", "max_tasks")

    def __init__(self, leases: list[Lease], max_tasks: int) -> None:
        self.leases = leases
        self.max_tasks = max_tasks

    @property
    def tasks(self) -> list[tuple[Task, Lease]]:
        """The tasks, each with its lease."""
        return [(lease.task, lease) for lease in self.leases if lease.task is not None]

    @property
    def payload_size(self) -> int:
        """The total size of the payloads in bytes."""
        size = 0
        for lease in self.leases:
            if lease.task is not None:
                size += lease.task.payload_size
        return size


def why_no_claim(command: ClaimTask) -> Refusal | None:
    """Validates a claim before it enters the log. Returns a refusal or None.

    By sending `lowest_unanswered`, a worker confirms the replies to all claims with lower numbers.
    The cluster ignores those claims from then on. A value above the claim's own number would
    therefore discard claims that have not been served yet.
    """
    if command.lowest_unanswered <= command.claim_number:
        return None
    text = f"lowest_unanswered: must not exceed the claim's own number, {command.claim_number}"
    return refuse(ErrorCode.INVALID_REQUEST, text)


def claim_task(state: State, command: ClaimTask) -> Granted | Refusal:
    """Leases ready tasks to a worker. A resent claim returns its tasks that are still leased."""
    count_max: int = min(command.max_tasks, state.settings.max_batch_claim)
    count_max = min(count_max, CLAIM_COUNT_MAX)
    claim = begin_claim(
        state, command.worker_id, command.claim_number, command.lowest_unanswered, count_max
    )
    if not isinstance(claim, Claim):
        return claim
    _take(state, claim, command, min(count_max, LEASES_PER_WORKER_MAX - claim.worker.leased))
    return end_claim(state, claim, count_max)


def begin_claim(
    state: State, worker_id: bytes, number: int, lowest_unanswered: int, count_max: int
) -> Claim | Granted | Refusal:
    """Returns a new, empty `Claim`, or the final result if the claim must not take new tasks."""
    worker = state.workers.contact(state, worker_id)
    if isinstance(worker, Refusal):
        return worker
    state.workers.forget_claims(state, worker, lowest_unanswered)
    state.workers.changed(worker)
    # The worker has already confirmed the replies to all claims below `claim_floor`.
    if worker.leaving or number < worker.claim_floor:
        return Granted([], count_max)
    remembered = worker.claims.get(number)
    if remembered is not None:
        for lease in remembered.leases.values():
            state.leases.task_of(lease)  # loads `lease.task`, which `Granted` needs
        return Granted(list(remembered.leases.values()), count_max)
    if worker.stopping:
        return STOPPING
    if len(worker.claims) >= CLAIMS_REMEMBERED_MAX:
        text = f"{CLAIMS_REMEMBERED_MAX} claims of this worker are unanswered"
        return refuse(ErrorCode.TOO_MANY_CLAIMS, text, _RETRY_AFTER_MS)
    if worker.leased >= LEASES_PER_WORKER_MAX:
        text = f"this worker holds {LEASES_PER_WORKER_MAX} tasks, which is the maximum"
        return refuse(ErrorCode.TOO_MANY_CLAIMS, text, _RETRY_AFTER_MS)
    return Claim(worker, number, state.wall, state.elapsed)


def end_claim(state: State, claim: Claim, count_max: int) -> Granted:
    """Stores a claim after its last task was added, and returns its result."""
    if claim.leases:
        state.leases.add(claim)
    return Granted(list(claim.leases.values()), count_max)


def lease_ms_in(state: State, queue: Queue, asked_ms: int | None) -> int:
    """Returns the lease duration: the worker's choice, else the queue's, else the default."""
    return asked_ms or queue.lease_ms or state.settings.lease_ms or LEASE_MS_DEFAULT


def _take(state: State, claim: Claim, command: ClaimTask, count_max: int) -> None:
    """Adds up to `count_max` tasks to a claim, as long as the reply fits in one frame."""
    free_size = FRAME_SIZE_MAX - FRAME_MARGIN
    # All commands of a log entry share `spare_work`. Allow at least 1, to guarantee progress.
    work_budget = max(state.spare_work, 1)
    expiries_left = min(_EXPIRED_MAX, work_budget)
    set_asides_left = min(_SET_ASIDE_MAX, max(work_budget // _SET_ASIDE_WORK, 1))
    # `watches_all` is true while flow control is in use.
    if state.watches_all:
        state.spare_work -= state.flow.open_due(state, min(_OPENED_MAX, work_budget))
    for name in command.queues:
        queue = state.queues.find(name)
        if queue is None or queue.paused:
            continue
        lease_ms = lease_ms_in(state, queue, command.lease_ms)
        # The window caches the queue's first ready tasks. `upcoming` lists them for prefetching.
        upcoming = queue.window.upcoming
        has_lines = state.watches_all and state.flow.concerns(state, name)
        if claim.leases:
            # In a plain claim, all leases have the same duration and no timeout. This queue's lease
            # duration may differ from that of the earlier queues.
            claim.plain = False
        while len(claim.leases) < count_max and expiries_left and set_asides_left:
            task = _next(state, queue, upcoming, count_max - len(claim.leases))
            if has_lines:
                # `flow.wants` is true if flow control blocks the task, which must then move to a
                # line. Check the queue's first task, and then the task whose turn it is.
                is_blocked = task is not None and state.flow.wants(state, task)
                if not is_blocked:
                    first_in_queue = task
                    task = _in_turn(state, queue, first_in_queue)
                    is_from_line = task is not first_in_queue
                    is_blocked = is_from_line and task is not None and state.flow.wants(state, task)
                if is_blocked and task is not None:
                    _set_aside(state, task)
                    set_asides_left -= 1
                    state.spare_work -= _SET_ASIDE_WORK
                    continue
            if task is None:
                break
            # A deadline of 0 means that the task has no TTL.
            if 0 < task.ttl_deadline <= state.elapsed:
                expire(state, task)
                expiries_left -= 1
                state.spare_work -= 1
                continue
            # `head_size` includes enough overhead for the other fields of the task in the reply.
            free_size -= task.payload_size + task.head_size
            if free_size < 0 and claim.leases:
                # The task does not fit, so leave it for the next claim. `_next` has popped it from
                # the window, unless it came from a line.
                if not task.line:
                    queue.window.push(task.place, task.id)
                return
            grant(state, claim, task, lease_ms)
            free_size = _room_after(state, task, free_size)
        if not (expiries_left and set_asides_left):
            # One of these two budgets ran out, so the queue may still have tasks to claim. Tell
            # waiting claims to check it again.
            state.readied.add(name)


def _room_after(state: State, task: Task, free_size: int) -> int:
    """Returns how many bytes a claim may still take. A large task ends the claim."""
    if task.payload_size > SMALL_SIZE_MAX and state.runs(levels.LARGE_TASK_ENDS_CLAIM):
        return 0
    return free_size


def _next(state: State, queue: Queue, upcoming: Upcoming, count: int) -> Task | None:
    """Pops a queue's first ready task that is not in a line, skipping stale cache entries.

    `count` is the number of tasks that the claim still needs, and limits prefetching.
    """
    while True:
        found = queue.window.pop(queue.by_state.ready)
        if found is None:
            return None
        place, task_id = found
        task = state.tasks.load_next(task_id, upcoming, count)
        if task is not None and task.state == READY and task.place == place and not task.line:
            queue.took(place)
            return task


def _set_aside(state: State, task: Task) -> None:
    """Moves a ready task that flow control now blocks into a line that claims skip."""
    leave_ready(state, task)
    state.flow.enter(state, task)
    state.tasks.save(task)


def _in_turn(state: State, queue: Queue, first_in_queue: Task | None) -> Task | None:
    """Returns the task whose turn it is, which is `first_in_queue` or a task from a line.

    If a line's task is chosen, `first_in_queue` is put back.
    """
    task_id: bytes = state.flow.next_in_turn(state, queue.name, first_in_queue)
    if not task_id:
        return first_in_queue
    if first_in_queue is not None:
        queue.window.push(first_in_queue.place, first_in_queue.id)
    task = state.tasks.load(task_id)
    assert task is not None, "a line without its task"
    return task


def grant(state: State, claim: Claim, task: Task, lease_ms: int) -> None:
    """Adds a ready task to a claim, under a new lease."""
    stop_ttl(state, task)
    if task.line:
        state.flow.take(state, task)
    else:
        leave_ready(state, task)
    move(state, task, LEASED)
    state.token += 1
    state.counters.claimed += 1
    deadline = state.elapsed + lease_ms
    run_deadline = 0
    if task.timeout_ms:
        run_deadline = state.elapsed + task.timeout_ms
        deadline = min(deadline, run_deadline)
        # A claim is plain only if none of its leases has a timeout.
        claim.plain = False
    state.leases.begin(Lease(claim, state.token, task.id, lease_ms, deadline, run_deadline), task)
    if state.watch(task):
        state.flow.started(state, task)
    if task.has_output:
        state.output.started(state, task)


def with_payloads(state: State, granted: Granted) -> Claimed:
    """Reads the payloads of the granted tasks, and builds the reply to the claim.

    If more log entries have been applied since the claim, `granted` must contain only leases that
    are still valid.
    """
    tasks = []
    for lease in granted.leases:
        task = state.leases.task_of(lease)
        if task.state != LEASED or task.token != lease.token:
            continue  # a later command of the same log entry has revoked the lease
        payload = state.tasks.payload_of(task)
        headers = task.headers if task.terms is None else _with_terms(task.headers, task.terms)
        # Old workers cannot run resumed workflows or encrypted tasks correctly. A suffix makes the
        # name unknown to those workers, so that they hand the task back without running it.
        name = task.name
        if task.steps & (HAS_KEPT_KEYS | HAS_NOTED_VALUES):
            name += NOTED_VALUES_SUFFIX if task.steps & HAS_NOTED_VALUES else KEPT_KEYS_SUFFIX
        elif task.steps & BEGUN:
            name += NEW_STEPS_SUFFIX if task.steps & NEEDS_NEW_WORKER else STEPS_SUFFIX
        elif "content-type" in headers and is_encrypted(headers):
            suffixed_name = name + NAME_SUFFIX
            if len(suffixed_name.encode()) <= TASK_NAME_SIZE_MAX:
                name = suffixed_name
        retries_left = max(task.max_retries - task.retries, 0)
        has_unique_key = task.terms is not None and task.terms.unique != ""
        lost_runs = task.expiries
        if task.retries and task.timeout_ms:
            lost_runs += _unreported_timeouts(state, task)
        fields = (
            task.id,
            lease.token,
            task.queue,
            name,
            payload,
            headers,
            task.priority,
            task.attempt,
            lease.lease_ms,
            task.timeout_ms or None,
            task.submitted_wall,
            retries_left,
            has_unique_key,
            lost_runs,
            task.keep_result,
            task.terms is not None and task.terms.at_most_once,
        )
        tasks.append(_NEW(_CLAIMED_TASK, fields))  # twice as fast as `ClaimedTask(*fields)`
    return tuple.__new__(Claimed, (tasks, granted.max_tasks))


def _unreported_timeouts(state: State, task: Task) -> int:
    """Counts the runs that the cluster has timed out since a worker last reported a failure.

    A worker stops a run shortly before its timeout, and reports it as failed. If the cluster has to
    end the run, the worker has crashed, or could not stop the run.
    """
    count = 0
    # A redrive resets both counters, so the attempts before it are left out.
    first_number = task.attempt - task.retries - task.expiries
    for number in range(task.attempt - 1, first_number - 1, -1):
        record = state.view.get(keys.attempt_key(task.id, number))
        if record is None:
            break  # the history keeps only the latest attempts
        *_, outcome, _error = unpack(record)
        if outcome == "failed":
            break
        if outcome == "timeout":
            count += 1
    return count


def _with_terms(headers: dict[str, str], terms: Terms) -> dict[str, str]:
    """Returns a copy of the headers, extended with the task's named limits and lane (tenant)."""
    extended = dict(headers)
    for name, value in ((LIMITS_HEADER, terms.limits), (LANE_HEADER, terms.lane)):
        if value and len(extended) < HEADER_COUNT_MAX:
            extended[name] = value[:HEADER_SIZE_MAX]
    return extended


def skip_tokens(state: State, command: SkipTokens) -> Done:
    """Advances the token counter past any tokens that lost log entries may have issued."""
    state.token += command.skipped
    return Done()
