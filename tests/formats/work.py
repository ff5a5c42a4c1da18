"""Fills a cluster with tasks in every state, configured queues, a worker and its claims."""

import time
from contextlib import suppress
from typing import Any

from taskq import Client, TaskFailed
from taskq.commands import (
    CancelTask,
    ClaimTask,
    CreateQueue,
    DeleteDead,
    GetStats,
    Nack,
    PauseQueue,
    QueryStatus,
    RedriveDead,
    RegisterWorker,
    SubmitTask,
    TaskResult,
    TaskResults,
)
from taskq.errors import Refusal
from taskq.results import Attempt, TaskState, TaskView

DAY_MS = 86_400_000
WORKER = b"w" * 16
LARGE = b"large " * 300  # does not fit a task's head
STATES = {state.name.lower() for state in TaskState}


def task_id(number: int) -> bytes:
    """Returns a reproducible task id."""
    return number.to_bytes(16, "big")


def do(client: Client) -> None:
    """Sends all commands. Raises AssertionError unless every state has tasks in the end."""
    call = client.call
    call(CreateQueue("aged", ageing_ms=1_000, lease_ms=60_000))
    call(RegisterWorker(WORKER, "worker", 4, 3_600_000))
    names = ("completed", "large result", "dead", "redriven", "", "deleted", "retrying", "released")
    for number, name in enumerate(names, 1):
        if not name:
            continue  # the claim that follows the redrive has this number
        payload = LARGE if name == "large result" else name.encode()
        submit(client, number, name, payload, backoff_ms=DAY_MS, backoff_max_ms=DAY_MS)
        token = claim(client, number)
        outcome(client, task_id(number), token, name)
    together(client, 9, range(101, 104))
    submit(client, 10, "leased", LARGE, timeout_ms=DAY_MS)
    claim(client, 10)
    submit(client, 11, "scheduled", b"later", delay_ms=DAY_MS)
    submit(client, 12, "cancelled", b"")
    call(CancelTask(task_id(12)))
    submit(client, 13, "expired", b"", ttl_ms=1)
    for number in range(14, 18):
        ready = SubmitTask(task_id(number), "aged", "ready", LARGE[: number * 100], number * 10)
        call(ready._replace(headers={"trace": str(number)}, ttl_ms=DAY_MS))
    call(PauseQueue("aged"))
    move_ahead(client)
    exceed_total_timeout(client)
    deadline = time.monotonic() + 10
    while set(counts(client)) != STATES:
        assert time.monotonic() < deadline, counts(client)
        time.sleep(0.1)


def submit(client: Client, number: int, name: str, payload: bytes, **fields: Any) -> None:
    """Submits a task to the queue `work`."""
    client.call(SubmitTask(task_id(number), "work", name, payload, **fields))


def claim(client: Client, number: int) -> int:
    """Claims the only ready task of the queue `work`, and returns its token."""
    lease = {"lease_ms": DAY_MS, "max_tasks": 1}
    (task,) = client.call(ClaimTask(WORKER, number, number, ["work"], **lease)).tasks
    return int(task.token)


def together(client: Client, claim_number: int, numbers: range) -> None:
    """Completes several tasks in one entry. From feature level 2 on, they share a record."""
    for number in numbers:
        submit(client, number, "together", b"")
    claimed = client.call(ClaimTask(WORKER, claim_number, claim_number, ["work"], len(numbers)))
    client.call(TaskResults([TaskResult(*task[:2], True, task.task_id) for task in claimed.tasks]))


def move_ahead(client: Client) -> None:
    """Gives a ready task the highest priority, which is an internal action of level 7."""
    urgent = client.submit("urgent", b"")
    assert client.actions.run_now([urgent.id]).done == 1


def exceed_total_timeout(client: Client) -> None:
    """Lets a waiting task run out of time, which makes it a dead letter from level 7 on."""
    overdue = client.submit("overdue", b"kept for a redrive", total_timeout=0.1)
    with suppress(TaskFailed):
        overdue.result(timeout=10)


def outcome(client: Client, task: bytes, token: int, name: str) -> None:
    """Ends a run in the way that the task's name describes."""
    call = client.call
    if name == "released":
        call(Nack(task, token, DAY_MS))
    elif name == "retrying":
        call(TaskResult(task, token, False, None, "again"))
    elif name in ("dead", "redriven", "deleted"):
        call(TaskResult(task, token, False, None, name, False))
        if name == "deleted":
            call(DeleteDead([task]))
        if name == "redriven":
            call(RedriveDead([task]))
            again = claim(client, 5)
            call(TaskResult(task, again, True, b"in the end"))
    else:
        call(TaskResult(task, token, True, LARGE if name.startswith("large") else b"result"))


def counts(client: Client) -> dict[str, int]:
    """Returns the number of tasks in each state that has any."""
    states = client.call(GetStats()).states
    return {name: count for name, count in states.items() if count}


# The first release knew an attempt up to its error.
ATTEMPT_FIELD_COUNT = Attempt._fields.index("error") + 1


def told(view: TaskView | Refusal) -> list[Any]:
    """Converts a task's view or a refusal to JSON values, with the first release's fields."""
    if isinstance(view, TaskView):
        view = view._replace(attempts=[attempt[:ATTEMPT_FIELD_COUNT] for attempt in view.attempts])
    return [_plain(value) for value in view[: TaskView._fields.index("attempts") + 1]]


def _plain(value: Any) -> Any:
    if isinstance(value, bytes):
        return value.hex()
    return [_plain(item) for item in value] if isinstance(value, list | tuple) else value


QUESTIONS = [QueryStatus(task_id(number)) for number in range(1, 18)]
