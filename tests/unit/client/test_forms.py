"""A task in each of its forms: the names and values that were released."""

from cluster.gateway.page.rows import brief
from cluster.gateway.page.task import attempt
from cluster.gateway.rest.documents import write_reply
from taskq.cli.tasks.task import task_document
from taskq.client.views import task_status
from taskq.results import Attempt, TaskState, TaskView

ID = "00010203-0405-0607-0809-0a0b0c0d0e0f"
NOON = 1_767_268_800_000
RUN = Attempt(1, "ab", NOON + 250, NOON + 1_000, "failed", "Traceback\nKeyError")
VIEW = TaskView(
    bytes(range(16)), TaskState.RETRYING.value, "mail", "send", 150, {"a": "b"}, 3,
    NOON, NOON + 2_000, NOON + 250, 0, 1, 1, 3, 0, "ab", 7, False, "", True, b"[1]", [RUN],
)  # fmt: skip
SHARED = {
    "unread_signals": 0,
    "cancel_note": "",
    "undos": [],
    "redrive_from": "",
    "state": "retrying",
    "queue": "mail",
    "name": "send",
    "priority": 150,
    "size": 3,
    "headers": {"a": "b"},
    "attempt": 1,
    "retries": 1,
    "max_retries": 3,
    "lease_expiries": 0,
    "worker": "ab",
    "token": 7,
    "cancel_requested": False,
    "reason": "",
    "has_result": True,
    "started_at": "2026-01-01T12:00:00.250Z",
    "ended_at": None,
    "suspended": False,
}
SHARED_RUN = {"number": 1, "worker": "ab", "outcome": "failed", "error": RUN.error}
SHARED_RUN |= {"worker_name": "", "release": ""}


def test_in_rest() -> None:
    times = {"started_at": "2026-01-01T12:00:00.250Z", "ended_at": "2026-01-01T12:00:01Z"}
    assert write_reply(VIEW) == SHARED | {
        "task_id": ID,
        "submitted_at": "2026-01-01T12:00:00Z",
        "due_at": "2026-01-01T12:00:02Z",
        "result": [1],
        "progress": None,
        "progress_of": None,
        "attempts": [SHARED_RUN | times],
    }


def test_on_the_command_line() -> None:
    times = {"started_at": "2026-01-01T12:00:00.250Z", "ended_at": "2026-01-01T12:00:01.000Z"}
    assert task_document(task_status(VIEW)) == SHARED | {
        "id": ID,
        "submitted_at": "2026-01-01T12:00:00.000Z",
        "due_at": "2026-01-01T12:00:02.000Z",
        "attempts": [SHARED_RUN | times],
        "waits": None,
        "terms": {},
        "args": None,
        "args_hidden": False,
        "tags": (),
        "parent": None,
        "has_steps": False,
        "progress": None,
        "has_output": False,
        "has_log": False,
    }


def test_on_the_page() -> None:
    assert brief(VIEW) == {
        "id": ID,
        "state": "retrying",
        "queue": "mail",
        "name": "send",
        "attempt": 1,
        "submitted": NOON,
        "started": NOON + 250,
        "ended": 0,
        "error": "KeyError",
        "error_details": [],
    }
    times = {"started": NOON + 250, "ended": NOON + 1_000}
    assert attempt(RUN) == SHARED_RUN | times | {"was_stopped": False}
