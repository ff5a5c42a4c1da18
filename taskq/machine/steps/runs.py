"""What a run does with its task's steps: it stores them, and it waits."""

from __future__ import annotations

from typing import Any, Final

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.flow.lines.slots import keepers_from
from taskq.machine.flow.room import Bound, passed_bound, why_passed
from taskq.machine.flow.rules import follow_name
from taskq.machine.live.moves import stop_ttl
from taskq.machine.live.state import State
from taskq.machine.live.value_limit import value_size_max
from taskq.machine.records.record import pack, unpack
from taskq.machine.rules.ending import (
    cancel_now,
    cut,
    leave_waiting,
    record_attempt,
    return_to_place,
)
from taskq.machine.rules.outcome import end_lease, record_failure, repeated, reply_for, stale
from taskq.machine.steps import backlog, deadlocks, undo_log
from taskq.machine.steps.answers import answered
from taskq.machine.steps.children import add_child, note_replaced, redrive_child
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import (
    CANCEL,
    CHILD,
    OK,
    SIGNAL,
    SPARING,
    STEP_SIZE,
    TIMER,
    StepsHead,
    StoredStep,
    encode_step,
    name_key,
    size_of,
    step_key,
    timer_rest,
)
from taskq.machine.steps.room import wait_for_room
from taskq.machine.steps.signals import CLOSE, close, mark_read
from taskq.machine.steps.waking import back_off, is_reached, open_timer, store_cancel, suspend
from taskq.machine.store.counters import workflow_key
from taskq.machine.store.leases import Lease
from taskq.machine.store.task import (
    BEGUN,
    BY_ELAPSED,
    BY_WALL,
    DID_WAIT,
    LEASED,
    NEEDS_NEW_WORKER,
    NO_TTL,
    OPEN,
    READY,
    REPEATS_NAMES,
    Task,
)
from taskq.messages import steps
from taskq.messages.flow import NewTask
from taskq.messages.steps import (
    Child,
    PutSteps,
    StepKind,
    StepOutcome,
    StepResult,
    StepsStored,
    Timer,
    Wait,
    is_turn_note,
    without_children,
)
from taskq.messages.undos import RUNNING_STATES, UNDO_STATES
from taskq.results import OutcomeReply
from taskq.text.wait_notes import awaited_signals

_MACHINE_KINDS: Final = frozenset({CHILD, TIMER, SIGNAL, CANCEL})
_ANSWER: Final[str] = StepKind.ANSWER.value
_WORKFLOW: Final[str] = StepKind.WORKFLOW.value
_DIGESTS: Final[str] = StepKind.DIGESTS.value
# Names of workflows that are stored. Further ones are not held back at the cluster's limits.
NAME_COUNT_MAX: Final = 10_000
_RESERVE_PERCENT: Final = 10
_ROLLBACK_RESERVE_PERCENT: Final = 125


class _Wanted:
    """The steps of a command. Those whose names the task has already are left out."""

    def __init__(self, state: State, task: Task, command: PutSteps | Wait) -> None:
        self._memory = memory = state.memory(Workflows)
        self.head = memory.read_head(task.id) if task.steps else None
        # Name -> the number of its result, 0 if it is open. New results get theirs later.
        self.numbers: dict[str, int] = {}
        # Dropped steps whose names are used again.
        self.replaced: list[tuple[int, StoredStep]] = []
        lists: Any = command  # its records are lists, as they came
        results = lists.results
        # By name, the digests of the arguments of results and children.
        self.digests: dict[str, int] = {}
        if results and _has_kind(results[-1], _DIGESTS) and state.runs(levels.REPEATED_NAMES):
            packed = StepResult(*results[-1]).value or b""
            results = results[:-1]
            self._read_digests(packed, [*results, *lists.children])
        self.results = [StepResult(*fields) for fields in results if self._is_new(fields[0])]
        self.children = [
            Child(name, NewTask(*new), *more)
            for name, new, *more in lists.children
            if self._is_new(name)
        ]
        self.timers = [Timer(*one) for one in lists.timers if self._is_new(one[0])]
        # How many of the results don't count towards the limit of a task.
        self.free_count = 0
        if state.runs(levels.FREE_TURN_NOTES):
            self.free_count = sum([is_turn_note(one.kind, one.name) for one in self.results])

    def _read_digests(self, packed: bytes, records: list[Any]) -> None:
        for index, record in enumerate(records):
            start = index * steps.DIGEST_SIZE
            digest = packed[start : start + steps.DIGEST_SIZE]
            self.digests[record[0]] = int.from_bytes(digest, "big")

    def _is_new(self, name: str) -> bool:
        if name in self.numbers:
            return False
        self.numbers[name] = 0
        head = self.head
        found = None if head is None else self._memory.find(head.id, name_key(head.id, name))
        if head is None or found is None:
            return True
        if head.is_dropped(found[1]):
            self.replaced.append(found)
            return True
        self.numbers[name] = found[0] if found[1].outcome else 0
        return False


