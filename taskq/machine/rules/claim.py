"""Claiming: the next ready tasks of the queues, under a lease and a new token each."""

from __future__ import annotations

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
from taskq.machine.rules.ending import expire
from taskq.machine.store.leases import Claim, Lease
from taskq.machine.store.task import BEGUN, LEASED, NEEDS_NEW_WORKER, READY, Task
from taskq.machine.store.tasks import Upcoming
from taskq.messages.sealed import NAME_SUFFIX, is_encrypted
from taskq.messages.steps import NEW_STEPS_SUFFIX, STEPS_SUFFIX
from taskq.messages.terms import Terms
from taskq.results import Claimed, ClaimedTask, Done

# Tasks whose TTL ran out that one claim may meet and expire: bounds the work of one entry.
_EXPIRED_MAX: Final = 100
# The same for blocked tasks that it moves out of the way, and for limits whose time has come.
_SET_ASIDE_MAX: Final = 1_000
_OPENED_MAX = 100
# Moving a task into a line takes about this many times as long as other work on a task.
_SET_ASIDE_WORK: Final = 8
# Compiled code would look both up for each task.
_NEW: Final[Any] = tuple.__new__
_CLAIMED_TASK: Final[Any] = ClaimedTask


class Granted:
    """What a claim returned, before the payloads are read: only the node that answers the worker
    needs them (`with_payloads`). Each lease has its task."""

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
        """The bytes of all payloads."""
        size = 0
        for lease in self.leases:
            if lease.task is not None:
                size += lease.task.payload_size
        return size


def why_no_claim(command: ClaimTask) -> Refusal | None:
    """Why a claim makes no sense and must not get into the log, or None: it says that its own
    answer has come, which would forget claims that are yet to be made."""
    if command.lowest_unanswered <= command.claim_number:
        return None
    text = f"lowest_unanswered: must not exceed the claim's own number, {command.claim_number}"
    return refuse(ErrorCode.INVALID_REQUEST, text)


def claim_task(state: State, command: ClaimTask) -> Granted | Refusal:
    """Gives out ready tasks; a repeated claim returns those of its tasks that are still valid."""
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
    """Returns a new claim without tasks, or the answer to one that is repeated or refused."""
    worker = state.workers.contact(state, worker_id)
    if isinstance(worker, Refusal):
        return worker
    state.workers.forget_claims(state, worker, lowest_unanswered)
    state.workers.changed(worker)
    if worker.leaving or number < worker.claim_floor:
        return Granted([], count_max)
    remembered = worker.claims.get(number)
    if remembered is not None:
        for lease in remembered.leases.values():
            state.leases.task_of(lease)
        return Granted(list(remembered.leases.values()), count_max)
    if worker.stopping:
        return STOPPING
    if len(worker.claims) >= CLAIMS_REMEMBERED_MAX:
        text = f"{CLAIMS_REMEMBERED_MAX} claims of this worker are unanswered"
        return refuse(ErrorCode.TOO_MANY_CLAIMS, text, 1_000)
    if worker.leased >= LEASES_PER_WORKER_MAX:
        text = f"this worker holds {LEASES_PER_WORKER_MAX} tasks, which is the maximum"
        return refuse(ErrorCode.TOO_MANY_CLAIMS, text, 1_000)
    return Claim(worker, number, state.wall, state.elapsed)


def end_claim(state: State, claim: Claim, count_max: int) -> Granted:
    """Stores a claim that has got all its tasks, and returns its answer."""
    if claim.leases:
        state.leases.add(claim)
    return Granted(list(claim.leases.values()), count_max)


def lease_ms_in(state: State, queue: Queue, asked_ms: int | None) -> int:
    """The length of a lease on a task of the queue."""
    return asked_ms or queue.lease_ms or state.settings.lease_ms or LEASE_MS_DEFAULT


