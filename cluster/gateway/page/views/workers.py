"""The workers, what they run, and which of them ran the tasks that failed."""

from __future__ import annotations

from collections import Counter
from functools import partial
from typing import Any

from cluster.gateway.page.asking import PAGE_COUNT, Asked, Asker, cursor_of, cursor_text
from cluster.gateway.page.survey import Survey
from taskq.client.notation import PAGE, converted
from taskq.commands import ListTasks, ListWorkers
from taskq.results import TaskState, WorkerView

# Dead tasks, and retrying ones, that are counted by their worker.
BLAMED_COUNT = 250


async def workers(asker: Asker, survey: Survey, asked: Asked) -> dict[str, Any]:
    """A page of the workers. `failed` is a lower bound unless `complete` is true."""
    found, after = await asker.filled(ListWorkers(cursor_of(asked.get("after")), PAGE_COUNT))
    # At feature level 1 the leader may run a version that cannot list the newest first.
    count = partial(_failed_runs, asker, newest=survey.status.level > 1)
    failed, complete = await asker.now_and_then("failed runs", count)
    return {
        "workers": [{**_worker(one), "failed": failed[one.worker_id.hex()]} for one in found],
        "after": cursor_text(after),
        "seen": failed.total(),
        "complete": complete,
    }


async def _failed_runs(asker: Asker, *, newest: bool) -> tuple[Counter[str], bool]:
    """Worker -> how many dead and retrying tasks it ran last, and whether all were counted."""
    found: Counter[str] = Counter()
    complete = True
    for state in (TaskState.DEAD, TaskState.RETRYING):
        page = await asker.ask(ListTasks(state=state.value, limit=BLAMED_COUNT, newest=newest))
        found.update(view.worker for view in page.tasks)
        complete = complete and page.after is None
    return found, complete


def _worker(one: WorkerView) -> dict[str, Any]:
    return {
        "id": one.worker_id.hex(),
        "name": one.name,
        "concurrency": one.concurrency,
        "seen": one.seen_ms,
        "leased": one.leased,
        # Nothing is known before the first heartbeat.
        "cpu": one.cpu_permille / 10 if one.memory_size else None,
        "memory": one.memory_size or None,
        "since": one.registered_wall_ms,
        "running": [converted(task, PAGE) for task in one.tasks],
        "stopping": one.stopping,
        "queues": one.queues,
        "queue_count": one.queue_count,
    }
