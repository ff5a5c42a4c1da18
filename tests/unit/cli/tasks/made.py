"""Tasks in the states that tests need: in the test broker, or as a fake client returns them."""

from datetime import timedelta
from typing import Any
from uuid import UUID

from taskq.client import Client
from taskq.client.views import TaskAttempt, TaskStatus
from taskq.results import TaskState
from tests.unit.cli.conftest import NOW

ID = UUID("01a1ff6f-bbeb-731f-b19e-83b329d0fd11")


def dead(
    client: Client, error: str = "ValueError: no", queue: str = "mails", **options: Any
) -> str:
    """Makes a dead task, and returns its id. The queue must have no other ready task."""
    handle = client.submit(queue, max_retries=0, **options)
    worker = client.worker()
    worker.fail(*worker.claim([queue]), error)
    return str(handle.id)


def running(client: Client, queue: str = "mails", **options: Any) -> str:
    """Makes a task that a worker holds, and returns its id."""
    handle = client.submit(queue, **options)
    client.worker().claim([queue])
    return str(handle.id)


def completed(client: Client, result: bytes) -> str:
    """Makes a completed task, and returns its id."""
    handle = client.submit("mails")
    worker = client.worker()
    worker.complete(*worker.claim(["mails"]), result)
    return str(handle.id)


def status(**changes: Any) -> TaskStatus:
    attempt = TaskAttempt(
        1, "host-1", NOW, NOW + timedelta(seconds=2), "failed", "Traceback\nValueError: [bold]no"
    )
    fields: dict[str, Any] = {
        "id": ID,
        "state": TaskState.DEAD,
        "queue": "mails",
        "name": "[red]send",
        "priority": 255,
        "headers": {"a": "b"},
        "size": 1536,
        "submitted_at": NOW,
        "due_at": None,
        "started_at": NOW,
        "ended_at": NOW + timedelta(seconds=2),
        "attempt": 1,
        "retries": 0,
        "max_retries": 0,
        "lease_expiries": 0,
        "worker": "ab",
        "token": 7,
        "cancel_requested": False,
        "reason": "retries used up",
        "has_result": False,
        "result": None,
        "attempts": (attempt,),
    }
    return TaskStatus(**(fields | changes))
