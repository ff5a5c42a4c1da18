"""The status objects that a client returns for tasks, queues, workers and failures.

The protocol's records, such as `TaskView`, contain plain numbers and bytes. The functions here
convert them to dataclasses with enums, UTC datetimes and UUIDs.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields
from datetime import datetime
from typing import Any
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
from taskq.text.error_text import decisive_error
from taskq.text.failure_groups import FailureGroups
from taskq.text.waiting_text import waiting_text, waiting_words


@dataclass(frozen=True, slots=True)
class TaskAttempt:
    """One run of a task.

    - `worker`: the id of the worker that ran it.
    - `worker_name`: that worker's name, or empty if it is unknown.
    - `release`: the `version` of the worker's app. For an app without a version, this is a hash of
      the app's code. The field is empty if the release is unknown.
    """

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
    """The state and history of a task. A date is None if the event has not happened.

    - `due_at`: when a scheduled or retrying task may start.
    - `reason`: why the task is dead or cancelled.
    - `size`: the payload's size in bytes.
    - `result`: the task's result, if it was requested.
    - `payload`: the beginning of the payload. The cluster keeps it until the task ends, or longer
      if the task is dead or has `keep_args`.
    - `payload_hidden`: whether only workers may see the payload.
    - `suspended`: whether the task is a waiting workflow. Its state is then SCHEDULED.
    - `progress`: the last reported progress, or None. It is reset when a retry starts. A workflow
      keeps its progress until it restarts or is redriven from a step.
    - `unread_signals`: how many signals were still unread when the task ended. `Client.steps`
      lists those signals.

    In listings, the following fields are always None, false or empty:

    - `waits`: why the task has not ended yet. It is None if the task has ended.
    - `terms`: further options as strings, such as the unique key, lane and limits.
    - `parent`: the id of the workflow that submitted this task as its child.
    - `has_steps`: whether the task has steps or signals; see `Client.steps`.
    - `has_output`, `has_log`: whether the task has stored output or log lines.
    - `cancel_note`: for a cancelled workflow, a message about work that continues because it is
      shielded from cancellation. The message also says how to force the cancellation.
    - `undos`: the names of up to 10 undos that are pending, or that a forced cancellation dropped.
    - `redrive_from`: the step from which to redrive the workflow. It is set if a plain redrive
      cannot help, because that redrive would be refused or would repeat a step's stored error.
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
        """The arguments in call syntax, such as `'Ann', times=2`, or None without a payload.

        The text is truncated to 1,000 characters.
        """
        return arguments_of(self.payload, self.size, self.headers)

    @property
    def tags(self) -> tuple[str, ...]:
        """The task's tags. They are empty in listings, but `Client.search` includes them."""
        return tuple(read_tags(self.terms.get("tags", "")))

    @property
    def finished(self) -> bool:
        """Whether the task has ended, successfully or not."""
        return self.state in FINAL_STATES

    @property
    def error(self) -> str:
        """The error text of the last attempt, or empty."""
        return self.attempts[-1].error if self.attempts else ""


@dataclass(frozen=True, slots=True)
class QueueStatus:
    """The settings of a queue, and the number of its tasks in each state.

    - `ageing`, `lease`: the settings from `create_queue`, in seconds. An `ageing` of 0 means off.
    - `suspended`: the number of waiting workflows. They are also counted in `scheduled`.
    - `max_waiting`, `lane_max_waiting`: the caps on waiting tasks. 0 means no cap.
    - `oldest_ready`: for how many seconds the oldest ready task has been ready. It is 0 if no task
      is ready.
    - `refusals`: why submits of all or some tasks are refused now for lack of room.
    """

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
    refusals: tuple[str, ...] = field(default=(), compare=False)

    @property
    def ready(self) -> int:
        """The number of tasks that a worker could claim now."""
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
    """The status of a worker.

    - `seen`: the seconds since its last contact with the cluster.
    - `leased`: the number of tasks that it holds.
    - `cpu`: its processor use, in percent.
    - `queues`: the first 10 queues that it serves. This is empty until the leader has received a
      claim from the worker.
    - `queue_count`: the total number of queues that it serves.
    - `tasks`: the first 3 tasks that it holds.
    - `stopping`: whether it was asked to stop. It then gets no more tasks.
    - `release`: as in `TaskAttempt`.
    - `retired`: whether `taskq up` replaces it. It then only finishes its tasks.
    - `deploy_error`: why the last reload of `taskq up` could not replace it, or an empty string.
    - `shutdown_timeout`: how many seconds it waits for its running tasks when it is stopped, or
      None if it has not reported that.
    """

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
    retired: bool = False
    deploy_error: str = ""
    shutdown_timeout: float | None = None


