"""Fails a Celery chord when the worker that runs one of its members is killed.

A chord runs a callback after all its member tasks have ended. Without `acks_late`, Celery
acknowledges a task when the task starts. If the whole worker is then killed, the task must not run
again, but no process is left to notify the chord. The chord would wait forever.

taskq's Celery transport therefore delays the acknowledgement until the member ends. When the member
starts, the transport stores a key, called a mark, in the cluster. If the worker dies, the message
is delivered to another worker. That worker finds the mark, and reports `WorkerLostError` instead of
running the task. Celery reports the same error for a lost pool process.
"""

import logging
import sys
from typing import TYPE_CHECKING

from celery import current_app, states
from celery.exceptions import InvalidTaskError, WorkerLostError
from kombu.exceptions import SerializationError, SerializerNotInstalled
from kombu.serialization import prepare_accept_content

from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.contrib.celery.location import WORKER_TIMEOUT_SECONDS, Location, wait_for
from taskq.errors import TaskqError
from taskq.results import ClaimedTask

if TYPE_CHECKING:
    from celery.worker.request import Request
    from kombu import Message

# The TTL of a mark, in case its worker fails to delete it.
MARK_SECONDS = 7 * 86_400
# How often to check whether a member has ended. Celery's main process has no signal for that.
POLL_SECONDS = 0.1

_log = logging.getLogger("taskq.celery")


def running_member(celery_id: str) -> Request | None:
    """Returns Celery's request for a task whose acknowledgement must be delayed, or None.

    Such a task is running in this worker, belongs to a chord, and does not have `acks_late`.
    """
    state = sys.modules.get("celery.worker.state")
    request = None if state is None else state.requests.get(celery_id)
    if request is None or request.task.acks_late or not _is_active(request):
        return None
    # A member's end may be reported twice, so the result backend must tolerate that.
    if not getattr(request.task.backend, "counts_members_once", False):
        return None
    # The payload holds the args, the kwargs, and the embedded chain and chord.
    embedded = request._payload[2] or {}
    if embedded.get("chord"):
        return request
    # A chord also depends on this task if a later task of its chain is a member.
    for later_task in embedded.get("chain") or ():
        if later_task.get("options", {}).get("chord"):
            return request
    return None


def _is_active(request: Request) -> bool:
    return request in sys.modules["celery.worker.state"].active_requests


class Members:
    """Stores and checks the marks of chord members that have started."""

    def __init__(self, location: Location) -> None:
        self._marks = location.map("started")

    async def watch(self, task: ClaimedTask, request: Request) -> bool:
        """Marks a member as started, and waits until it ends.

        Returns whether to acknowledge the message. The result is False if a cold shutdown of the
        worker interrupted the member.
        """
        try:
            key = task.task_id.hex()
            await self._marks.set(key, b"", ttl=MARK_SECONDS, timeout=WORKER_TIMEOUT_SECONDS)
        except TaskqError as error:
            _log.warning("could not mark chord member %s as started: %s", request.id, error)
            return True  # without a mark, acknowledge at the start, as Celery normally does
        while _is_active(request):
            await real_sleep_async(POLL_SECONDS)
        return not request._already_cancelled

    async def unmark(self, task: ClaimedTask) -> None:
        """Deletes a member's mark after its message was acknowledged."""
        try:
            await self._marks.delete(task.task_id.hex())
        except TaskqError as error:
            _log.debug("could not delete the mark of a chord member; it will expire: %s", error)

    def report_if_lost(self, task: ClaimedTask, message: Message) -> bool:
        """Notifies the chord if a redelivered member had already started on another worker.

        Returns True in that case, and the caller must not run the task.
        """
        worker = sys.modules.get("celery.worker.request")
        if worker is None or task.name not in current_app.tasks:
            return False  # this process is not a Celery worker that knows the task
        if wait_for(self._marks.get(task.task_id.hex(), timeout=WORKER_TIMEOUT_SECONDS)) is None:
            return False  # there is no mark, so the task has not started as a member
        message.accept = prepare_accept_content(current_app.conf.accept_content)
        try:
            request = worker.Request(message, app=current_app)
        except SerializationError, SerializerNotInstalled, InvalidTaskError:
            return False  # Celery's consumer will get the same error, and report it
        backend = request.task.backend
        context = request._context
        meta = backend.get_task_meta(request.id)
        if meta["status"] != states.SUCCESS:
            _log.error("%s[%s] was lost with its worker", task.name, request.id)
            error = WorkerLostError("The worker was lost while the task ran without acks_late.")
            backend.mark_as_failure(request.id, error, request=context)
        elif context.chord:
            # The task succeeded, but its worker may have died before notifying the chord.
            backend.on_chord_part_return(context, states.SUCCESS, meta["result"])
        return True
