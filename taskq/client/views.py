"""What the cluster says, as people read it: names of states, dates in UTC, ids as `UUID`."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields, replace
from datetime import datetime
from typing import Any, TypeVar
from uuid import UUID

from taskq.client.calls.moment import datetime_of
from taskq.client.display.notation import FILTER_WORDS, PYTHON, converted
from taskq.client.display.shown_arguments import shown_arguments
from taskq.client.output import Progress
from taskq.errors import TaskCancelled, TaskExpired, TaskFailed
from taskq.messages.terms import read_tags
from taskq.results import (
    FINAL_STATES,
    Cause,
    FailureGroup,
    QueueView,
    TaskDetails,
    TaskState,
    TaskView,
    WorkerView,
)
from taskq.text.failure_groups import FailureGroups
from taskq.text.waiting_text import waiting_text, waiting_words

Status = TypeVar("Status")


@dataclass(frozen=True, slots=True)
class TaskAttempt:
    """One run of a task. `worker` is the id of its worker. `release` is the `version` of that
    worker's app, or else a hash of its code. It and `worker_name` are empty if they are unknown."""

    number: int
    worker: str
    started_at: datetime | None
    ended_at: datetime | None
    outcome: str
    error: str
    worker_name: str = ""
    release: str = ""


@dataclass(frozen=True, slots=True)
class TaskStatus:
    """The state and history of a task. A date is None if its moment has not come.

    - `due_at`: when a scheduled or retried task may start.
    - `reason`: why a task is dead or cancelled.
    - `size`: the payload's size in bytes.
    - `result`: only if it was asked for.
    - `waits`: why the task is not done yet. It is None in listings, if the task has ended, and if a
      node of an older version answered.
    - `payload`: the beginning of the payload. A task keeps it until it has ended, and a dead task
      or one with `keep_args` keeps it longer.
    - `payload_hidden`: the payload is shown only to workers.
    - `terms`: its unique key, lane, limits and so on, as texts. Empty in listings.
    - `parent`: the workflow whose child it is. None in listings.
    - `has_steps`: it has steps or signals (`Client.steps`). False in listings.
    - `suspended`: it is a workflow that waits for a result. Its state is SCHEDULED.
    - `progress`: what its run has last reported, or None. A retry resets it when it starts; a
      workflow keeps it until it restarts or is redriven from a step.
    - `has_output`, `has_log`: `stream` or `logs` of its handle has something. False in listings.
    - `unread_signals`: how many signals it had not read when it ended or died. They are among its
      steps.
    - `cancel_note`: for people, the shielded work that defers or outlasts the cancellation of a
      workflow, and how to force it. Empty in listings.
    - `undos`: the names of the tasks that it has declared as undos, and that are pending or were
      dropped by force. At most 10, and empty in listings.
    - `redrive_from`: the step to redrive it from, if a plain redrive would be refused, or would
      only raise a stored error again. Empty in listings.
    """

    id: UUID
    state: TaskState
    queue: str
    name: str
    priority: int
    headers: Mapping[str, str]
    size: int
    submitted_at: datetime | None
    due_at: datetime | None
    started_at: datetime | None
    ended_at: datetime | None
    attempt: int
    retries: int
    max_retries: int
    lease_expiries: int
    worker: str
    token: int
    cancel_requested: bool
    reason: str
    has_result: bool
    result: bytes | None
    attempts: tuple[TaskAttempt, ...]
    waits: WaitReason | None = None
    payload: bytes | None = None
    payload_hidden: bool = False
    terms: Mapping[str, str] = field(default_factory=dict)
    parent: UUID | None = None
    has_steps: bool = False
    suspended: bool = False
    progress: Progress | None = None
    has_output: bool = False
    has_log: bool = False
    unread_signals: int = 0
    cancel_note: str = ""
    undos: tuple[str, ...] = ()
    redrive_from: str = ""

    @property
    def args(self) -> str | None:
        """The arguments as the call is written, `'Ann', times=2`, at most 1,000 characters; None
        without a payload."""
        return arguments_of(self.payload, self.size, self.headers)

    @property
    def tags(self) -> tuple[str, ...]:
        """Its tags. Like `terms`, they are empty in listings; `Client.search` has them."""
        return tuple(read_tags(self.terms.get("tags", "")))

    @property
    def finished(self) -> bool:
        """Whether the task has ended, with a result or without."""
        return self.state in FINAL_STATES

    @property
    def error(self) -> str:
        """The error text of the last attempt, or empty."""
        return self.attempts[-1].error if self.attempts else ""