@dataclass(frozen=True, slots=True)
class CancelStatus:
    """The result of cancelling a task.

    - `state`: the task's state afterwards.
    - `requested`: whether the task is still running and has been asked to stop.
    """

    state: TaskState
    requested: bool


def arguments_of(payload: bytes | None, size: int, headers: Mapping[str, str]) -> str | None:
    """Formats a possibly truncated payload in call syntax. `size` is its full size."""
    return None if payload is None else shown_arguments(payload, size, headers)


def state_filter(state: TaskState | str) -> int:
    """Returns the protocol's filter number for a state or for "suspended". Raises ValueError."""
    for number, word in FILTER_WORDS.items():
        if isinstance(state, str):
            if state.lower() == word:
                return number
        elif state == number:
            return number
    raise ValueError(f"state: must be one of {', '.join(FILTER_WORDS.values())}, not {state!r}")


def task_status(view: TaskView, **details: Any) -> TaskStatus:
    """Converts the protocol's record of a task. `details` are fields that the record lacks."""
    attempts = tuple(TaskAttempt(**converted(attempt, PYTHON)) for attempt in view.attempts)
    values = converted(view, PYTHON)
    total = values.pop("progress_of")
    values["progress"] = None if view.progress is None else Progress(view.progress, total)
    values["undos"] = tuple(view.undos)
    values["attempts"] = attempts
    return TaskStatus(**values, **details)


