"""Sends the requests of workflows' runs, and repeats them for as long as their leases last."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

from taskq.client.leases.contact import PAUSE_SECS, is_temporary
from taskq.client.leases.held import Held, Phase
from taskq.client.leases.link import WorkerLink
from taskq.errors import ErrorCode, QueueFull, StaleToken
from taskq.messages.steps import LoadSteps, PutSteps
from taskq.workflows.host import Done


def ask(link: WorkerLink, held: Held, command: PutSteps | LoadSteps, done: Done) -> None:
    """On the worker's loop. Calls `done` with the reply or an exception."""
    holding = held.get(command.token)
    if holding is None or holding.phase is not Phase.OPEN:
        done(lease_lost())
        return
    if type(command) is LoadSteps:
        # A node that knows the token has applied the claim, and so all that earlier runs have
        # stored. It needs no barrier until this run has stored something, or has read more.
        command = command._replace(stale=not holding.has_asked)
    holding.has_asked = True
    try:
        future = link.request(command)
    except Exception as error:  # noqa: BLE001 - the run must not wait for ever
        done(error)
    else:
        future.add_done_callback(partial(_answered, link, held, command, done))


def _answered(
    link: WorkerLink, held: Held, command: Any, done: Done, future: asyncio.Future[Any]
) -> None:
    error = lease_lost() if future.cancelled() else future.exception()
    if error is None:
        done(future.result())
    elif type(command) is LoadSteps and command.stale:  # the node may be behind
        ask(link, held, command, done)
    elif _has_children(command) if isinstance(error, QueueFull) else not is_temporary(error):
        done(error)
    else:
        secs = max(PAUSE_SECS, getattr(error, "retry_after", 0.0))
        future.get_loop().call_later(secs, ask, link, held, command, done)


def _has_children(command: Any) -> bool:
    """Then the run gives up its slot, which those tasks may need that fill the cluster."""
    return isinstance(command, PutSteps) and bool(command.children)


def lease_lost() -> StaleToken:
    """The error for a request of a run whose lease has ended."""
    text = "the lease is lost: the task may have another owner"
    return StaleToken(ErrorCode.STALE_TOKEN.value, text)