@dataclass(frozen=True, slots=True)
class QueueStatus:
    """A queue: its settings in seconds (`ageing` 0: off) and the counts of its tasks.
    `suspended` workflows are among the `scheduled` ones. `max_waiting` and `lane_max_waiting` are
    its caps (0: none). `oldest_ready` is how far it is behind: the seconds for which its oldest
    ready task has been ready, or 0. It is None if a node of an older version answered."""

    name: str
    paused: bool
    ageing: float
    lease: float
    ready_high: int
    ready_normal: int
    ready_low: int
    scheduled: int
    retrying: int
    leased: int
    dead: int
    suspended: int = 0
    max_waiting: int = 0
    lane_max_waiting: int = 0
    oldest_ready: float | None = field(default=None, compare=False)

    @property
    def ready(self) -> int:
        """Tasks that a worker could take now."""
        return self.ready_high + self.ready_normal + self.ready_low


@dataclass(frozen=True, slots=True)
class RunningTask:
    """A task that a worker holds."""

    id: UUID
    name: str
    queue: str
    started_at: datetime | None


@dataclass(frozen=True, slots=True)
class WorkerStatus:
    """A worker. `seen`: seconds since its last contact. `cpu`: in percent. `queues`: the first 10
    of the `queue_count` queues that it serves, none until the leader has heard it claim. `tasks`:
    the first 3 of the `leased` ones. Nodes of older versions say neither. `stopping`: it was
    asked to stop, and gets no more tasks. `release`: as in `TaskAttempt`."""

    id: str
    name: str
    concurrency: int
    seen: float
    leased: int
    cpu: float
    memory_size: int
    registered_at: datetime | None
    queues: tuple[str, ...] = ()
    queue_count: int = 0
    tasks: tuple[RunningTask, ...] = ()
    stopping: bool = False
    release: str = ""


@dataclass(frozen=True, slots=True)
class CancelStatus:
    """The state after a cancel. `requested`: the task still runs, and was asked to stop."""

    state: TaskState
    requested: bool


def arguments_of(payload: bytes | None, size: int, headers: Mapping[str, str]) -> str | None:
    """The arguments in the beginning of a payload, as the call is written."""
    return None if payload is None else shown_arguments(payload, size, headers)


def state_filter(state: TaskState | str) -> int:
    """The number by which a filter asks for a state, or for "suspended". Raises ValueError."""
    for number, word in FILTER_WORDS.items():
        if state.lower() == word if isinstance(state, str) else state == number:
            return number
    raise ValueError(f"state: must be one of {', '.join(FILTER_WORDS.values())}, not {state!r}")


def task_status(view: TaskView) -> TaskStatus:
    """The public view of a task."""
    attempts = tuple(TaskAttempt(**converted(one, PYTHON)) for one in view.attempts)
    found = converted(view, PYTHON)
    of = found.pop("progress_of")
    progress = None if view.progress is None else Progress(view.progress, of)
    found["undos"] = tuple(view.undos)
    return TaskStatus(**found | {"attempts": attempts, "progress": progress})


def task_details(details: TaskDetails) -> TaskStatus:
    """The public view of a task, with why it waits and its payload."""
    (view,), (cause,) = details.tasks, details.causes
    return replace(
        task_status(view),
        waits=wait_reason(cause, details.wall_ms),
        payload=details.payload,
        payload_hidden=details.payload_hidden,
        terms=details.terms,
        parent=None if details.parent is None else UUID(bytes=details.parent),
        has_steps=details.has_steps,
        has_output=details.has_output,
        has_log=details.has_log,
    )


def queue_status(view: QueueView) -> QueueStatus:
    """The public view of a queue."""
    return QueueStatus(**converted(view, PYTHON))


def worker_status(view: WorkerView) -> WorkerStatus:
    """The public view of a worker."""
    found = converted(view, PYTHON)
    found["id"] = found.pop("worker_id").hex
    found["cpu"] = found.pop("cpu_permille") / 10
    found["tasks"] = tuple(RunningTask(**converted(one, PYTHON)) for one in view.tasks)
    return WorkerStatus(**found | {"queues": tuple(view.queues)})


def outcome_of(view: TaskView) -> bytes | None:
    """The result of a task that has ended.

    Raises TaskFailed with the last error text of the worker, TaskCancelled or TaskExpired.
    """
    state = TaskState(view.state)
    assert state in FINAL_STATES, state
    if state is TaskState.COMPLETED:
        return view.result
    task_id = str(UUID(bytes=view.task_id))
    if state is TaskState.DEAD:
        error = view.attempts[-1].error if view.attempts else ""
        raise TaskFailed(task_id, error or view.reason or "the task is dead")
    if state is TaskState.CANCELLED:
        raise TaskCancelled(task_id, view.reason or f"task {task_id} was cancelled")
    raise TaskExpired(
        task_id, view.reason or f"the TTL of task {task_id} ended before it could run"
    )


def status_of(kind: type[Status], view: Any, /, **converted: Any) -> Status:
    """A dataclass with the `converted` fields, and the view's own values in all others."""
    same = {one.name for one in fields(kind)} - converted.keys()  # type: ignore[arg-type]
    return kind(**{name: getattr(view, name) for name in same}, **converted)


