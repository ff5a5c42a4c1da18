"""Sends the requests that store and load a workflow's steps, which are its recorded results.

After a temporary error, a request is retried for as long as the worker holds the task's lease. Both
request types are safe to repeat. In each function, `held` contains the worker's leases.
"""

import asyncio
from functools import partial

from taskq.client.leases.contact import PAUSE_SECS, is_temporary
from taskq.client.leases.held import Held, Holding, LeasePhase
from taskq.client.leases.link import WorkerLink
from taskq.client.network.channel import Channel
from taskq.client.network.direct import Miss
from taskq.client.submitting.lookups import has_marked_tasks
from taskq.errors import ErrorCode, QueueFull, Refusal, StaleToken
from taskq.messages.steps import LoadSteps, PutSteps, StepPage, StepsStored
from taskq.workflows.runs.host import Done


def ask(link: WorkerLink, held: Held, command: PutSteps | LoadSteps, done: Done) -> None:
    """Sends a request from the worker's loop, and calls `done` with the reply or an exception."""
    holding = held.get(command.token)
    if holding is None or holding.phase is not LeasePhase.OPEN:
        done(lease_lost())
        return
    command = _prepare(holding, command)
    try:
        future = link.request(command)
    except Exception as error:  # noqa: BLE001 - the caller must always get an answer
        done(error)
    else:
        future.add_done_callback(partial(_answered, link, held, command, done))


def ask_directly(
    channel: Channel, held: Held, command: PutSteps | LoadSteps
) -> StepsStored | StepPage | None:
    """Sends a request from the workflow's own thread, which saves two thread switches.

    Returns the reply, or None if the caller must use `ask` instead.
    """
    holding = held.get(command.token)
    direct = channel.direct
    if holding is None or holding.phase is not LeasePhase.OPEN or direct is None:
        return None
    # With several tasks, `ask` is better, because the loop combines their requests in one write.
    if held.unfinished_count() > 1:
        return None
    if has_marked_tasks(command):  # The worker's link completes those.
        return None
    had_asked = holding.has_asked
    reply = direct.ask(_prepare(holding, command), channel.timeout)
    if reply is Miss.NOT_SENT:
        holding.has_asked = had_asked  # undo the change that `_prepare` has made
    return None if isinstance(reply, Miss | Refusal) else reply


def _prepare(holding: Holding, command: PutSteps | LoadSteps) -> PutSteps | LoadSteps:
    """Returns the request to send, and records that this lease has sent a request."""
    if type(command) is LoadSteps:
        # `stale` lets any node answer from its own state, without consulting the leader. That is
        # safe for a lease's first request. A node that knows the lease's token has applied the
        # claim, and therefore has all the steps that were stored before the claim.
        command = command._replace(stale=not holding.has_asked)
    holding.has_asked = True
    return command


def _answered(
    link: WorkerLink,
    held: Held,
    command: PutSteps | LoadSteps,
    done: Done,
    future: asyncio.Future[StepsStored | StepPage],
) -> None:
    """Passes a reply or a final error to `done`. Retries the request after any other error."""
    error = lease_lost() if future.cancelled() else future.exception()
    if error is None:
        reply = future.result()
        holding = held.get(command.token)
        if holding is not None and holding.task.retries_left != reply.retries_left:
            # Keep `retries_left` current. The app's failure hooks need it if the workflow's process
            # dies.
            holding.task = holding.task._replace(retries_left=reply.retries_left)
        done(reply)
    elif type(command) is LoadSteps and command.stale:
        # The node may be behind the leader. This immediate retry happens only once, because
        # `_prepare` clears `stale` in every request after the first.
        ask(link, held, command, done)
    elif _is_final(command, error):
        done(error)
    else:
        # These retries end with the lease, because `ask` then reports the lease as lost.
        secs = max(PAUSE_SECS, getattr(error, "retry_after", 0.0))
        future.get_loop().call_later(secs, ask, link, held, command, done)


def _is_final(command: PutSteps | LoadSteps, error: BaseException) -> bool:
    """Returns whether an error should be passed to the workflow instead of causing a retry."""
    if isinstance(error, QueueFull):
        # The cluster accepts no more tasks until some queued tasks have run. Those tasks may need
        # the worker slot that this workflow occupies. So a request that submits child tasks is not
        # retried.
        return isinstance(command, PutSteps) and bool(command.children)
    return not is_temporary(error)


def lease_lost() -> StaleToken:
    """Returns the error for a request that is made after the task's lease has ended."""
    text = "the lease is lost: the task may have another owner"
    return StaleToken(ErrorCode.STALE_TOKEN.value, text)