def put_steps(state: State, command: PutSteps) -> StepsStored | Refusal:
    """Refused: NOT_FOUND, STALE_TOKEN, INVALID_REQUEST, RESULT_TOO_LARGE, QUEUE_FULL."""
    lease = state.leases.valid(command.task_id, command.token)
    if lease is None:
        return stale(state, command.task_id)
    task = state.leases.task_of(lease)
    wanted = _Wanted(state, task, command)
    refusal = _why_refused(state, task, wanted, count_in(command))
    if refusal is None and (bound := _lacks_room(state, task, wanted)) is not None:
        refusal = why_passed(state, bound)
    if refusal is not None:
        return refusal
    is_news = count_in(command) == len(wanted.results) == 1 and wanted.results[0].kind == _WORKFLOW
    if is_news and state.runs(levels.WORKFLOW_ANNOUNCED):
        _learn_name(state, task)
        return StepsStored(0, 0, 0, 0, 0, retries_left(task), [0])
    bits_before = task.steps
    head = _store(state, task, wanted)
    has_progress = any(_is_progress(state, result) for result in wanted.results)
    if (has_progress and _reset_failures(task)) or task.steps != bits_before:
        state.tasks.save_progress(task)
    if wanted.results and state.runs(levels.RESULTS_END_WAITED):
        head.waited_wall = 0  # the steps now tell how far the task has come
    for name in command.drops:
        _mark(state, head, name, command.token)
    numbers = [wanted.numbers.get(fields[0], 0) for fields in command.results]
    left = retries_left(task)
    return StepsStored(
        head.ended, head.told, head.last, head.generation, head.cancel, left, numbers
    )


def _is_progress(state: State, result: StepResult) -> bool:
    """Whether a new result gives its task the retries back."""
    if result.kind == StepKind.NOTE:
        return state.lacks(levels.NOTES_ARE_NO_PROGRESS)
    return result.kind not in UNDO_STATES or state.lacks(levels.DECLARED_UNDOS)


def wait(state: State, command: Wait) -> OutcomeReply | Refusal:
    """Refused: as `put_steps`. From feature level 4 on, it waits for room instead."""
    lease = state.leases.valid(command.task_id, command.token)
    if lease is None:
        return repeated(state, command.task_id, command.token, DID_WAIT)
    task = state.leases.task_of(lease)
    command, backoffs = _take_out(state, command, StepKind.BACKOFF.value, levels.STEP_BACKOFF)
    command, passed = _take_out(state, command, StepKind.PASSED.value, levels.PASSED_STEPS)
    command, awaited = _take_out(state, command, StepKind.AWAITED.value, levels.WORKFLOW_DEADLOCKS)
    wanted = _Wanted(state, task, command)
    refusal = _why_refused(state, task, wanted, count_in(command))
    if refusal is None and (bound := _lacks_room(state, task, wanted)) is not None:
        refusal = why_passed(state, bound)
        if state.runs(levels.PARENTS_WAIT_FOR_ROOM) and not command.cancelled:
            wait_for_room(state, task, bound, [child.task for child in wanted.children])
            wanted.children, wanted.timers, refusal = [], [], None  # the next run makes them again
            command = without_children(command, 0)
            awaited = []
    if refusal is not None:
        return refusal
    head = _store(state, task, wanted)
    end_run(state, task, lease)
    head.wanted_ended, head.wanted_told = command.ended, command.told
    head.waited_wall = 0
    for one in passed:
        number = int.from_bytes((one.value or b"")[:8], "big")
        head.passed = max(head.passed, min(number, head.last + 1))
    for error in [one.error for one in backoffs if one.error]:
        task.attempt += 1
        record_failure(state, task, "failed", error)
        state.counters.retried += not command.cancelled
    if command.cancelled:
        task.attempt += 1  # this run has ended the task
        record_attempt(state, task, "cancelled", "")
        cancel_now(state, task, "cancelled")
        head.sweep = min(head.sweep, SPARING)
    elif is_reached(head):
        head.wanted_told = 0
        return_to_place(state, task)
    else:
        memory = state.memory(Workflows)
        head.note, head.waited_wall, head.waited_attempt = command.note, state.wall, task.attempt
        head.until = memory.position_at(name_key(task.id, command.until)) if command.until else 0
        if head.backlog:
            backlog.request_names(state, head, awaited_signals(command.note))
        if awaited:
            deadlocks.note_wait(state, task, head, awaited[0].value or b"")
        if backoffs and (timer := open_timer(state, head)) is not None:
            back_off(state, task, timer, command.pause_ms)
        else:
            state.step_counts.suspensions += 1
            suspend(state, task, command.pause_ms)
    task.outcome_state = task.state
    state.tasks.save(task)
    return reply_for(state, task)