@dataclass(frozen=True, slots=True)
class WaitReason:
    """Why a task waits, or the next task of a queue.

    `code` is for programs: scheduled, retrying, released, unknown_name, paused, no_worker, queued,
    running, disk_full, no_leader, blocked, lane_full, lane_rate_used, limit_full, rate_used,
    limit_closed, key_held, reserved, steps_full, suspended, lane_order; a later version may add
    some. `held_by` names the block, lane, limit or task that holds it back. `text` says the same as
    a sentence, `words` in a few words. What does not belong to the code is None, 0 or empty.

    `ahead` tasks are claimed before this one, at least so many if `more_ahead`. `workers` serve the
    queue, `busy` of them have no room. `unheard`: there are workers that have not said yet which
    queues they serve. A lane or limit has `used` of its `allowed` runs, or starts in `period_ms`.
    `note` is that of a block, or of a closed limit. A suspended workflow waits for its `note`, and
    has `used` open children. `deadlock`: a run waits for this task, which cannot end as long as the
    runs that hold it up go on waiting. `tasks_ahead` has the ids of up to three tasks with
    `until_end` that it waits for. `cancel_note` names the shielded work that defers the
    cancellation of a workflow. `cycle` has the ids of up to eight workflows and tasks that wait for
    each other, if this task is one of them.
    """

    code: str
    text: str
    words: str
    queue: str
    since: datetime | None
    until: datetime | None
    ready: int
    ahead: int | None
    more_ahead: bool
    workers: int
    busy: int | None
    unheard: bool
    worker: str
    worker_name: str
    unknown_releases: int
    error: str
    held_by: str = ""
    used: int = 0
    allowed: int = 0
    period_ms: int = 0
    note: str = ""
    deadlock: bool = False
    tasks_ahead: tuple[str, ...] = ()
    cancel_note: str = ""
    cycle: tuple[str, ...] = ()


def wait_reason(cause: Cause, wall_ms: int) -> WaitReason | None:
    """The public view of a cause, told at `wall_ms`; None for what waits for nothing."""
    if not cause.code:
        return None
    return status_of(
        WaitReason,
        cause,
        text=waiting_text(cause, wall_ms),
        words=waiting_words(cause),
        tasks_ahead=tuple(cause.tasks_ahead),
        cycle=tuple(cause.cycle),
        since=datetime_of(cause.since_wall_ms),
        until=datetime_of(cause.until_wall_ms),
    )


@dataclass(frozen=True, slots=True)
class Failure:
    """Tasks of one name that failed with the same `error` (type of the exception) at the same
    `place` (file and function). If an error names no place, its `message` decides instead.
    For `StepFailed`, `place` has the type and place of the step's exception.

    - `message`: numbers, ids and addresses in it are `#`. It is `* (PLACE)` if the messages still
      differ. With `name` and `error` it selects the group in `Client.search`.
    - `dead` of the tasks failed for good, and `retrying` are tried again.
    - `first_at`, `last_at`: the range of their last attempts. `began_at` counts earlier ones, too.
    - `task_id` is the task that failed last, and `example` its error.
    - `workers`, `releases`: up to 10 of those that ran the last attempts.
    """

    name: str
    error: str
    message: str
    dead: int
    retrying: int
    first_at: datetime | None
    last_at: datetime | None
    task_id: UUID
    place: str = ""
    example: str = ""
    began_at: datetime | None = None
    workers: tuple[str, ...] = ()
    releases: tuple[str, ...] = ()

    @property
    def count(self) -> int:
        """How many tasks."""
        return self.dead + self.retrying


@dataclass(frozen=True, slots=True)
class Failures:
    """What failed, the largest groups first. `complete` false: only the latest `seen` tasks were
    looked at, so that each count is "at least"."""

    groups: tuple[Failure, ...]
    complete: bool
    seen: int


def added_up(pages: Iterable[FailureGroup]) -> tuple[Failure, ...]:
    """The groups of several pages as one list, the largest first."""
    known = FailureGroups()
    for group in pages:
        known.add(group)
    ordered = sorted(known.all(), key=lambda one: (-one.dead - one.retrying, one[:3]))
    return tuple(
        status_of(
            Failure,
            group,
            first_at=datetime_of(group.first_wall_ms),
            last_at=datetime_of(group.last_wall_ms),
            task_id=UUID(bytes=group.task_id),
            # Nodes of older versions send neither.
            example=group.example or f"{group.error}: {group.message}".strip(": "),
            began_at=datetime_of(group.began_wall_ms or group.first_wall_ms),
            workers=tuple(group.workers),
            releases=tuple(group.releases),
        )
        for group in ordered
    )


def set_state(status: Any, state: list[Any]) -> None:
    """A status that an earlier version has pickled lacks the fields that came later."""
    for at, one in enumerate(dataclasses.fields(status)):
        object.__setattr__(status, one.name, state[at] if at < len(state) else one.default)
