"""Why a task waits, and what failed: the public views of both."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from uuid import UUID

from taskq.client.calls.moment import datetime_of
from taskq.results import Cause, FailureGroup
from taskq.text.waiting_text import waiting_text, waiting_words


@dataclass(frozen=True, slots=True)
class WaitReason:
    """Why a task waits, or the next task of a queue.

    `code` is for programs: scheduled, retrying, released, unknown_name, paused, no_worker, queued,
    running, disk_full, no_leader, blocked, lane_full, lane_rate_used, limit_full, rate_used,
    limit_closed, key_held, reserved, steps_full, suspended; a later version may add some. `held_by`
    names the block, lane, limit or task that holds it back. `text` says the same as a sentence,
    `words` in a few words. What does not belong to the code is None, 0 or empty.

    `ahead` tasks are claimed before this one, at least so many if `more_ahead`. `workers` serve the
    queue, `busy` of them have no room. `unheard`: there are workers that have not said yet which
    queues they serve. A lane or limit has `used` of its `allowed` runs, or starts in `period_ms`.
    `note` is that of a block, or of a closed limit. A suspended workflow waits for its `note`, and
    has `used` open children. `deadlock`: a run waits for this task, which cannot end as long as the
    runs that hold it up go on waiting.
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


def wait_reason(cause: Cause, wall_ms: int) -> WaitReason | None:
    """The public view of a cause, told at `wall_ms`; None for what waits for nothing."""
    if not cause.code:
        return None
    return WaitReason(
        code=cause.code,
        text=waiting_text(cause, wall_ms),
        words=waiting_words(cause),
        queue=cause.queue,
        since=datetime_of(cause.since_wall_ms),
        until=datetime_of(cause.until_wall_ms),
        ready=cause.ready,
        ahead=cause.ahead,
        more_ahead=cause.more_ahead,
        workers=cause.workers,
        busy=cause.busy,
        unheard=cause.unheard,
        worker=cause.worker,
        worker_name=cause.worker_name,
        unknown_releases=cause.unknown_releases,
        error=cause.error,
        held_by=cause.held_by,
        used=cause.used,
        allowed=cause.allowed,
        period_ms=cause.period_ms,
        note=cause.note,
        deadlock=cause.deadlock,
    )


@dataclass(frozen=True, slots=True)
class Failure:
    """Tasks of one name that failed alike: with the same `error` (type of the exception) and the
    same `message`, in which numbers, ids and addresses are `#`. `dead` of them failed for good,
    `retrying` are tried again. `task_id` is the one that failed last."""

    name: str
    error: str
    message: str
    dead: int
    retrying: int
    first_at: datetime | None
    last_at: datetime | None
    task_id: UUID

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
    known: dict[tuple[str, str, str], FailureGroup] = {}
    for group in pages:
        key = (group.name, group.error, group.message)
        other = known.get(key)
        if other is None:
            known[key] = group
            continue
        last = max(group, other, key=lambda one: one.last_wall_ms)
        known[key] = last._replace(
            dead=group.dead + other.dead,
            retrying=group.retrying + other.retrying,
            first_wall_ms=min(group.first_wall_ms, other.first_wall_ms),
        )
    ordered = sorted(known.values(), key=lambda one: (-one.dead - one.retrying, one[:3]))
    return tuple(
        Failure(
            name=group.name,
            error=group.error,
            message=group.message,
            dead=group.dead,
            retrying=group.retrying,
            first_at=datetime_of(group.first_wall_ms),
            last_at=datetime_of(group.last_wall_ms),
            task_id=UUID(bytes=group.task_id),
        )
        for group in ordered
    )