def _take_out(state: State, command: Wait, kind: str, level: int) -> tuple[Wait, list[StepResult]]:
    """The wait without its results of a kind that is no step from this level on, and those."""
    results: Any = command.results  # lists, as they came
    found = [StepResult(*one) for one in results if _has_kind(one, kind)]
    if not found or state.lacks(level):
        return command, []
    return command._replace(results=[one for one in results if not _has_kind(one, kind)]), found


def _has_kind(result: Any, kind: str) -> bool:
    return len(result) > 1 and result[1] == kind


def count_in(command: PutSteps | Wait) -> int:
    """How many steps a command names."""
    drops = len(command.drops) if isinstance(command, PutSteps) else 0
    return len(command.results) + len(command.children) + len(command.timers) + drops


def retries_left(task: Task) -> int:
    """How often a task would be retried if its run failed now."""
    return max(task.max_retries - task.retries, 0)


def end_run(state: State, task: Task, lease: Lease) -> None:
    """Ends a run that is no attempt. The caller moves the task, and saves it."""
    end_lease(state, task, lease, DID_WAIT)
    task.attempt -= 1
    _reset_failures(task)


def _reset_failures(task: Task) -> bool:
    """A task has made progress. Returns whether anything was counted against it."""
    had_any = task.retries + task.expiries + task.unknown_releases > 0
    task.retries = task.expiries = task.unknown_releases = 0
    return had_any


def why_no_workflow(task: Task) -> Refusal | None:
    """Why a task can have no steps, or None."""
    if len(task.name) <= steps.WORKFLOW_NAME_SIZE_MAX:
        return None
    text = (
        f"the name of a task with steps may have at most {steps.WORKFLOW_NAME_SIZE_MAX} characters"
    )
    return refuse(ErrorCode.INVALID_REQUEST, text)


def _why_refused(state: State, task: Task, wanted: _Wanted, count: int) -> Refusal | None:
    refusal = why_no_workflow(task) or _why_invalid(wanted, count)
    refusal = refusal or _why_value_too_large(state, wanted)
    if refusal is not None:
        return refusal
    refusal = _why_too_large(wanted, 0)
    if refusal is not None and state.runs(levels.STEP_RESERVE):
        return _why_too_large(wanted, _reserve_percent(state, task, wanted))
    return refusal


def _reserve_percent(state: State, task: Task, wanted: _Wanted) -> int:
    """By how much a task may exceed the limits of its steps. A rollback gets enough to run every
    undo, even if the workflow's own code has used up the smaller reserve."""
    kinds = [undo_log.undo_state(state, task), *[result.kind for result in wanted.results]]
    if not RUNNING_STATES.isdisjoint(kinds):
        return _ROLLBACK_RESERVE_PERCENT
    is_stored = state.view.get(name_key(task.id, steps.RESERVE_NOTE)) is not None
    return _RESERVE_PERCENT if is_stored or steps.RESERVE_NOTE in wanted.numbers else 0


def _lacks_room(state: State, task: Task, wanted: _Wanted) -> Bound | None:
    """Children that are made before a cancel is noticed need no room: they are cancelled, unless
    they are shielded."""
    head, children = wanted.head, [child.task for child in wanted.children]
    is_cancelled = task.cancel_requested or (head and head.cancel and not head.cancel_point)
    if is_cancelled and state.runs(levels.PARENTS_WAIT_FOR_ROOM):
        children = [one for one in children if steps.SHIELDED_HEADER in one.headers]
    bound = passed_bound(state, children) if children else None
    # The tasks that take the room may all be waiting for the slot of this task or of an ancestor.
    return None if bound is None or keepers_from(state, task.id) else bound


def _why_invalid(wanted: _Wanted, count: int) -> Refusal | None:
    text = ""
    if count > steps.COMMAND_COUNT_MAX:
        text = f"a command may name at most {steps.COMMAND_COUNT_MAX} steps, not {count}"
    elif any(one.kind in _MACHINE_KINDS for one in wanted.results):
        text = "results: the kinds child, timer, signal and cancel are reserved"
    elif any(one.task.id is None for one in wanted.children):
        text = "children: ids must be set by the proposing node"
    elif any(one.delay_ms and one.at_wall_ms is not None for one in wanted.timers):
        text = "timers: delay_ms and at_wall_ms cannot be combined"
    return refuse(ErrorCode.INVALID_REQUEST, text) if text else None


