"""Sends `task_finished` when the cluster has stored the outcome of a run, with what it has stored.

    run ends --> the worker hands the outcome in --> the cluster stores it, or refuses the result
        |                                                              |
        +--> a thread of the same process asks until it has happened --+--> task_finished

The next run of the same slot waits for that, so signals keep their order and cannot pile up.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextvars import copy_context

from django.db import close_old_connections

from taskq.client import Client
from taskq.client.views import TaskStatus
from taskq.errors import ConnectionFailed, TaskqError, Unavailable
from taskq.functions.context import TaskContext
from taskq.results import TaskState

_log = logging.getLogger("taskq.worker")

# A run goes on without what the cluster knows of its task if that takes longer to tell it.
ASK_TIMEOUT_SECS = 5.0
# The pause between two questions doubles from the first value to the second.
PAUSE_SECS = 0.002
PAUSE_SECS_MAX = 0.5
# By default a worker that does not reach the cluster gives up after this time, too.
GIVE_UP_SECS = 60.0


class _Slot(threading.local):
    """What belongs to one of the threads in which runs begin and end."""

    def __init__(self) -> None:
        self.sender = ThreadPoolExecutor(1, thread_name_prefix="taskq-task-finished")
        self.last: list[Future[None]] = []


_slot = _Slot()
_pending: set[Future[None]] = set()


def when_stored(
    client: Client, run: TaskContext, send: Callable[[TaskStatus | None], None]
) -> None:
    """Calls `send` in another thread if this run has ended its task. It gets the task's status, or
    None if the cluster does not tell it, for example to a key that may only work."""
    sending = _slot.sender.submit(copy_context().run, _watch, client, run, send)
    _slot.last = [sending]
    _pending.add(sending)
    sending.add_done_callback(_pending.discard)


def wait_for_last() -> None:
    """Waits until the signal of this slot's last run has been sent."""
    wait(_slot.last, ASK_TIMEOUT_SECS)


def wait_for_all() -> None:
    """Waits for the signals that are still due, as the process ends."""
    wait(_pending.copy(), ASK_TIMEOUT_SECS)


def _watch(client: Client, run: TaskContext, send: Callable[[TaskStatus | None], None]) -> None:
    try:
        status = _settled(client, run)
        if status is None or (status.finished and status.attempt == run.attempt):
            close_old_connections()
            send(status)
            close_old_connections()
    except Exception:  # noqa: BLE001 - outermost in its thread
        _log.exception("task_finished was not sent for the task %s.", run.id)


def _settled(client: Client, run: TaskContext) -> TaskStatus | None:
    """The status as soon as the run holds the task no more. Raises TimeoutError."""
    deadline, pause = time.monotonic() + GIVE_UP_SECS, PAUSE_SECS
    while time.monotonic() < deadline:
        time.sleep(pause)
        pause = min(2 * pause, PAUSE_SECS_MAX)
        try:
            status = client.status(run.id, args=False, timeout=ASK_TIMEOUT_SECS)
        except (ConnectionFailed, Unavailable):
            if not threading.main_thread().is_alive():
                raise
            continue
        except TaskqError:
            return None
        if status.state is not TaskState.LEASED or status.attempt != run.attempt:
            return status
        if not threading.main_thread().is_alive():
            break
    raise TimeoutError("the cluster has not stored the outcome of the run")