def _take(state: State, claim: Claim, command: ClaimTask, count_max: int) -> None:
    room = FRAME_SIZE_MAX - FRAME_MARGIN
    spare = max(state.spare_work, 1)
    expired_max = min(_EXPIRED_MAX, spare)
    aside_max = min(_SET_ASIDE_MAX, max(spare // _SET_ASIDE_WORK, 1))
    if state.watches_all:
        state.spare_work -= state.flow.open_due(state, min(_OPENED_MAX, spare))
    for name in command.queues:
        queue = state.queues.find(name)
        if queue is None or queue.paused:
            continue
        lease_ms = lease_ms_in(state, queue, command.lease_ms)
        upcoming = queue.window.upcoming
        has_lines = state.watches_all and state.flow.concerns(state, name)
        if claim.leases:
            claim.plain = False  # those of this queue may be longer or shorter
        while len(claim.leases) < count_max and expired_max and aside_max:
            task = _next(state, queue, upcoming, count_max - len(claim.leases))
            if has_lines:
                plain = task
                steps_aside = task is not None and state.flow.wants(state, task)
                if not steps_aside and (task := _in_turn(state, queue, plain)) is not plain:
                    steps_aside = task is not None and state.flow.wants(state, task)
                if steps_aside and task is not None:
                    _set_aside(state, task)
                    aside_max -= 1
                    state.spare_work -= _SET_ASIDE_WORK
                    continue
            if task is None:
                break
            if 0 < task.ttl_deadline <= state.elapsed:
                expire(state, task)
                expired_max -= 1
                state.spare_work -= 1
                continue
            # `head_size` holds more than ids, times and the lengths of 32 headers need in a frame.
            room -= task.payload_size + task.head_size
            if room < 0 and claim.leases:
                if not task.line:
                    queue.window.push(task.place, task.id)
                return
            grant(state, claim, task, lease_ms)
            room = _room_after(state, task, room)
        if not (expired_max and aside_max):
            state.readied.add(name)  # there may be more behind: whoever waits should look again


def _room_after(state: State, task: Task, room: int) -> int:
    """Returns how many bytes a claim may still take after this task."""
    if task.payload_size > SMALL_SIZE_MAX and state.runs(levels.LARGE_TASK_ENDS_CLAIM):
        return 0
    return room


def _next(state: State, queue: Queue, upcoming: Upcoming, count: int) -> Task | None:
    """The first ready task of a queue outside of lines; places that were left are dropped.
    `count`: how many tasks the claim still wants."""
    while (found := queue.window.pop(queue.by_state.ready)) is not None:
        place, task_id = found
        task = state.tasks.load_next(task_id, upcoming, count)
        if task is not None and task.state == READY and task.place == place and not task.line:
            queue.took(place)
            return task
    return None


def _set_aside(state: State, task: Task) -> None:
    """A task that was ready before it was blocked or held goes into a line that claims pass."""
    leave_ready(state, task)
    state.flow.enter(state, task)
    state.tasks.save(task)


def _in_turn(state: State, queue: Queue, plain: Task | None) -> Task | None:
    """The next task of a queue with lines. If that is not `plain`, `plain` is put back."""
    task_id: bytes = state.flow.next_in_turn(state, queue.name, plain)
    if not task_id:
        return plain
    if plain is not None:
        queue.window.push(plain.place, plain.id)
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
    deadline, run_deadline = state.elapsed + lease_ms, 0
    if task.timeout_ms:
        run_deadline = state.elapsed + task.timeout_ms
        deadline = min(deadline, run_deadline)
        claim.plain = False
    state.leases.begin(Lease(claim, state.token, task.id, lease_ms, deadline, run_deadline), task)
    if state.watch(task):
        state.flow.started(state, task)
    if task.has_output:
        state.output.started(state, task)


def with_payloads(state: State, granted: Granted) -> Claimed:
    """The reply to a claim. After further entries, `granted` must have only valid leases."""
    tasks = []
    for lease in granted.leases:
        task = state.leases.task_of(lease)
        if task.state != LEASED or task.token != lease.token:
            continue  # taken away within the same entry
        payload = state.tasks.payload_of(task)
        headers = task.headers if task.terms is None else _with_terms(task.headers, task.terms)
        name = task.name
        if task.steps & BEGUN:
            name += NEW_STEPS_SUFFIX if task.steps & NEEDS_NEW_WORKER else STEPS_SUFFIX
        elif "content-type" in headers and is_encrypted(headers):
            name += NAME_SUFFIX if len((name + NAME_SUFFIX).encode()) <= TASK_NAME_SIZE_MAX else ""
        # fmt: off
        fields = (
            task.id, lease.token, task.queue, name, payload, headers, task.priority,
            task.attempt, lease.lease_ms, task.timeout_ms or None, task.submitted_wall,
            max(task.max_retries - task.retries, 0),
            task.terms is not None and task.terms.unique != "",
        )
        # fmt: on
        tasks.append(_NEW(_CLAIMED_TASK, fields))  # the call takes twice as long
    return tuple.__new__(Claimed, (tasks, granted.max_tasks))


def _with_terms(headers: dict[str, str], terms: Terms) -> dict[str, str]:
    told = dict(headers)
    for name, value in ((LIMITS_HEADER, terms.limits), (LANE_HEADER, terms.lane)):
        if value and len(told) < HEADER_COUNT_MAX:
            told[name] = value[:HEADER_SIZE_MAX]
    return told


def skip_tokens(state: State, command: SkipTokens) -> Done:
    """The next claim's token is higher than any that was given by entries which are lost."""
    state.token += command.skipped
    return Done()