def task_details(details: TaskDetails) -> TaskStatus:
    """Builds a full `TaskStatus`, including the payload and the reason why the task waits."""
    (view,) = details.tasks
    (cause,) = details.causes
    return task_status(
        view,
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
    """Converts the protocol's record of a queue to a `QueueStatus`."""
    values = converted(view, PYTHON)
    values["refusals"] = tuple(view.refusals)
    return QueueStatus(**values)


def worker_status(view: WorkerView) -> WorkerStatus:
    """Converts the protocol's record of a worker to a `WorkerStatus`."""
    values = converted(view, PYTHON)
    values["id"] = values.pop("worker_id").hex
    values["cpu"] = values.pop("cpu_permille") / 10
    values["tasks"] = tuple(RunningTask(**converted(task, PYTHON)) for task in view.tasks)
    values["queues"] = tuple(view.queues)
    return WorkerStatus(**values)


def outcome_of(view: TaskView) -> bytes | None:
    """Returns the result of a task that has ended.

    Raises TaskFailed with the error that the task has died of, TaskCancelled or TaskExpired.
    """
    state = TaskState(view.state)
    assert state in FINAL_STATES, state
    if state is TaskState.COMPLETED:
        return view.result
    task_id = str(UUID(bytes=view.task_id))
    if state is TaskState.DEAD:
        error = view.attempts[-1].error if view.attempts else ""
        raise TaskFailed(task_id, decisive_error(view.reason, error) or "the task is dead")
    if state is TaskState.CANCELLED:
        raise TaskCancelled(task_id, view.reason or f"task {task_id} was cancelled")
    raise TaskExpired(
        task_id, view.reason or f"the TTL of task {task_id} ended before it could run"
    )


def status_of[Status](kind: type[Status], view: object, /, **given: object) -> Status:
    """Builds the dataclass `kind`. Fields that are not in `given` are copied from `view`."""
    copied = {member.name for member in fields(kind)} - given.keys()  # type: ignore[arg-type]
    return kind(**{name: getattr(view, name) for name in copied}, **given)


@dataclass(frozen=True, slots=True)
class WaitReason:
    """Explains why a task is waiting. Fields that do not apply are None, 0 or empty.

    - `code`: the reason, for programs. It is one of scheduled, retrying, released, unknown_name,
      paused, no_worker, queued, running, disk_full, no_leader, blocked, lane_full, lane_rate_used,
      limit_full, rate_used, limit_closed, key_held, reserved, steps_full, suspended and lane_order.
      Later versions may add codes.
    - `text`: the reason as a sentence.
    - `words`: the reason in a few words.
    - `ahead`: how many tasks will be claimed before this task. If `more_ahead` is true, there may
      be more.
    - `workers`: how many workers serve the queue.
    - `busy`: how many of those workers have no free slot.
    - `unheard`: whether some workers have not yet reported which queues they serve.
    - `held_by`: the block, lane, limit or task that prevents this task from starting.
    - `allowed`: how many concurrent runs the lane or limit allows. For a rate, it is the number of
      starts per `period_ms`.
    - `used`: how much of `allowed` is in use. For a suspended workflow, it is the number of
      unfinished children.
    - `note`: the reason that was given when the block was created or the limit was closed. For a
      suspended workflow, it says what the workflow is waiting for.
    - `deadlock`: whether this task is in a deadlock. For example, a running task waits for this
      task's result, but also holds a key or capacity that this task needs in order to start.
    - `tasks_ahead`: the ids of up to three tasks that must end first. They have the option
      `until_end`, so they count as running even between their runs.
    - `cancel_note`: names the shielded work that delays a workflow's cancellation.
    - `cycle`: the ids of up to eight tasks that wait for each other. It is set only if this task
      is part of that cycle.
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
    """Converts a `Cause` to a `WaitReason`, or returns None if the task is not waiting.

    `wall_ms` is the time at which the cluster reported the cause.
    """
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
    """A group of tasks that have the same name and failed in the same way.

    Tasks are grouped by `error` and `place`. Errors without a place are grouped by `message`
    instead.

    - `error`: the type of the exception.
    - `place`: the file, line and function that raised the exception. `StepFailed` only wraps a
      step's exception, so its `place` gives the type and place of the wrapped exception.
    - `message`: the error message, with numbers, ids and addresses replaced by `#`. If the tasks'
      messages differ in other ways, this is an asterisk followed by the place: `* (PLACE)`.
    - `dead`: how many of the tasks have failed permanently.
    - `retrying`: how many of the tasks will be retried.
    - `first_at`, `last_at`: the time range of the tasks' last attempts.
    - `began_at`: like `first_at`, but including earlier attempts.
    - `task_id`, `example`: the id and error text of the task that failed most recently.
    - `workers`, `releases`: up to 10 workers and releases that ran the last attempts.
    - `messages`: each different message with the number of its tasks, the most frequent first.

    To list the tasks of a group, pass its `name`, `error` and `message` to `Client.search`.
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
    messages: tuple[tuple[str, int], ...] = ()

    @property
    def count(self) -> int:
        """The number of tasks in the group."""
        return self.dead + self.retrying


@dataclass(frozen=True, slots=True)
class Failures:
    """The result of `Client.failures`.

    - `groups`: the groups of failed tasks, largest first.
    - `complete`: whether all failed tasks were examined. If not, the counts are lower bounds.
    - `seen`: how many tasks were examined, beginning with the latest.
    """

    groups: tuple[Failure, ...]
    complete: bool
    seen: int


def added_up(pages: Iterable[FailureGroup]) -> tuple[Failure, ...]:
    """Merges the groups that describe the same failure, and returns the largest first.

    `pages` has the groups from all pages of a listing, in one flat sequence.
    """

    def sort_key(group: FailureGroup) -> tuple[int, str, str, str]:
        return -(group.dead + group.retrying), group.name, group.error, group.message

    merged = FailureGroups()
    for group in pages:
        merged.add(group)
    ordered = sorted(merged.all(), key=sort_key)
    return tuple(
        status_of(
            Failure,
            group,
            first_at=datetime_of(group.first_wall_ms),
            last_at=datetime_of(group.last_wall_ms),
            task_id=UUID(bytes=group.task_id),
            began_at=datetime_of(group.began_wall_ms),
            workers=tuple(group.workers),
            releases=tuple(group.releases),
            messages=tuple((message, count) for message, count in group.messages),
        )
        for group in ordered
    )
