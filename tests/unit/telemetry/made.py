"""Creates sample tasks for the telemetry tests."""

from taskq.client.submission import TaskSpec
from taskq.commands import SubmitTask
from taskq.functions.context import TaskContext
from taskq.results import ClaimedTask

ID = bytes(range(16))
ID_TEXT = "00010203-0405-0607-0809-0a0b0c0d0e0f"
# The context of a trace that another program has started.
FOREIGN = f"00-{'ab' * 16}-{'cd' * 8}-01"


def command(queue: str = "mails", **more: object) -> SubmitTask:
    return TaskSpec(queue=queue, **{"name": "greet", "task_id": ID_TEXT, **more}).command()  # type: ignore[arg-type]


def claimed(sent: SubmitTask, token: int = 7) -> ClaimedTask:
    """Returns a submitted task as a worker receives it."""
    assert sent.id is not None
    return ClaimedTask(
        task_id=sent.id,
        token=token,
        queue=sent.queue,
        name=sent.name,
        payload=sent.payload,
        headers=sent.headers,
        priority=sent.priority,
        attempt=2,
        lease_ms=30_000,
        timeout_ms=None,
        submitted_wall_ms=0,
    )


def running_task(sent: SubmitTask) -> TaskContext:
    """Returns a submitted task as its function sees it."""
    assert sent.id is not None
    return TaskContext(sent.id, 7, sent.queue, sent.name, 2, sent.headers)
