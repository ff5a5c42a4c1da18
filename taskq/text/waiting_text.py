"""Explains in English why a task is waiting.

The cluster reports a `Cause`, which is a code with some details. `waiting_text` turns it into
sentences about one task, and `waiting_words` into a short phrase for a table of queues.

Some causes come from flow control: lanes, limits and blocks.
"""

from taskq.limits import UNKNOWN_RELEASES_MAX
from taskq.results import CYCLE_COUNT_MAX, Cause, WaitCode
from taskq.text.duration import duration_text
from taskq.text.wait_notes import awaits_several_tasks

_NOW = "now"
_DISK_FULL = (
    " The disk is nearly full: results over 4 KiB are refused, and their workers stay busy."
)
_DEADLOCK = " This is a deadlock: the runs that block it are waiting for each other's tasks."
# A worker releases a workflow that its code does not fit in the same way as an unknown task. The
# cause does not say which of the two has happened, nor whether the task is a workflow.
_CODE_DOES_NOT_FIT = (
    " For a workflow, this can also mean that a repeated step has other arguments, or a moved"
    " step, a gather or an undo. Or the worker lacks a patch, a signal or an encryption key. The"
    " worker's log has the reason, and what to do."
)
_UNREPORTED_QUEUES = " Some workers have not yet reported which queues they serve."


def waiting_text(cause: Cause, now_wall_ms: int) -> str:
    """Returns sentences that explain why a task is waiting. The text is empty for an ended task."""
    text = _sentence(cause, now_wall_ms)
    if cause.deadlock:
        text += _DEADLOCK
    if cause.cycle:
        text += f" It is in a deadlock: {cycle_words(cause.cycle)}."
    if cause.cancel_note:
        text += f" {cause.cancel_note}"
    return text


def cycle_words(task_ids: list[str]) -> str:
    """Returns a phrase that names the tasks in a deadlock. The list of ids may be incomplete."""
    # The cluster sends at most `CYCLE_COUNT_MAX` ids. It also omits the tasks that the user may not
    # see, which can leave a single id.
    may_be_incomplete = len(task_ids) in (1, CYCLE_COUNT_MAX)
    others = " and perhaps others" if may_be_incomplete else ""
    return f"the tasks {', '.join(task_ids)}{others} wait for each other"


