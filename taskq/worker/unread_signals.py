"""Warns of tasks that have ended with signals that they had not read.

Only the reply to an outcome can tell: a signal may arrive after the run's last read. A `WorkerLink`
passes on nothing but states, so the replies are looked at between it and its client.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import Any
from uuid import UUID

from taskq.client.leases.link import SessionClient
from taskq.commands import TaskResults
from taskq.messages.steps import LoadSteps, PutSteps
from taskq.results import OutcomeReply

_log = logging.getLogger("taskq.worker")


class WarningClient:
    """A `SessionClient` that warns of the unread signals in the replies of another one."""

    def __init__(self, client: SessionClient) -> None:
        self._client = client
        self.worker, self.close = client.worker, client.close

    def send(self, command: Any) -> asyncio.Future[Any]:
        """See `SessionClient`."""
        future = self._client.send(command)
        if type(command) not in (PutSteps, LoadSteps):  # most requests of workflows
            future.add_done_callback(partial(_answered, command))
        return future


def _answered(command: Any, future: asyncio.Future[Any]) -> None:
    if future.cancelled() or future.exception() is not None:
        return
    reply = future.result()
    if type(reply) is OutcomeReply:
        warn_of_unread(command.task_id, reply.unread_signals)
    elif type(command) is TaskResults:
        for outcome, (is_accepted, fields) in zip(command.outcomes, reply.answers, strict=False):
            if is_accepted and len(fields) > 1 and fields[1]:  # older nodes send only the state
                warn_of_unread(outcome.task_id, fields[1])


def warn_of_unread(task_id: bytes, count: int) -> None:
    """Logs that a task has ended with so many unread signals, if there are any."""
    if count:
        text = "Task %s has ended with %d unread signal(s). Its steps show them."
        _log.warning(text, UUID(bytes=task_id), count)