def _why_value_too_large(state: State, wanted: _Wanted) -> Refusal | None:
    for result in wanted.results:
        size = len(result.value or b"")
        if size <= steps.VALUE_SIZE_MAX:
            continue
        size_max = value_size_max(state)
        is_wrapped = result.kind == StepKind.NOTE or result.kind in UNDO_STATES
        if is_wrapped and state.runs(levels.ONE_SIZE_LIMIT):
            size_max += steps.WRAPPING_SIZE_MAX
        if size > size_max:
            text = f'step "{result.name}": {size} bytes; a value may have at most {size_max}'
            return refuse(ErrorCode.RESULT_TOO_LARGE, text)
    return None


def _why_too_large(wanted: _Wanted, reserve_percent: int) -> Refusal | None:
    names = [one.name for one in wanted.results] + [one.name for one in wanted.children]
    names += [one.name for one in wanted.timers]
    if not names:
        return None
    texts = names + [one.task.name for one in wanted.children]
    count, size = len(names) - wanted.free_count, STEP_SIZE * len(names)
    for one in wanted.results:
        size += len(one.value or b"")
        texts += (one.error_type, cut(one.error, steps.ERROR_SIZE_MAX))
    size += len("".join(texts).encode())
    if wanted.head is not None:
        count += wanted.head.step_count - len(wanted.replaced)
        size += wanted.head.size - sum([size_of(step) for _, step in wanted.replaced])
    if count * 100 > steps.STEP_COUNT_MAX * (100 + reserve_percent):
        text = f"a task may have at most {steps.STEP_COUNT_MAX} steps, children and signals"
    elif size * 100 > steps.STEPS_SIZE_MAX * (100 + reserve_percent):
        text = f"the steps of a task may have at most {steps.STEPS_SIZE_MAX} bytes in all"
    else:
        return None
    text = f'step "{names[0]}": {text}. Restart the workflow, or split it into children'
    return refuse(ErrorCode.RESULT_TOO_LARGE, text)


def begin(state: State, task: Task) -> StepsHead:
    """The head of a running task that is a workflow from now on. The caller saves the task."""
    memory = state.memory(Workflows)
    head = memory.head_of(state, task)
    if task.steps & BEGUN:
        return head
    task.steps |= BEGUN
    if state.runs(levels.REPEATED_NAMES):
        task.steps |= REPEATS_NAMES
    memory.set_phase(state, head, OPEN)
    task.ttl_left = NO_TTL
    _learn_name(state, task)
    if task.cancel_requested:
        task.cancel_requested = False
        state.tasks.save(task)
        store_cancel(state, task)
    return head


def _learn_name(state: State, task: Task) -> None:
    memory = state.memory(Workflows)
    key, counts = workflow_key(task.queue, task.name), state.step_counts
    if key not in memory.names and counts.names < NAME_COUNT_MAX:
        memory.names.add(key)
        if state.view.get(key) is None:
            state.view.create(key, pack())
            counts.names += 1
            counts.is_changed = True


def count_for_name(state: State, task: Task, head: StepsHead, size: int) -> None:
    """A workflow takes so many bytes of its name's share from now on; see `Flow.holds`."""
    if size == head.counted or state.lacks(levels.HELD_WORKFLOWS):
        return
    key = workflow_key(task.queue, task.name)
    if (record := state.view.get(key)) is not None:
        state.view.put(key, pack(sum(unpack(record)) + size - head.counted))
        head.counted = size
        if (flow := state.memory(Flow)).name_share:
            follow_name(flow, task.name, task.queue)


def begin_for_cancel(state: State, task: Task) -> None:
    """A task counts as a workflow from now on, so that its cancel is a step and it runs again."""
    if task.state != LEASED:
        state.memory(Workflows).head_of(state, task)
        stop_ttl(state, task)
        if task.state == READY:  # the cancel wakes it, and so counts it as it does any workflow
            leave_waiting(state, task)
            suspend(state, task)
        state.step_counts.begun += 1
        state.step_counts.begun_size += task.size
    begin(state, task)


