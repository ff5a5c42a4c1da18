"""Why a task waits, as an English sentence: made where it is shown, from the code and its data.

waiting_text     a sentence about one task
waiting_words    a few words about the tasks of a queue, for tables
"""

from __future__ import annotations

from taskq.limits import UNKNOWN_RELEASES_MAX
from taskq.results import CYCLE_COUNT_MAX, Cause, WaitCode
from taskq.text.duration import duration_text
from taskq.text.wait_notes import awaits_several_tasks

_DISK_FULL = (
    " The disk is nearly full: results over 4 KiB are refused, and their workers stay busy."
)
_DEADLOCK = " This is a deadlock: the runs that block it are waiting for each other's tasks."
_UNHEARD = " Some workers have not yet reported which queues they serve."


def waiting_text(cause: Cause, now_wall_ms: int) -> str:
    """A few sentences; empty for a task that has ended."""
    text = _sentence(cause, now_wall_ms)
    if cause.deadlock:
        text += _DEADLOCK
    if cause.cycle:
        text += f" It is in a deadlock: {cycle_words(cause.cycle)}."
    if cause.cancel_note:
        text += f" {cause.cancel_note}"
    return text


def cycle_words(task_ids: list[str]) -> str:
    """Names the tasks that wait for each other."""
    others = " and perhaps others" if len(task_ids) in (1, CYCLE_COUNT_MAX) else ""
    return f"the tasks {', '.join(task_ids)}{others} wait for each other"


def _sentence(cause: Cause, now_wall_ms: int) -> str:
    until = _moment(cause.until_wall_ms, now_wall_ms)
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
                f" dead). The next attempt is {until}."
            )
        case WaitCode.PAUSED:
            return f"Queue {cause.queue} is paused."
        case WaitCode.NO_WORKER:
            return f"No worker serves queue {cause.queue}.{_UNHEARD * cause.unheard}"
        case WaitCode.QUEUED:
            return _queued(cause)
        case WaitCode.DISK_FULL:
            return _queued(cause) + _DISK_FULL
        case WaitCode.RUNNING:
            ran = duration_text(max(0, now_wall_ms - cause.since_wall_ms) // 1000)
            return f"It has been running for {ran} on worker {cause.worker_name or cause.worker}."
        case WaitCode.SUSPENDED:
            end = f"; it goes on {until} at the latest" if cause.until_wall_ms else ""
            # The note is as old as the wait, and some of several children may have ended since.
            is_of_many = cause.used and awaits_several_tasks(cause.note)
            left = f" ({cause.used:,} not ended yet)" if is_of_many else ""
            return f"It is waiting for {cause.note or 'the result of a step'}{left}{end}."
        case WaitCode.NO_LEADER:
            return "This node knows no leader, so it hands out no task."
    return _held_text(cause, until)


def _held_text(cause: Cause, until: str) -> str:
    """The sentence about a task that flow control holds back."""
    by, note = cause.held_by, f" ({cause.note})" if cause.note else ""
    used = f"{cause.used:,} of {cause.allowed:,}"
    match cause.code:
        case WaitCode.BLOCKED:
            end = f"; that ends {until}" if cause.until_wall_ms else ""
            return f"Tasks of {by} are blocked{note}{end}."
        case WaitCode.LANE_FULL:
            return f"It is waiting for its lane {by} {_taken(cause, used)}."
        case WaitCode.LIMIT_FULL:
            return f"It is waiting for its limit {by} {_taken(cause, used)}."
        case WaitCode.LANE_ORDER:
            return f"It is waiting for its turn in lane {by}{_behind(cause)}."
        case WaitCode.RATE_USED | WaitCode.LANE_RATE_USED:
            its = f"limit {by}" if cause.code == WaitCode.RATE_USED else f"lane {by}"
            started = f"{used} started within {duration_text(cause.period_ms / 1000)}"
            return f"It is waiting for its {its} ({started}); the next task can start {until}."
        case WaitCode.LIMIT_CLOSED:
            return f"Its limit {by} is closed{note}, and opens {until}."
        case WaitCode.KEY_HELD:
            return f"It is waiting for task {by}, which has the same unique key, to finish."
        case WaitCode.STEPS_FULL:
            return "It is waiting until open workflows take less than broker.steps_max_bytes."
        case WaitCode.RESERVED:
            return (
                f"The last slot in its {by} is reserved for a task that has waited longer; the"
                f" reservation ends {until} at the latest."
            )
    return f"It is waiting: {cause.code}."


def _taken(cause: Cause, used: str) -> str:
    return f"({used} begun){_behind(cause)}" if cause.tasks_ahead else f"({used} running)"


def _behind(cause: Cause) -> str:
    ids = cause.tasks_ahead
    if not ids:
        return ""
    more = f" and {cause.used - len(ids):,} more" if cause.used > len(ids) else ""
    return f", behind task{'s' * (len(ids) > 1)} {', '.join(ids)}{more}"


def block_words(name: str, lane: str) -> str:
    """What a block is about: "shop.charge", "lane acme", "shop.charge in lane acme"."""
    return " in ".join(filter(None, (name, lane and f"lane {lane}")))


def waiting_words(cause: Cause) -> str:
    """Why the next task of a queue is not running; empty if none waits."""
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
    words = cause.code.replace("_", " ")
    return f"{words}: {cause.held_by}" if cause.held_by else words


def _queued(cause: Cause) -> str:
    if cause.ahead is None:
        place = "It is waiting for a worker"
    elif cause.ahead == 0:
        place = "It is next"
    else:
        least = "More than " if cause.more_ahead else ""
        tasks = "1 task is" if cause.ahead == 1 else f"{cause.ahead:,} tasks are"
        place = f"{least}{tasks} ahead of it"
    if cause.held_by:
        place += f" in its lane {cause.held_by}"
    busy = _busy(cause)
    return f"{place}; {busy}." if busy else f"{place}."


def _busy(cause: Cause) -> str:
    """ "all 3 workers are busy"."""
    count, busy = cause.workers, cause.busy
    if not count:
        return ""
    if busy is None:
        return f"{count:,} workers serve the queue"
    if busy < count:
        return f"{busy:,} of {count:,} worker{'s' * (count > 1)} busy"
    return "its worker is busy" if count == 1 else f"all {count:,} workers are busy"


def _times(count: int) -> str:
    return "once" if count == 1 else f"{count} times"


def _moment(wall_ms: int, now_wall_ms: int) -> str:
    """ "in 5 s", "now"."""
    if wall_ms - now_wall_ms < 1000:
        return "now"
    return f"in {duration_text((wall_ms - now_wall_ms) // 1000)}"