def _sentence(cause: Cause, now_wall_ms: int) -> str:
    until = _relative_time(cause.until_wall_ms, now_wall_ms)
    match cause.code:
        case WaitCode.NONE:
            return ""
        case WaitCode.SCHEDULED:
            return f"It is scheduled, and can start {until}."
        case WaitCode.RETRYING:
            return f"It failed and will be retried {until}. Error: {cause.error}"
        case WaitCode.RELEASED:
            return f"A worker released it; it can start again {until}."
        case WaitCode.UNKNOWN_NAME:
            return (
                "No worker that claimed it has a task with this name"
                f" ({_times(cause.unknown_releases)} so far; after {UNKNOWN_RELEASES_MAX} it is"
                f" dead). The next attempt is {until}.{_CODE_DOES_NOT_FIT}"
            )
        case WaitCode.PAUSED:
            return f"Queue {cause.queue} is paused."
        case WaitCode.NO_WORKER:
            caveat = _UNREPORTED_QUEUES if cause.unheard else ""
            return f"No worker serves queue {cause.queue}.{caveat}"
        case WaitCode.QUEUED:
            return _queued(cause)
        case WaitCode.DISK_FULL:
            return _queued(cause) + _DISK_FULL
        case WaitCode.RUNNING:
            elapsed = duration_text(max(0, now_wall_ms - cause.since_wall_ms) // 1000)
            return (
                f"It has been running for {elapsed} on worker {cause.worker_name or cause.worker}."
            )
        case WaitCode.SUSPENDED:
            end = f"; it goes on {_at_the_latest(until)}" if cause.until_wall_ms else ""
            # `cause.note` was written when the wait began, so it shows no progress. Here,
            # `cause.used` is the number of child tasks that are still unfinished.
            remaining = ""
            if cause.used and awaits_several_tasks(cause.note):
                remaining = f" ({cause.used:,} not ended yet)"
            awaited = cause.note or "the result of a step"
            # `cause.error` says why a parent's children do not fit.
            obstacle = f" Cause: {cause.error}." if cause.error else ""
            return f"It is waiting for {awaited}{remaining}{end}.{obstacle}"
        case WaitCode.NO_LEADER:
            return "This node knows no leader, so it hands out no task."
    return _flow_control_text(cause, until)


def _flow_control_text(cause: Cause, until: str) -> str:
    """Returns the sentence for a task that is delayed by flow control."""
    blocker = cause.held_by
    note = f" ({cause.note})" if cause.note else ""
    used = f"{cause.used:,} of {cause.allowed:,}"
    match cause.code:
        case WaitCode.BLOCKED:
            end = f"; that ends {until}" if cause.until_wall_ms else ""
            return f"Tasks of {blocker} are blocked{note}{end}."
        case WaitCode.LANE_FULL:
            return f"It is waiting for its lane {blocker} {_usage_text(cause, used)}."
        case WaitCode.LIMIT_FULL:
            return f"It is waiting for its limit {blocker} {_usage_text(cause, used)}."
        case WaitCode.LANE_ORDER:
            return f"It is waiting for its turn in lane {blocker}{_behind(cause)}."
        case WaitCode.RATE_USED | WaitCode.LANE_RATE_USED:
            kind = "limit" if cause.code == WaitCode.RATE_USED else "lane"
            source = f"{kind} {blocker}"
            started = f"{used} started within {duration_text(cause.period_ms / 1000)}"
            return f"It is waiting for its {source} ({started}); the next task can start {until}."
        case WaitCode.LIMIT_CLOSED:
            return f"Its limit {blocker} is closed{note}, and opens {until}."
        case WaitCode.KEY_HELD:
            return f"It is waiting for task {blocker}, which has the same unique key, to finish."
        case WaitCode.STEPS_FULL:
            return "It is waiting until open workflows take less than broker.steps_max_bytes."
        case WaitCode.RESERVED:
            return (
                f"The last slot in its {blocker} is reserved for a task that has waited longer; the"
                f" reservation ends {_at_the_latest(until)}."
            )
    return f"It is waiting: {cause.code}."


def _usage_text(cause: Cause, used: str) -> str:
    """Describes how much of a lane's or limit's concurrency is in use."""
    if cause.tasks_ahead:
        # These tasks occupy the lane or limit even between their runs, so they may not be running.
        return f"({used} begun){_behind(cause)}"
    return f"({used} running)"


def _behind(cause: Cause) -> str:
    """Returns a phrase such as ", behind task ID", or an empty string if no tasks are ahead."""
    ids = cause.tasks_ahead
    if not ids:
        return ""
    unlisted_count = cause.used - len(ids)
    more = f" and {unlisted_count:,} more" if unlisted_count > 0 else ""
    noun = "tasks" if len(ids) > 1 else "task"
    return f", behind {noun} {', '.join(ids)}{more}"


def block_words(name: str, lane: str) -> str:
    """Describes a block's target: "shop.charge", "lane acme" or "shop.charge in lane acme"."""
    parts = []
    if name:
        parts.append(name)
    if lane:
        parts.append(f"lane {lane}")
    return " in ".join(parts)


def waiting_words(cause: Cause) -> str:
    """Returns a phrase for why a queue's next task is not running, or "" if no task is waiting."""
    match cause.code:
        case WaitCode.NONE:
            return ""
        case WaitCode.SCHEDULED:
            return "not due yet"
        case WaitCode.NO_WORKER:
            return "no worker known yet" if cause.unheard else "no worker"
        case WaitCode.QUEUED:
            return _busy(cause)
        case WaitCode.DISK_FULL:
            return "disk full, workers busy"
        case WaitCode.SUSPENDED if cause.held_by:
            return f"suspended: no room in {cause.held_by}"
    phrase = cause.code.replace("_", " ")
    return f"{phrase}: {cause.held_by}" if cause.held_by else phrase


def _queued(cause: Cause) -> str:
    """Returns the sentence for a task that is ready, and is waiting for a free worker."""
    if cause.ahead is None:
        position = "It is waiting for a worker"
    elif cause.ahead == 0:
        position = "It is next"
    else:
        prefix = "More than " if cause.more_ahead else ""
        tasks = "1 task is" if cause.ahead == 1 else f"{cause.ahead:,} tasks are"
        position = f"{prefix}{tasks} ahead of it"
    if cause.held_by:
        position += f" in its lane {cause.held_by}"
    busy = _busy(cause)
    return f"{position}; {busy}." if busy else f"{position}."


def _busy(cause: Cause) -> str:
    """Describes a queue's workers, as in "all 3 workers are busy"."""
    count = cause.workers
    busy = cause.busy
    if not count:
        return ""
    if busy is None:
        return f"{count:,} workers serve the queue"
    if busy < count:
        noun = "workers" if count > 1 else "worker"
        return f"{busy:,} of {count:,} {noun} busy"
    return "its worker is busy" if count == 1 else f"all {count:,} workers are busy"


def _times(count: int) -> str:
    return "once" if count == 1 else f"{count} times"


def _at_the_latest(until: str) -> str:
    """Turns a result of `_relative_time` into the phrase for a deadline."""
    return "in a moment" if until == _NOW else f"{until} at the latest"


def _relative_time(wall_ms: int, now_wall_ms: int) -> str:
    """Formats a time relative to the present, such as "in 5 s" or "now"."""
    if wall_ms - now_wall_ms < 1000:
        return _NOW
    return f"in {duration_text((wall_ms - now_wall_ms) // 1000)}"
