"""Sends the requests of workflows' runs, and repeats them for as long as their leases last."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

from taskq.client.leases.contact import PAUSE_SECS, is_temporary
from taskq.client.leases.held import Held, Holding, LeasePhase
from taskq.client.leases.link import WorkerLink
from taskq.client.network.channel import Channel
from taskq.client.network.direct import Miss
from taskq.errors import ErrorCode, QueueFull, Refusal, StaleToken
from taskq.messages.steps import LoadSteps, PutSteps
from taskq.workflows.runs.host import Done


def ask(link: WorkerLink, held: Held, command: PutSteps | LoadSteps, done: Done) -> None:
    """On the worker's loop. Calls `done` with the reply or an exception."""
    holding = held.get(command.token)
    if holding is None or holding.phase is not LeasePhase.OPEN:
        done(lease_lost())
        return
    command = _next_of(holding, command)
    try:
        future = link.request(command)
    except Exception as error:  # noqa: BLE001 - the run must not wait for ever
        done(error)
    else:
        future.add_done_callback(partial(_answered, link, held, command, done))


def ask_directly(channel: Channel, held: Held, command: PutSteps | LoadSteps) -> Any:
    """In the thread of the worker's only run, which saves two changes of thread. Returns the reply,
    or None if the request is left to `ask`. Both requests may be repeated."""
    holding, direct = held.get(command.token), channel.direct
    if holding is None or holding.phase is not LeasePhase.OPEN or direct is None:
        return None
    if held.unfinished_count() > 1:  # on the loop, the requests of several runs share a write
        return None
    had_asked = holding.has_asked
    reply = direct.ask(_next_of(holding, command), channel.timeout)
    if reply is Miss.NOT_SENT:
        holding.has_asked = had_asked
    return None if isinstance(reply, Miss | Refusal) else reply


def _next_of(holding: Holding, command: PutSteps | LoadSteps) -> PutSteps | LoadSteps:
    """The request as it is sent now."""
    if type(command) is LoadSteps:
        # A node that knows the token has applied the claim, and so all that earlier runs have
        # stored. It needs no barrier until this run has stored something, or has read more.
        command = command._replace(stale=not holding.has_asked)
    holding.has_asked = True
    return command


def _answered(
    link: WorkerLink, held: Held, command: Any, done: Done, future: asyncio.Future[Any]
) -> None:
    error = lease_lost() if future.cancelled() else future.exception()
    if error is None:
        if holding := held.get(command.token):  # for the hooks, if the run's process dies
            holding.task = holding.task._replace(retries_left=future.result().retries_left)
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