def _store(state: State, task: Task, wanted: _Wanted) -> StepsHead:
    memory, head = state.memory(Workflows), begin(state, task)
    if head.awaited:
        deadlocks.forget_wait(state, head)
    for position, step in wanted.replaced:
        memory.remove(state, head, position, step)
    closes: list[StepResult] = []
    for result in wanted.results:
        if result.kind == CLOSE and state.runs(levels.MAILBOX):
            closes.append(result)
            continue
        digest = wanted.digests.get(result.name, 0)
        wanted.numbers[result.name] = _add_result(state, task, head, result, digest)
        if task.has_output:
            state.output.step_ended(state, task, result.name)
    head.turn_note_count += wanted.free_count
    dropped = {step.name: step for _, step in wanted.replaced}
    for child in wanted.children:
        if child.name in dropped and redrive_child(state, head, child, dropped[child.name]):
            del dropped[child.name]
        else:
            add_child(state, task, head, child, wanted.digests.get(child.name, 0))
    for step in dropped.values():
        note_replaced(state, head, step)
    for timer in wanted.timers:
        _add_timer(state, head, timer)
    for result in closes:  # last, so that no step of the command has one of their names
        close(state, head, result.value)
    if head.backlog:
        backlog.refill(state, head)
    if wanted.children and head.cancel and not head.cancel_point:
        memory.add_sweep(state, head, SPARING)
    state.step_counts.steps += len(wanted.results) + len(wanted.children) + len(wanted.timers)
    count_for_name(state, task, head, head.whole_size + task.size)
    return head


def _add_result(state: State, task: Task, head: StepsHead, result: StepResult, digest: int) -> int:
    """Returns its number."""
    memory, number = state.memory(Workflows), head.last + 1
    step = StoredStep(
        result.name,
        result.kind,
        number,
        max(state.wall - result.duration_ms, 0),
        StepOutcome.FAILED.value if result.error_type else OK,
        state.wall,
        result.value,
        result.error_type,
        cut(result.error, steps.ERROR_SIZE_MAX),
        digest=digest,
    )
    memory.add(state, head, step)
    if result.kind in UNDO_STATES and state.runs(levels.DECLARED_UNDOS):
        undo_log.follow_entry(state, task, head, step)
    if result.name == steps.REPEATS_NOTE and state.runs(levels.REPEATED_NAMES):
        task.steps |= NEEDS_NEW_WORKER
    if result.name.endswith(steps.UNCAUGHT_SUFFIX) and state.runs(levels.SENDS_WAIT):
        task.steps |= NEEDS_NEW_WORKER
    if head.signal_count and state.runs(levels.UNREAD_SIGNALS):
        mark_read(state, head, step)
    if result.kind == _ANSWER and state.runs(levels.MAILBOX):
        answered(state, task, step)
    if head.cancel and not head.cancel_point and result.kind == StepKind.CANCEL_POINT:
        head.cancel_point = number
    found = memory.find(head.id, name_key(head.id, result.timer)) if result.timer else None
    if found is not None and (timer := found[1]).kind == TIMER and not timer.outcome:
        memory.timers[timer.due_clock].remove(timer.due_ms, timer_rest(head.id, timer))
        stopped = timer._replace(outcome=StepOutcome.CANCELLED.value, ended_wall=state.wall)
        memory.resolve(state, head, timer, stopped)
    return number


def _add_timer(state: State, head: StepsHead, timer: Timer) -> None:
    clock, now, due = BY_ELAPSED, state.elapsed, state.elapsed + timer.delay_ms
    if timer.at_wall_ms is not None:
        clock, now, due = BY_WALL, state.wall, timer.at_wall_ms
    step = StoredStep(timer.name, TIMER, head.last + 1, state.wall, due_clock=clock, due_ms=due)
    if due <= now and not head.backlog:  # Signals from the backlog must come before a timeout.
        step = step._replace(outcome=OK, ended_wall=state.wall)
        head.told += 1
    state.memory(Workflows).add(state, head, step)


def _mark(state: State, head: StepsHead, name: str, token: int) -> None:
    """The step is dropped if this run kills the task (`feature.py`). So both happen in one entry,
    however many steps were marked."""
    is_conditional = name.endswith(steps.IF_FAILED_SUFFIX) and state.runs(levels.SAFE_REDRIVES)
    if is_conditional:
        name = name.removesuffix(steps.IF_FAILED_SUFFIX)
    found = state.memory(Workflows).find(head.id, name_key(head.id, name))
    if found is None:
        return
    position, step = found
    applies = bool(step.outcome)
    if is_conditional:
        is_open_child = step.kind == CHILD and not step.outcome
        applies = is_open_child or step.outcome == StepOutcome.FAILED.value
    if applies and not head.is_dropped(step):
        state.view.put(step_key(head.id, position), encode_step(step._replace(marked_by=token)))
        head.marked_by = token
