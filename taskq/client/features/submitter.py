"""Tells the cluster which run makes a submit with a unique key, so that it does not join itself."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from typing import Any

from taskq.client.current_run import WaitingRun, current_run, runs_of
from taskq.errors import InvalidRequest, Refusal
from taskq.messages.flow import Enqueue
from taskq.results import BatchReply
from taskq.terms import SUBMITTER, write_tokens

_log = logging.getLogger("taskq.client")

# After a cluster below feature level 3 has refused the term, it is left out for so many seconds.
REFUSED_SECONDS = 30.0


class Submitter:
    """Sends the submits of a client."""

    def __init__(self) -> None:
        self._refused_until = 0.0

    def send(
        self,
        send: Callable[..., asyncio.Future[Any]],
        command: Any,
        seconds: float,
        **how: Any,
    ) -> asyncio.Future[Any]:
        """As `send(command, seconds, **how)`."""
        run = current_run.get(None)
        if run is None or type(command) is not Enqueue:
            return send(command, seconds, **how)
        if not any("unique" in task.terms for task in command.tasks):
            return send(command, seconds, **how)
        return asyncio.ensure_future(self._send_from(run, send, command, seconds, how))

    async def _send_from(
        self,
        run: WaitingRun,
        send: Callable[..., asyncio.Future[Any]],
        command: Enqueue,
        seconds: float,
        how: dict[str, Any],
    ) -> BatchReply:
        began = time.monotonic()
        reply: BatchReply
        if began >= self._refused_until:
            try:
                reply = await send(_with_submitter(command, run), seconds, **how)
                if not any(_names_it(one) for ok, one in reply.answers if not ok):
                    return reply
            except InvalidRequest as error:
                if SUBMITTER not in str(error):
                    raise
            self._refused_until = began + REFUSED_SECONDS
        left = max(0.0, seconds - (time.monotonic() - began))
        reply = await send(command, left, **how)  # the tasks that were taken are repeats
        _warn_if_joined_itself(run, reply)
        return reply


def _with_submitter(command: Enqueue, run: WaitingRun) -> Enqueue:
    term = {SUBMITTER: write_tokens(one.token for one in runs_of(run))}
    tasks = [
        task._replace(terms=task.terms | term) if "unique" in task.terms else task
        for task in command.tasks
    ]
    return command._replace(tasks=tasks)


def _names_it(refusal: Any) -> bool:
    return SUBMITTER in Refusal(*refusal).message


def _warn_if_joined_itself(run: WaitingRun, reply: BatchReply) -> None:
    joined = {answer[0] for ok, answer in reply.answers if ok}
    for one in runs_of(run):
        if one.id.bytes in joined:
            _log.warning(
                "Task %s submitted a task with its own unique key, and the submit joined it: no"
                " further task will run. Raise the feature level with `taskq cluster upgrade`.",
                one.id,
            )
